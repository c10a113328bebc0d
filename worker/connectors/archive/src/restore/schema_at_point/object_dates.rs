//! Dates views, routines and other objects from the DDL log.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::ArchiveTimestamp;
use common::archive::ddl_log::{DdlCommit, DdlSubject, DefinitionPart as Part};
use common::schema::difference::ColumnOrigin;
use common::schema::{SchemaObject, TableSchema};

use super::{RecoveryPoint, shifted};
use crate::restore::definition_at_point::is_same_name;
use crate::restore::merged_definition::Version;
use crate::restore::objects_at_point::ObjectEvidence;
use crate::restore::schema_gaps::{RestorableTimes, SchemaGaps};
use crate::store::schema_timeline::mentions;

impl RecoveryPoint<'_> {
    /// Dates the other objects of the two backups, and records those whose version is unknown.
    pub(super) fn date_objects(
        &self,
        objects: [&Vec<SchemaObject>; 2],
        gaps: &mut SchemaGaps,
    ) -> ObjectEvidence {
        let [passed, pending] = [self.passed, self.pending].map(|changes| {
            BTreeSet::from_iter(changes.iter().flat_map(|change| change.tables.clone()))
        });
        let mut evidence = ObjectEvidence {
            passed,
            pending,
            ..ObjectEvidence::default()
        };
        let [earlier, later] = objects.map(|all| {
            BTreeMap::from_iter(
                all.iter()
                    .filter(|object| !object.is_state())
                    .map(|object| (object.title(), object)),
            )
        });
        let added = later.iter().filter(|entry| !earlier.contains_key(entry.0));
        let added = Vec::from_iter(added.map(|entry| *entry.1));
        let mut refuse = |title: &str, commits: &[&DdlCommit]| {
            let times = commits.iter().map(|commit| ArchiveTimestamp(commit.at));
            let (before, after) = (
                times.clone().min().map(|time| shifted(time, -1)),
                times.max(),
            );
            gaps.undetermined_objects
                .insert(title.to_owned(), RestorableTimes { before, after });
        };
        for (title, object) in earlier.iter().chain(&later) {
            let mut commits = self.commits_of(DdlSubject::Object(title.clone())).to_vec();
            let is_removed = !later.contains_key(title)
                || commits
                    .iter()
                    .any(|commit| commit.parts.contains(&Part::Created));
            if is_removed && earlier.contains_key(title) {
                commits.extend(self.possible_removals(object, &added));
            }
            let versions = [&earlier, &later].map(|all| all.get(title).copied());
            self.add_table_changes(versions, &mut commits);
            match self.parts_of(&commits).version(false, |_| true) {
                Some(Version::Later) => evidence.passed.extend([title.clone()]),
                Some(Version::Earlier) => evidence.pending.extend([title.clone()]),
                Some(Version::Either) => {}
                None => refuse(title, &commits),
            }
        }
        for (subject, commits) in &self.commits {
            let parts = self.parts_of(commits);
            match subject {
                DdlSubject::Object(title)
                    if self.exists(commits) && parts.pending.contains(&Part::Dropped) =>
                {
                    refuse(title, commits)
                }
                DdlSubject::Kind(kind)
                    if parts
                        .passed
                        .intersection(&parts.pending)
                        .any(|part| *part != Part::Dropped) =>
                {
                    refuse(&format!("any dropped {kind}"), commits);
                }
                _ => {}
            }
        }
        evidence
    }

    /// Adds to an object's own `commits` those of its tables that invalidate one of its `versions`.
    fn add_table_changes<'a>(
        &'a self,
        versions: [Option<&SchemaObject>; 2],
        commits: &mut Vec<&'a DdlCommit>,
    ) {
        let [old, new] = versions.map(|version| version.map(|object| &object.statements));
        let has_side =
            [false, true].map(|side| commits.iter().any(|commit| self.is_passed(commit) == side));
        for (side, object) in versions.into_iter().enumerate() {
            let Some(object) = object.filter(|_| old != new) else {
                continue;
            };
            for table in &object.needs {
                let is_renamed = |column: &str| {
                    self.renamed_columns(table)
                        .iter()
                        .any(|renamed| is_same_name(renamed, column))
                        && object.statements.iter().any(|sql| mentions(sql, column))
                };
                for &commit in self.commits_of(DdlSubject::Table(table.clone())) {
                    let renames = commit.parts.iter().any(|part| match part {
                        Part::Column(column) => is_renamed(column),
                        _ => matches!(part, Part::Created | Part::Dropped),
                    });
                    // A setting such as "row level security of" a table is stored with that table.
                    if object.kind.ends_with(" of")
                        || (renames && has_side[side] && self.is_passed(commit) == (side == 0))
                    {
                        commits.push(commit);
                    }
                }
            }
        }
    }

    /// Returns the old and new names of the columns of `table` that the backup renamed.
    fn renamed_columns(&self, table: &str) -> Vec<String> {
        let origins = self
            .timeline
            .altered
            .get(table)
            .into_iter()
            .flat_map(|earlier| &earlier.origins);
        Vec::from_iter(origins.flat_map(|(new, origin)| match origin {
            ColumnOrigin::Kept(old) if old != new => vec![old.clone(), new.clone()],
            _ => Vec::new(),
        }))
    }

    /// Records the `undated` objects as unknown, except those that follow their tables: a rename rewrites
    /// them, a drop removes them, and a backup omits those of an outdated table.
    pub(super) fn refuse_undated(
        &self,
        objects: [&Vec<SchemaObject>; 2],
        undated: &[String],
        gaps: &mut SchemaGaps,
    ) {
        let is_reshaped = |name: &String| {
            let parts = self.parts_of(self.commits_of(DdlSubject::Table(name.clone())));
            parts.has(|part| matches!(part, Part::Created | Part::Dropped))
                || !self.renamed_columns(name).is_empty()
                || self.copied.contains(name)
                || !self.manifest.table_changes.continues(name)
        };
        let mut unknown = BTreeSet::from_iter(undated.iter().filter(|_| self.is_dated).cloned());
        for object in objects.into_iter().flatten() {
            if object.kind == "sequence"
                || object.is_administrative()
                || object.needs.iter().any(is_reshaped)
            {
                unknown.remove(&object.title());
            }
        }
        for title in unknown {
            let times = self.restorable_times(&BTreeSet::new());
            gaps.undetermined_objects.entry(title).or_insert(times);
        }
    }

    /// Returns the commits that may have removed `object` without naming it: drops of its kind or its
    /// tables, and renames to one of the `added` objects.
    fn possible_removals(&self, object: &SchemaObject, added: &[&SchemaObject]) -> Vec<&DdlCommit> {
        let drops = |subject: DdlSubject| {
            let commits = self.commits_of(subject).iter().copied();
            Vec::from_iter(commits.filter(|commit| commit.parts.contains(&Part::Dropped)))
        };
        if !drops(DdlSubject::Object(object.title())).is_empty() {
            return Vec::new();
        }
        let ownership = format!("SEQUENCE {} OWNED BY", object.name);
        let mut tables = self.parent_tables.values().map(|table| table.source());
        let owner =
            tables.find(|table| table.native_ddl.iter().any(|sql| sql.contains(&ownership)));
        let tables = object
            .needs
            .iter()
            .cloned()
            .chain(owner.map(TableSchema::full_name));
        let of_tables = Vec::from_iter(tables.flat_map(|name| drops(DdlSubject::Table(name))));
        let mut commits = drops(DdlSubject::Kind(object.kind.clone()));
        let certain = of_tables.iter().find(|table| {
            (owner.is_some() || self.is_passed(table))
                && commits
                    .iter()
                    .any(|commit| commit.position == table.position)
        });
        if let Some(commit) = certain {
            return vec![*commit];
        }
        // A view or sequence keeps its title when its table is renamed.
        if owner.is_none() && !object.kind.ends_with("view") {
            commits.extend(of_tables);
        }
        for other in added.iter().filter(|other| other.kind == object.kind) {
            let own = self.commits_of(DdlSubject::Object(other.title()));
            if own
                .iter()
                .all(|commit| !commit.parts.contains(&Part::Created))
            {
                commits.extend_from_slice(own);
            }
        }
        commits
    }
}
