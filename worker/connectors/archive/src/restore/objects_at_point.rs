//! Selects the version of each view, type, sequence and other object for a point between two backups.

use std::collections::{BTreeMap, BTreeSet};

use common::schema::{ObjectStage, SchemaObject};

use crate::store::schema_timeline::mentions;

/// What is known about the recovery point.
#[derive(Default)]
pub(super) struct ObjectEvidence {
    /// The names of the tables and titles of the objects with a change before the point, and after it.
    pub passed: BTreeSet<String>,
    pub pending: BTreeSet<String>,
    /// The old and new names of the tables that were created or got another layout before the point.
    pub reshaped: BTreeSet<String>,
    /// Whether any table has its later definition, which may need later objects.
    pub has_later_tables: bool,
    /// The native DDL of all tables at the earlier backup, and at the point.
    pub table_ddl: [String; 2],
}

impl ObjectEvidence {
    /// Returns the objects at the point, and the titles of those that may have another version there.
    pub(super) fn select(
        &self,
        earlier: &[SchemaObject],
        later: &[SchemaObject],
    ) -> (Vec<SchemaObject>, Vec<String>) {
        let key = |object: &SchemaObject| (object.kind.clone(), object.name.clone());
        let [old, new] = [earlier, later]
            .map(|objects| BTreeMap::from_iter(objects.iter().map(|object| (key(object), object))));
        let known = earlier
            .iter()
            .map(|object| (Some(object), new.get(&key(object)).copied()));
        let added = later
            .iter()
            .filter(|object| !old.contains_key(&key(object)));
        let (mut objects, mut undated) = (Vec::new(), Vec::new());
        let mut decided = BTreeMap::new();
        for (before, after) in known.chain(added.map(|object| (None, Some(object)))) {
            let Some(object) = before.or(after) else {
                continue;
            };
            let title = object.title();
            if let (Some(before), Some(after)) = (before, after)
                && before.is_value()
            {
                let mut value = if self.follows_tables(before) {
                    after
                } else {
                    before
                }
                .clone();
                // The restore keeps the further of the two values.
                value.statements = [&before.statements[..], &after.statements[..]].concat();
                objects.push(value);
                continue;
            }
            let is_dated = self.passed.contains(&title) != self.pending.contains(&title);
            let is_later = if is_dated {
                self.passed.contains(&title)
            } else {
                self.needs_later(before, after)
            };
            // The contents of an object follow its definition.
            let is_later = *decided.entry(title.clone()).or_insert(is_later);
            let differs =
                before.map(|object| &object.statements) != after.map(|object| &object.statements);
            undated.extend((differs && !is_dated && !object.is_state()).then_some(title));
            objects.extend(if is_later { after } else { before }.cloned());
        }
        (objects, undated)
    }

    fn follows_tables(&self, object: &SchemaObject) -> bool {
        object
            .needs
            .iter()
            .any(|table| self.reshaped.contains(table))
    }

    /// Returns whether the restored tables or rows may need the later version of an undated object.
    fn needs_later(&self, before: Option<&SchemaObject>, after: Option<&SchemaObject>) -> bool {
        let awaits_table = |object: &SchemaObject| {
            object
                .needs
                .iter()
                .any(|table| self.pending.contains(table) && !self.passed.contains(table))
        };
        match (before, after) {
            (Some(before), Some(after)) if before.kind == "type" => {
                let labels = literals(before);
                !labels.is_empty() && labels.is_subset(&literals(after))
            }
            // A sequence is renamed or dropped together with its column.
            (Some(before), None) if before.kind == "sequence" => {
                let [earlier, current] = &self.table_ddl;
                mentions(earlier, &before.name) && !mentions(current, &before.name)
            }
            (None, Some(after)) if after.stage == ObjectStage::BeforeTables => {
                self.has_later_tables
            }
            _ => {
                before
                    .or(after)
                    .is_some_and(|object| self.follows_tables(object))
                    && !after.is_some_and(awaits_table)
            }
        }
    }
}

/// Returns the string literals of a definition, such as the values of an enum.
fn literals(object: &SchemaObject) -> BTreeSet<&str> {
    let definition = object.statements.first().map_or("", String::as_str);
    definition.split('\'').skip(1).step_by(2).collect()
}
