//! Determines the tables and schema objects of a restore from an incremental backup.
//!
//! Definitions are known only as of the end of each backup. Between two backups, a table has the earlier
//! definition before its first schema change, the later one after its last, and an unknown one otherwise.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{ArchiveTimestamp, Manifest, SchemaChange, SchemaChangeEffect};
use common::base::id::Millis;
use common::schema::difference::{TableChange, TableDifference};
use common::schema::{Engine, ForeignKey, TableSchema};

use super::objects_at_point::ObjectEvidence;
use super::schema_gaps::{RestorableTimes, SchemaGaps};
use crate::store::schema_file::{ArchivedTable, BackupSchema};
use crate::store::schema_timeline::SchemaTimeline;

/// Returns the schema at the end of a backup.
pub fn at_end(mut schema: BackupSchema, manifest: &Manifest) -> (BackupSchema, SchemaGaps) {
    let changes = &manifest.table_changes;
    schema
        .tables
        .retain(|table| !changes.dropped.contains(&table.source().full_name()));
    let gaps = SchemaGaps {
        outdated: changes
            .outdated
            .iter()
            .map(|name| (name.clone(), RestorableTimes::default()))
            .collect(),
        ..SchemaGaps::default()
    };
    (schema, gaps)
}

/// A recovery point within an incremental backup.
struct RecoveryPoint<'a> {
    engine: Engine,
    /// The backup's schema changes before the point, and after it.
    passed: &'a [SchemaChange],
    pending: &'a [SchemaChange],
    timeline: &'a SchemaTimeline,
    manifest: &'a Manifest,
    parent_until: ArchiveTimestamp,
    parent_tables: BTreeMap<String, &'a TableSchema>,
    copied: BTreeSet<String>,
    /// The source names that the backup's tables lose through a drop or a rename.
    vacated: BTreeSet<String>,
    is_dated: bool,
}

/// Returns the schema after the first `passed` schema changes of an incremental backup. `is_dated` is
/// false if an older Sterna version wrote either backup; an unknown definition is then only noted.
pub fn within(
    (parent, parent_manifest): (BackupSchema, &Manifest),
    (mut schema, manifest, timeline): (BackupSchema, &Manifest, &SchemaTimeline),
    passed: usize,
    is_dated: bool,
) -> (BackupSchema, SchemaGaps) {
    let changes = std::mem::take(&mut schema.changes);
    let (passed, pending) = changes.split_at(passed.min(changes.len()));
    let renamed = timeline
        .altered
        .values()
        .map(|earlier| earlier.table.full_name());
    let renamed = renamed.filter(|name| !timeline.altered.contains_key(name));
    let point = RecoveryPoint {
        engine: schema.engine,
        passed,
        pending,
        timeline,
        manifest,
        parent_until: parent_manifest.until(),
        parent_tables: parent
            .tables
            .iter()
            .map(|table| (table.schema.full_name(), &table.schema))
            .collect(),
        copied: tables_with(&changes, SchemaChangeEffect::Copied),
        vacated: renamed
            .chain(manifest.table_changes.dropped.clone())
            .collect(),
        is_dated,
    };
    let mut uncopied = tables_with(pending, SchemaChangeEffect::Copied);
    let copied_later = revert_deferred((&parent, parent_manifest), &mut schema, &mut uncopied);
    let mut gaps = point.find_gaps(&parent_manifest.table_changes.outdated | &uncopied);
    gaps.copied_later = copied_later;
    let [passed_names, pending_names] = [passed, pending].map(|changes| {
        BTreeSet::from_iter(changes.iter().flat_map(|change| change.tables.clone()))
    });
    let mut evidence = ObjectEvidence {
        passed: passed_names,
        pending: pending_names,
        reshaped: BTreeSet::new(),
        has_later_tables: false,
        table_ddl: Default::default(),
    };
    let dropped = tables_with(passed, SchemaChangeEffect::Dropped);
    schema.tables.retain_mut(|table| {
        !dropped.contains(&table.source().full_name())
            && point.select_version(table, &mut gaps, &mut evidence)
    });
    evidence.table_ddl = [&parent, &schema].map(table_ddl);
    let (objects, undated) = evidence.select(&parent.objects, &schema.objects);
    schema.objects = objects;
    gaps.redefined.extend(undated);
    // Privileges name tables and columns.
    if evidence.reshaped.is_empty() || schema.accounts.is_none() {
        schema.accounts = parent.accounts.clone().or(schema.accounts);
    } else if schema.accounts != parent.accounts {
        gaps.redefined.push("accounts and privileges".to_owned());
    }
    (schema, gaps)
}

