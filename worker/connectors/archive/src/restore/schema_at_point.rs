//! Determines the tables and schema objects of a restore from an incremental backup.
//!
//! Definitions are known only as of the end of each backup. A point between two backups gets those of
//! the earlier one, adjusted by the schema changes up to that point and so that the rows fit.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{Manifest, SchemaChange, SchemaChangeEffect};
use common::base::error_code::{Code, Failure};
use common::plan::naming::shell_word;
use common::schema::{ObjectStage, SchemaObject, TableSchema};
use common::spec::job::{JobSpec, exact_pattern};
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Result};

use crate::store::schema_file::BackupSchema;

/// The schema changes that limit a restore.
#[derive(Debug, Default)]
pub struct SchemaGaps {
    /// The source names of tables whose rows at the recovery point are not in the archive.
    outdated: BTreeSet<String>,
    /// Changes that the restore omits although they may precede the recovery point.
    uncertain: Vec<SchemaChange>,
    /// The tables and other objects whose definitions changed at an unknown time between the two backups.
    redefined: Vec<String>,
    /// The tables that the change log does not cover, and whose copy in the last backup follows the
    /// recovery point. They are restored from the copy before it.
    pub(super) copied_later: BTreeSet<String>,
}

impl SchemaGaps {
    /// Fails if the job selects an outdated table. Otherwise, returns notes for the user.
    pub fn check(
        &self,
        schema: &BackupSchema,
        spec: &JobSpec,
        backup: &str,
    ) -> Result<Vec<String>> {
        let chosen = spec.choose(
            schema.engine,
            schema.tables.iter().map(|table| &table.schema),
        );
        let archived = schema
            .tables
            .iter()
            .map(|table| (table.source().full_name(), table.schema.full_name()));
        let archived = BTreeMap::from_iter(archived);
        let selected = |table: &String| match archived.get(table) {
            Some(name) => chosen.get(name).cloned(),
            None => (!spec.select(&[table]).0.is_empty()).then(|| table.clone()),
        };
        let outdated = Vec::from_iter(self.outdated.iter().filter_map(selected));
        if !outdated.is_empty() {
            let what = format!(
                "{backup} lacks the rows of these tables, which were altered or created before that \
                 point and not copied again until later: {}; nothing was restored",
                format_name_list(&outdated)
            );
            let excluded = outdated
                .iter()
                .map(|name| format!("-x {}", shell_word(&exact_pattern(name))));
            let failure = Failure::new(Code::NoSuchBackup, what)
                .fix("choose a time before the schema change or after the new copy; `sterna backup log` lists both")
                .fix(format!("to restore the other tables, add {}", Vec::from_iter(excluded).join(" ")));
            return Err(Error::refused(failure));
        }
        let notes = self.uncertain.iter().filter_map(|change| {
            let tables = Vec::from_iter(change.tables.iter().filter_map(selected));
            (!tables.is_empty()).then(|| {
                format!(
                    "{} is restored without this schema change, whose time is not in the change log \
                     and may precede the recovery point: {}",
                    format_name_list(&tables),
                    change.statement
                )
            })
        });
        let redefined = (!self.redefined.is_empty()).then(|| {
            format!(
                "these definitions changed between the backups before and after the recovery point, and \
                 may be restored in the other version: {}",
                format_name_list(&self.redefined)
            )
        });
        Ok(notes.chain(redefined).collect())
    }
}

/// Returns the schema at the end of a backup.
pub fn at_end(mut schema: BackupSchema, manifest: &Manifest) -> (BackupSchema, SchemaGaps) {
    let changes = &manifest.table_changes;
    schema
        .tables
        .retain(|table| !changes.dropped.contains(&table.source().full_name()));
    let gaps = SchemaGaps {
        outdated: changes.outdated.clone(),
        ..SchemaGaps::default()
    };
    (schema, gaps)
}

/// Returns the schema after the first `passed` schema changes of an incremental backup.
pub fn within(
    (parent, parent_manifest): (BackupSchema, &Manifest),
    mut schema: BackupSchema,
    passed: usize,
) -> (BackupSchema, SchemaGaps) {
    let changes = std::mem::take(&mut schema.changes);
    let (earlier, later) = changes.split_at(passed.min(changes.len()));
    let copied = tables_with(&changes, SchemaChangeEffect::Copied);
    let dropped = tables_with(earlier, SchemaChangeEffect::Dropped);
    let mut pending = &copied - &tables_with(earlier, SchemaChangeEffect::Copied);
    let copied_later = revert_deferred((&parent, parent_manifest), &mut schema, &mut pending);
    let outdated = outdated_after(&parent_manifest.table_changes.outdated | &pending, earlier);
    schema
        .tables
        .retain(|table| !dropped.contains(&table.source().full_name()));

    let redefined = [earlier, later].map(|changes| tables_with(changes, SchemaChangeEffect::None));
    let before = BTreeMap::from_iter(
        parent
            .tables
            .iter()
            .map(|table| (table.schema.full_name(), &table.schema)),
    );
    let mut has_later_definitions = false;
    let mut gaps = SchemaGaps {
        outdated,
        copied_later,
        uncertain: later
            .iter()
            .filter(|change| !change.is_exact)
            .cloned()
            .collect(),
        redefined: changed_objects(&parent.objects, &schema.objects),
    };
    for table in &mut schema.tables {
        let name = table.source().full_name();
        let before = before
            .get(&table.schema.full_name())
            .filter(|_| !copied.contains(&name));
        let before = before.filter(|before| {
            match redefined.each_ref().map(|tables| tables.contains(&name)) {
                [false, true] => true,
                [true, false] => false,
                _ => {
                    gaps.redefined.extend(
                        (!has_same_definition(before, &table.schema))
                            .then(|| format!("table {name}")),
                    );
                    !drops_constraint(before, &table.schema)
                }
            }
        });
        match before {
            Some(before) => {
                let auto_increment = before.auto_increment.max(table.schema.auto_increment);
                table.schema = TableSchema {
                    auto_increment,
                    ..TableSchema::clone(before)
                };
            }
            None => has_later_definitions = true,
        }
    }
    schema.objects = merge_objects(parent.objects, schema.objects, has_later_definitions);
    schema.accounts = parent.accounts.or(schema.accounts);
    (schema, gaps)
}

