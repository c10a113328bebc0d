//! Determines the tables and schema objects of a restore from an incremental backup.
//!
//! Definitions are known only as of the end of each backup. Between two backups, the DDL log tells
//! which parts have changed before the recovery point.

mod object_dates;
mod stale_sequences;

use std::collections::{BTreeMap, BTreeSet};

use common::archive::ddl_log::{COMMENT_KIND, DdlCommit, DdlSubject, DefinitionPart as Part};
use common::archive::{ArchiveTimestamp, Manifest, SchemaChange, SchemaChangeEffect};
use common::base::id::Millis;
use common::cdc::LogOrder;
use common::schema::difference::{ColumnOrigin, ColumnOrigins, TableDifference, origins_by_name};
use common::schema::{Engine, ForeignKey, TableSchema};

use super::definition_at_point::{ChangedParts, Definition, TableVersions, is_same_name};
use super::merged_definition::{ColumnPair, Version};
use super::objects_at_point::ObjectEvidence;
use super::schema_gaps::{PartialAlteration, RestorableTimes, SchemaGaps};
use crate::incremental::parent_validation::drops_constraint;
use crate::store::schema_file::{ArchivedTable, BackupSchema};
use crate::store::schema_timeline::{EarlierDefinition, SchemaTimeline};

/// Returns the schema at the end of a backup.
pub(crate) fn at_end(mut schema: BackupSchema, manifest: &Manifest) -> (BackupSchema, SchemaGaps) {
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
    parent_tables: BTreeMap<String, &'a ArchivedTable>,
    commits: BTreeMap<DdlSubject, Vec<&'a DdlCommit>>,
    /// The position of the last commit before the point.
    reached: LogOrder,
    /// The altered tables that have rows of their later layouts before the point.
    later_layouts: BTreeSet<String>,
    copied: BTreeSet<String>,
    is_dated: bool,
}

/// Returns the schema after the first `passed` schema changes of an incremental backup. `is_dated` is
/// false if an older Sterna version wrote either backup; an unknown definition is then only noted.
pub(super) fn within(
    (parent, parent_manifest): (BackupSchema, &Manifest),
    (mut schema, manifest, timeline): (BackupSchema, &Manifest, &SchemaTimeline),
    (passed, later_layouts): (usize, BTreeSet<String>),
    is_dated: bool,
) -> (BackupSchema, SchemaGaps) {
    let changes = std::mem::take(&mut schema.changes);
    let (passed, pending) = changes.split_at(passed.min(changes.len()));
    let mut commits = BTreeMap::<_, Vec<_>>::new();
    for commit in &timeline.ddl.commits {
        commits
            .entry(commit.subject.clone())
            .or_default()
            .push(commit);
    }
    let last = passed.iter().rfind(|change| change.is_exact);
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
            .map(|table| (table.schema.full_name(), table))
            .collect(),
        copied: tables_with(&changes, SchemaChangeEffect::Copied),
        commits,
        reached: last.map(|change| change.position.order).unwrap_or_default(),
        later_layouts,
        is_dated,
    };
    let mut uncopied = tables_with(pending, SchemaChangeEffect::Copied);
    let copied_later = revert_deferred((&parent, parent_manifest), &mut schema, &mut uncopied);
    let mut gaps = point.find_gaps(&parent_manifest.table_changes.outdated | &uncopied);
    gaps.copied_later = copied_later;
    let mut evidence = point.date_objects([&parent.objects, &schema.objects], &mut gaps);
    let dropped = tables_with(passed, SchemaChangeEffect::Dropped);
    schema.tables.retain_mut(|table| {
        !dropped.contains(&table.source().full_name())
            && point.select_version(table, &mut gaps, &mut evidence)
    });
    evidence.table_ddl = [&parent, &schema].map(table_ddl);
    let (objects, undated) = evidence.select(&parent.objects, &schema.objects);
    point.refuse_undated([&parent.objects, &schema.objects], &undated, &mut gaps);
    let later_objects = std::mem::replace(&mut schema.objects, objects);
    gaps.redefined.extend(undated);
    gaps.notes = point.describe_omissions(&schema, &gaps);
    point.record_stale_sequences(&schema, &later_objects, &mut gaps);
    gaps.has_other_privileges = schema.accounts != parent.accounts;
    // Privileges name tables and columns.
    if evidence.reshaped.is_empty() || schema.accounts.is_none() {
        schema.accounts = parent.accounts.clone().or(schema.accounts);
    }
    (schema, gaps)
}