impl RecoveryPoint<'_> {
    /// Returns the gaps that do not depend on definitions, given the tables `outdated` at the start.
    fn find_gaps(&self, outdated: BTreeSet<String>) -> SchemaGaps {
        let mut gaps = SchemaGaps::default();
        for name in outdated_after(outdated, self.passed) {
            let times = self.restorable_times(&BTreeSet::from([name.clone()]));
            let copy = self.manifest.table_changes.copy.as_ref();
            let times = match copy.filter(|_| self.copied.contains(&name) && times.after.is_some())
            {
                Some(copy) => RestorableTimes {
                    before: None,
                    after: Some(copy.until),
                },
                None if self.manifest.table_changes.outdated.contains(&name) => times,
                // The table was created and dropped again, so only the next backup ends the gap.
                None if times.after.is_none() => RestorableTimes {
                    after: self.restorable_times(&BTreeSet::new()).after,
                    ..times
                },
                None => RestorableTimes::default(),
            };
            gaps.outdated.insert(name, times);
        }
        gaps.uncertain.extend(
            self.pending
                .iter()
                .filter(|change| !change.is_exact)
                .cloned(),
        );
        for name in tables_with(&gaps.uncertain, SchemaChangeEffect::Outdated) {
            if self.is_dated {
                let times = self.restorable_times(&BTreeSet::from([name.clone()]));
                gaps.undetermined.insert(name, times);
            }
        }
        gaps
    }

    /// Returns the passed and the pending changes of the definitions of these tables.
    fn changes_of(&self, names: &BTreeSet<String>) -> [Vec<&SchemaChange>; 2] {
        [self.passed, self.pending].map(|changes| {
            Vec::from_iter(changes.iter().filter(|change| {
                change.effect != SchemaChangeEffect::Copied && !change.tables.is_disjoint(names)
            }))
        })
    }

    fn restorable_times(&self, names: &BTreeSet<String>) -> RestorableTimes {
        let changes = self.changes_of(names).concat();
        let first = changes
            .first()
            .filter(|_| changes.iter().all(|change| change.is_exact));
        let shifted = |time: ArchiveTimestamp, ms: i64| {
            ArchiveTimestamp(Millis(time.0.0.saturating_add_signed(ms)))
        };
        let needs_copy = changes
            .iter()
            .any(|change| change.effect == SchemaChangeEffect::Outdated);
        let after = changes
            .last()
            .map_or(shifted(self.manifest.until(), 1_000), |last| last.at);
        RestorableTimes {
            before: Some(first.map_or(self.parent_until, |first| shifted(first.at, -1))),
            after: (!needs_copy).then_some(after),
        }
    }

    /// Gives `table` its definition at the point. Returns false if it does not exist yet.
    fn select_version(
        &self,
        table: &mut ArchivedTable,
        gaps: &mut SchemaGaps,
        evidence: &mut ObjectEvidence,
    ) -> bool {
        let name = table.source().full_name();
        let earlier = self
            .timeline
            .altered
            .get(&name)
            .map(|earlier| &earlier.table);
        let mut own_names = BTreeSet::from([name.clone()]);
        own_names.extend(earlier.map(TableSchema::full_name));
        // A copy lacks the foreign keys to other tables.
        let is_copied = !self.copied.is_disjoint(&own_names);
        let in_parent = self.parent_tables.get(&table.schema.full_name()).copied();
        let before = earlier.or(in_parent.filter(|_| !is_copied));
        let mut names = own_names.clone();
        if let Some(before) = before {
            names.extend(self.changed_parents(before, &table.schema));
        }
        let [passed, pending] = self.changes_of(&names);
        let changes = before
            .map(|before| TableDifference::by_name(self.engine, before, &table.schema).changes)
            .unwrap_or_default();
        let is_reshaped = earlier.is_some() || self.timeline.created.contains(&name);
        let loosens = || {
            before.is_none_or(|before| {
                changes
                    .iter()
                    .any(|change| drops_constraint(before, change))
            })
        };
        let (is_later, is_known) = match (passed.is_empty(), pending.is_empty()) {
            (true, true) => (is_reshaped || loosens(), changes.is_empty()),
            (false, true) => (true, true),
            (false, false) => (is_reshaped || loosens(), false),
            // A drop leaves nothing to date it by, and the dropped table must remain restorable.
            (true, false) => (
                false,
                pending.iter().all(|change| {
                    change.effect == SchemaChangeEffect::Dropped || (change.is_exact && !is_copied)
                }),
            ),
        };
        if is_later {
            evidence.has_later_tables = true;
            evidence
                .reshaped
                .extend(own_names.into_iter().filter(|_| is_reshaped));
        } else if let Some(before) = before {
            gaps.altered_later
                .extend(earlier.map(|earlier| (earlier.full_name(), name)));
            let auto_increment = before.auto_increment.max(table.schema.auto_increment);
            table.schema = TableSchema {
                auto_increment,
                ..before.clone()
            };
        }
        if !is_known {
            let name = table.source().full_name();
            gaps.redefined.push(format!("table {name}"));
            gaps.undetermined
                .extend(self.is_dated.then(|| (name, self.restorable_times(&names))));
        }
        is_later || before.is_some() || !is_reshaped
    }

    /// Returns the tables whose own schema changes have rewritten or dropped a foreign key of `before`.
    fn changed_parents(&self, before: &TableSchema, after: &TableSchema) -> Vec<String> {
        let parent = |key: &ForeignKey| {
            let name = match &key.references_schema {
                Some(schema) => format!("{schema}.{}", key.references_table),
                None => key.references_table.clone(),
            };
            let mut keys = after.foreign_keys.iter();
            let has_other_columns = keys.any(|new| {
                new.name == key.name && new.references_columns != key.references_columns
            });
            (has_other_columns || self.vacated.contains(&name)).then_some(name)
        };
        before.foreign_keys.iter().filter_map(parent).collect()
    }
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

fn table_ddl(schema: &BackupSchema) -> String {
    let tables = schema.tables.iter();
    Vec::from_iter(tables.filter_map(|table| table.schema.native_ddl.as_deref())).join("\n")
}

fn tables_with(changes: &[SchemaChange], effect: SchemaChangeEffect) -> BTreeSet<String> {
    let changes = changes.iter().filter(|change| change.effect == effect);
    changes.flat_map(|change| change.tables.clone()).collect()
}

/// Returns whether rows that are written after `change` may violate a constraint of `before`.
fn drops_constraint(before: &TableSchema, change: &TableChange) -> bool {
    match change {
        TableChange::DropIndex(name) => before
            .indexes
            .iter()
            .any(|index| index.unique && index.name == *name),
        TableChange::DropForeignKey(_)
        | TableChange::DropCheck(_)
        | TableChange::DropNotNull(_) => true,
        _ => false,
    }
}