/// Removes from `pending` the tables that are copied only because the change log does not cover them,
/// and gives them the parent's definitions. Returns their names in the backup.
fn revert_deferred(
    (parent, manifest): (&BackupSchema, &Manifest),
    schema: &mut BackupSchema,
    pending: &mut BTreeSet<String>,
) -> BTreeSet<String> {
    let mut reverted = BTreeMap::new();
    for table in parent.deferred_tables() {
        let name = table.source().full_name();
        if manifest.table_changes.continues(&name) && pending.remove(&name) {
            reverted.insert(table.schema.full_name(), table);
        }
    }
    for table in &mut schema.tables {
        if let Some(&before) = reverted.get(&table.schema.full_name()) {
            table.clone_from(before);
        }
    }
    reverted.into_keys().collect()
}

/// Returns the tables that are outdated after `changes`, given those that were `outdated` before.
fn outdated_after(outdated: BTreeSet<String>, changes: &[SchemaChange]) -> BTreeSet<String> {
    let mut outdated = &outdated - &tables_with(changes, SchemaChangeEffect::Copied);
    for change in changes {
        match change.effect {
            SchemaChangeEffect::Outdated => outdated.extend(change.tables.iter().cloned()),
            SchemaChangeEffect::Dropped => outdated.retain(|table| !change.tables.contains(table)),
            SchemaChangeEffect::None | SchemaChangeEffect::Copied => {}
        }
    }
    outdated
}

fn has_same_definition(before: &TableSchema, after: &TableSchema) -> bool {
    (
        &before.columns,
        &before.indexes,
        &before.foreign_keys,
        &before.checks,
    ) == (
        &after.columns,
        &after.indexes,
        &after.foreign_keys,
        &after.checks,
    )
}

/// Returns the titles of the objects that were created, altered or dropped, except sequence values.
fn changed_objects(before: &[SchemaObject], after: &[SchemaObject]) -> Vec<String> {
    let [before, after] = [before, after].map(|objects| {
        let defined = objects.iter().filter(|object| !object.is_state());
        BTreeSet::from_iter(defined.map(|object| (object.title(), &object.statements)))
    });
    let titles = before
        .symmetric_difference(&after)
        .map(|(title, _)| title.clone());
    BTreeSet::from_iter(titles).into_iter().collect()
}

fn tables_with(changes: &[SchemaChange], effect: SchemaChangeEffect) -> BTreeSet<String> {
    let changes = changes.iter().filter(|change| change.effect == effect);
    changes.flat_map(|change| change.tables.clone()).collect()
}

/// Returns whether rows that `after` accepts may violate a constraint of `before`.
fn drops_constraint(before: &TableSchema, after: &TableSchema) -> bool {
    let mut columns = before.columns.iter().zip(&after.columns);
    before
        .indexes
        .iter()
        .any(|index| index.unique && !after.indexes.contains(index))
        || before
            .foreign_keys
            .iter()
            .any(|key| !after.foreign_keys.contains(key))
        || before
            .checks
            .iter()
            .any(|check| !after.checks.contains(check))
        || columns.any(|(before, after)| after.nullable && !before.nullable)
}

/// Returns the `earlier` objects, with the `later` versions of types, which may have gained enum values,
/// and with both values of each sequence. `adds_dependencies` adds the later objects that tables can need.
fn merge_objects(
    earlier: Vec<SchemaObject>,
    later: Vec<SchemaObject>,
    adds_dependencies: bool,
) -> Vec<SchemaObject> {
    let mut objects = earlier;
    let positions = objects
        .iter()
        .enumerate()
        .map(|(at, object)| (object.title(), at));
    let positions = BTreeMap::from_iter(positions);
    for object in later {
        match positions.get(&object.title()) {
            Some(at) if object.is_value() => objects[*at].statements.extend(object.statements),
            Some(at) if object.kind == "type" => objects[*at] = object,
            None if adds_dependencies && object.stage == ObjectStage::BeforeTables => {
                objects.push(object)
            }
            _ => {}
        }
    }
    objects
}