impl RecoveryPoint<'_> {
    /// Returns the gaps that do not depend on definitions, given the tables `outdated` at the start.
    fn find_gaps(&self, outdated: BTreeSet<String>) -> SchemaGaps {
        let ddl = &self.timeline.ddl;
        let mut gaps = SchemaGaps {
            incomplete: ddl.incomplete.clone(),
            ..SchemaGaps::default()
        };
        if ddl.incomplete.is_some() && ddl.commits.is_empty() {
            gaps.undetermined_objects.insert(
                "any table".to_owned(),
                self.restorable_times(&BTreeSet::new()),
            );
        }
        for name in outdated_after(outdated, self.passed) {
            let times = self.restorable_times(&BTreeSet::from([name.clone()]));
            let copy = self.manifest.table_changes.copy.as_ref();
            let removal = self.pending.iter().find(|change| {
                change.effect == SchemaChangeEffect::Dropped && change.tables.contains(&name)
            });
            let times = match copy.filter(|_| self.copied.contains(&name) && times.after.is_some())
            {
                Some(copy) => RestorableTimes {
                    before: None,
                    after: Some(copy.until),
                },
                None if removal.is_some() => RestorableTimes {
                    after: removal.map(|change| change.at),
                    ..times
                },
                None if self.manifest.table_changes.outdated.contains(&name) => times,
                // The table was dropped at an unknown time, so only the next backup ends the gap.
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

    fn commits_of(&self, subject: DdlSubject) -> &[&DdlCommit] {
        self.commits
            .get(&subject)
            .map(Vec::as_slice)
            .unwrap_or_default()
    }

    fn is_passed(&self, commit: &DdlCommit) -> bool {
        commit.position.order <= self.reached
    }

    fn parts_of(&self, commits: &[&DdlCommit]) -> ChangedParts {
        let mut parts = ChangedParts::default();
        for commit in commits {
            for part in &commit.parts {
                parts.add(self.is_passed(commit), part.clone());
            }
        }
        parts
    }

    /// Returns the changes of the table with these `names`.
    fn table_parts(&self, names: &BTreeSet<String>) -> ChangedParts {
        let commits = names
            .iter()
            .flat_map(|name| self.commits_of(DdlSubject::Table(name.clone())));
        let commits = Vec::from_iter(commits.copied());
        let mut parts = self.parts_of(&commits);
        let logged = BTreeSet::from_iter(commits.iter().map(|commit| commit.position.order));
        for (is_passed, changes) in [true, false].into_iter().zip(self.changes_of(names)) {
            // The backup does not have the later definition of a table that it could not continue.
            if changes.iter().any(|change| {
                change.effect != SchemaChangeEffect::None
                    || !logged.contains(&change.position.order)
            }) {
                parts.add(is_passed, Part::Unknown);
            }
        }
        parts
    }

    /// Adds the changes that the log attributes to other subjects: those of referenced tables, and the
    /// removal of comments.
    fn add_indirect_parts(
        &self,
        before: &TableSchema,
        after: &TableSchema,
        parts: &mut ChangedParts,
    ) {
        for (table, other, is_earlier) in [(before, after, true), (after, before, false)] {
            for key in &table.foreign_keys {
                let own = Part::Key(key.name.clone());
                let is_kept = other
                    .foreign_keys
                    .iter()
                    .any(|other_key| other_key.name == key.name);
                // The earlier text is outdated by a passed change, and the later one awaits a pending one.
                let is_dated = !is_kept
                    && parts.has(|part| [&own, &Part::DroppedKey, &Part::AddedKey].contains(&part));
                for commit in self.parent_changes(table, key) {
                    if !is_dated || self.is_passed(commit) == is_earlier {
                        parts.add(self.is_passed(commit), own.clone());
                    }
                }
            }
        }
        let may_lose = |old: &str, new: &str| !old.is_empty() && old != new;
        for commit in self.commits_of(DdlSubject::Kind(COMMENT_KIND.to_owned())) {
            let columns = before.columns.iter().filter(|old| {
                may_lose(
                    &old.comment,
                    after
                        .column(&old.name)
                        .map_or("", |new| new.comment.as_str()),
                )
            });
            let table = may_lose(&before.comment, &after.comment).then_some(Part::Other);
            for part in columns
                .map(|column| Part::Column(column.name.clone()))
                .chain(table)
            {
                parts.add(self.is_passed(commit), part);
            }
        }
    }

    /// Returns the commits that renamed or dropped the other table or the columns that `key` references.
    fn parent_changes(&self, table: &TableSchema, key: &ForeignKey) -> Vec<&DdlCommit> {
        let name = match &key.references_schema {
            Some(schema) => format!("{schema}.{}", key.references_table),
            None => key.references_table.clone(),
        };
        let altered = self.timeline.altered.get(&name);
        let is_renamed = |column: &String| {
            altered.map_or(!self.manifest.table_changes.continues(&name), |earlier| {
                earlier.origins.get(column) != Some(&ColumnOrigin::Kept(column.clone()))
            })
        };
        let affects = |part: &Part| match part {
            Part::Created | Part::Dropped => true,
            Part::Column(changed) => key
                .references_columns
                .iter()
                .any(|column| is_same_name(column, changed) && is_renamed(column)),
            _ => false,
        };
        let commits = self
            .commits_of(DdlSubject::Table(name.clone()))
            .iter()
            .copied();
        commits
            .filter(|commit| name != table.full_name() && commit.parts.iter().any(affects))
            .collect()
    }

    /// Gives `table` its definition at the point. Returns false if it does not exist yet.
    fn select_version(
        &self,
        table: &mut ArchivedTable,
        gaps: &mut SchemaGaps,
        evidence: &mut ObjectEvidence,
    ) -> bool {
        let name = table.source().full_name();
        let earlier = self.timeline.altered.get(&name);
        let mut names = BTreeSet::from([name.clone()]);
        names.extend(earlier.map(|earlier| earlier.table.full_name()));
        // A copy lacks the foreign keys to other tables.
        let in_parent = self.parent_tables.get(&table.schema.full_name()).copied();
        let in_parent = in_parent.filter(|_| self.copied.is_disjoint(&names));
        let before = earlier
            .map(|earlier| &earlier.table)
            .or(in_parent.map(|table| &table.schema));
        let is_created = self.timeline.created.contains(&name);
        let mut parts = self.table_parts(&names);
        let is_definite = |part: &Part| *part != Part::Incidental;
        let known = match earlier
            .map(|earlier| &earlier.table)
            .or(in_parent.map(ArchivedTable::source))
        {
            Some(before) => self.find_definition(before, table, &mut parts, gaps),
            None => match parts.version(is_created, is_definite) {
                Some(Version::Earlier) => is_created.then_some(Definition::Earlier),
                version => version.map(|_| Definition::Later),
            },
        };
        let is_known = known.is_some()
            && self.changes_of(&names)[1]
                .iter()
                .all(|change| change.is_exact);
        let is_reshaped = earlier.is_some() || is_created;
        let nearest = || self.nearest_definition(before, &table.schema, &parts, gaps);
        let (exists, counter) = (before.is_some() || !is_created, table.schema.auto_increment);
        let (definition, has_final_names) = match known.unwrap_or_else(nearest) {
            Definition::Later => (Some(table.schema.clone()), true),
            Definition::Earlier => (before.cloned(), false),
            Definition::Merged(merged, pairs) => {
                let has_final_names = merged.place() == table.schema.place()
                    && merged.columns.iter().zip(&pairs).all(|(column, [_, new])| {
                        new.as_ref().is_none_or(|new| *new == column.name)
                    });
                (Some(*merged), has_final_names)
            }
        };
        evidence.has_later_tables |= definition.as_ref() != before;
        if let Some(definition) = definition {
            table.schema = definition;
            table.schema.auto_increment = table.schema.auto_increment.max(counter);
        }
        if !is_known {
            let name = table.source().full_name();
            gaps.redefined.push(format!("table {name}"));
            gaps.undetermined
                .extend(self.is_dated.then(|| (name, self.restorable_times(&names))));
        }
        evidence
            .reshaped
            .extend(names.into_iter().filter(|_| is_reshaped && has_final_names));
        exists || has_final_names
    }

    /// Returns the definition that most likely accepts the rows at the point.
    fn nearest_definition(
        &self,
        before: Option<&TableSchema>,
        after: &TableSchema,
        parts: &ChangedParts,
        gaps: &mut SchemaGaps,
    ) -> Definition {
        let final_name = after.full_name();
        if let Some(earlier) = self.timeline.altered.get(&final_name) {
            let table = &earlier.table;
            let kept = earlier
                .origins
                .values()
                .filter(|origin| matches!(origin, ColumnOrigin::Kept(_)));
            // Only the earlier definition has the values of a dropped column.
            let prefers_earlier = parts.passed.is_empty() || kept.count() < table.columns.len();
            if !prefers_earlier || self.later_layouts.contains(&final_name) {
                return Definition::Later;
            }
            let earlier = EarlierDefinition {
                origins: origins_by_name(table, table),
                ..earlier.clone()
            };
            gaps.altered_later.insert(
                table.full_name(),
                PartialAlteration {
                    final_name,
                    earlier,
                    later: None,
                },
            );
            return Definition::Earlier;
        }
        let loosens = |before: &TableSchema| {
            let changes = TableDifference::by_name(self.engine, before, after).changes;
            changes
                .iter()
                .any(|change| drops_constraint(before, change))
        };
        match parts.version(false, |_| true) {
            Some(Version::Later) => Definition::Later,
            None | Some(Version::Either) if before.is_none_or(loosens) => Definition::Later,
            _ => Definition::Earlier,
        }
    }

    /// Returns the definition at the point, if it is known and the backup has rows for it.
    fn find_definition(
        &self,
        before: &TableSchema,
        table: &ArchivedTable,
        parts: &mut ChangedParts,
        gaps: &mut SchemaGaps,
    ) -> Option<Definition> {
        let after = table.source();
        let earlier = self.timeline.altered.get(&after.full_name());
        let origins = earlier.map_or_else(
            || origins_by_name(before, after),
            |earlier| earlier.origins.clone(),
        );
        self.add_indirect_parts(before, after, parts);
        let versions = TableVersions {
            engine: self.engine,
            before,
            after,
            origins: &origins,
            parts,
            is_complete: self.timeline.ddl.incomplete.is_none(),
        };
        let definition = versions.select()?;
        let (restored, columns): (&TableSchema, Vec<(String, ColumnPair)>) = match &definition {
            Definition::Merged(..) if table.source.is_some() => return None,
            Definition::Merged(merged, pairs) => {
                let names = merged.columns.iter().map(|column| column.name.clone());
                (&**merged, names.zip(pairs.clone()).collect())
            }
            Definition::Earlier if earlier.is_some() => {
                let pairs = versions.column_pairs().into_iter();
                (
                    before,
                    pairs
                        .filter_map(|pair| Some((pair[0].clone()?, pair)))
                        .collect(),
                )
            }
            _ => return Some(definition),
        };
        if let Some(earlier) = earlier {
            let layouts = self.map_layouts(earlier, after, columns)?;
            gaps.altered_later.insert(restored.full_name(), layouts);
        }
        Some(definition)
    }

    /// Finds the restored `columns` in both layouts. Returns `None` if rows before the point were stored
    /// without a column that is dropped after it.
    fn map_layouts(
        &self,
        earlier: &EarlierDefinition,
        after: &TableSchema,
        columns: Vec<(String, ColumnPair)>,
    ) -> Option<PartialAlteration> {
        let final_name = after.full_name();
        let has_later_rows = self.later_layouts.contains(&final_name);
        let (mut origins, mut later) = (ColumnOrigins::new(), ColumnOrigins::new());
        for (name, [old, new]) in columns {
            let origin = old
                .map(ColumnOrigin::Kept)
                .or_else(|| earlier.origins.get(new.as_ref()?).cloned());
            origins.insert(name.clone(), origin?);
            if has_later_rows {
                later.insert(name, ColumnOrigin::Kept(new?));
            }
        }
        Some(PartialAlteration {
            final_name,
            earlier: EarlierDefinition {
                origins,
                ..earlier.clone()
            },
            later: has_later_rows.then(|| EarlierDefinition::new(after.clone(), later)),
        })
    }

    /// Returns whether `commits` have created their subject, and not dropped it, before the point.
    fn exists(&self, commits: &[&DdlCommit]) -> bool {
        let last = |part: Part| {
            commits
                .iter()
                .rposition(|commit| self.is_passed(commit) && commit.parts.contains(&part))
        };
        last(Part::Created).is_some() && last(Part::Created) >= last(Part::Dropped)
    }

    fn describe_omissions(&self, schema: &BackupSchema, gaps: &SchemaGaps) -> Vec<String> {
        let mut notes = Vec::new();
        let restored =
            BTreeSet::from_iter(schema.tables.iter().map(|table| table.source().full_name()));
        for (subject, commits) in &self.commits {
            if let DdlSubject::Table(name) = subject
                && self.exists(commits)
                && !restored.contains(name)
                && !gaps.outdated.contains_key(name)
            {
                notes.push(format!("table {name} is not restored: backups omit the shadow tables of online schema changes"));
            }
        }
        notes
    }
}

fn shifted(time: ArchiveTimestamp, ms: i64) -> ArchiveTimestamp {
    ArchiveTimestamp(Millis(time.0.0.saturating_add_signed(ms)))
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
