//! Determines a table's definition between two backups, part by part.
//!
//! A column or key has its earlier form before its first change, and its later form after its last. If
//! it changes on both sides of the point, or differs without a dated change, the definition is unknown.

use std::collections::BTreeSet;

use common::archive::ddl_log::DefinitionPart as Part;
use common::schema::difference::{ColumnOrigin, ColumnOrigins, TableChange, TableDifference};
use common::schema::{Engine, TableSchema};

use super::merged_definition::{ColumnPair, Selection, Version, key_names, key_text};
use crate::store::schema_timeline::mentions;

/// The parts of a table that change before the recovery point, and after it.
#[derive(Default)]
pub(super) struct ChangedParts {
    pub passed: BTreeSet<Part>,
    pub pending: BTreeSet<Part>,
}

impl ChangedParts {
    pub(super) fn add(&mut self, is_passed: bool, part: Part) {
        let parts = if is_passed {
            &mut self.passed
        } else {
            &mut self.pending
        };
        parts.insert(part);
    }

    pub(super) fn has(&self, test: impl Fn(&Part) -> bool) -> bool {
        self.passed.iter().chain(&self.pending).any(test)
    }

    /// Returns the version of the item that the parts for which `affects` holds have changed.
    pub(super) fn version(
        &self,
        differs: bool,
        affects: impl Fn(&Part) -> bool,
    ) -> Option<Version> {
        let sides = [&self.passed, &self.pending];
        match sides.map(|parts| {
            parts
                .iter()
                .any(|part| *part == Part::Unknown || affects(part))
        }) {
            [true, true] => None,
            [true, false] => Some(Version::Later),
            [false, true] => Some(Version::Earlier),
            [false, false] => (!differs).then_some(Version::Either),
        }
    }
}

pub(super) enum Definition {
    Earlier,
    Later,
    /// With the names that each of its columns has in the two backups.
    Merged(Box<TableSchema>, Vec<ColumnPair>),
}

pub(super) struct TableVersions<'a> {
    pub engine: Engine,
    pub before: &'a TableSchema,
    pub after: &'a TableSchema,
    pub origins: &'a ColumnOrigins,
    pub parts: &'a ChangedParts,
    /// Whether `parts` covers all DDL, which then explains side effects such as a dropped implicit index.
    pub is_complete: bool,
}

impl TableVersions<'_> {
    /// Returns `None` if the definition at the point is unknown.
    pub(super) fn select(&self) -> Option<Definition> {
        let (before, after, parts) = (self.before, self.after, self.parts);
        let changes = TableDifference::between(self.engine, before, after, self.origins).changes;
        if changes.is_empty() && parts.passed.is_empty() {
            return Some(Definition::Earlier);
        }
        let keys = BTreeSet::from_iter(key_names(before).chain(key_names(after)));
        let is_unlisted_key = |part: &Part| matches!(part, Part::Key(name) if !keys.iter().any(|key| is_same_name(key, name)));
        if self.has_transient_part(is_unlisted_key) {
            return None;
        }
        let is_rename = |part: &Part| matches!(part, Part::Created | Part::Dropped);
        let mut selection = Selection {
            name: parts.version(before.place() != after.place(), is_rename)?,
            options: self.options_version(&changes, is_unlisted_key)?,
            ..Selection::default()
        };
        for pair in self.column_pairs() {
            let has_name = |name: &str| {
                pair.iter()
                    .flatten()
                    .any(|column| is_same_name(column, name))
            };
            let differs = changes.iter().filter_map(changed_column).any(has_name);
            let version = parts.version(
                differs,
                |part| matches!(part, Part::Column(name) if has_name(name)),
            )?;
            selection.columns.push((pair, version));
        }
        for name in &keys {
            selection
                .keys
                .insert((*name).to_owned(), self.key_version(name, &changes)?);
        }
        if !selection.has(Version::Earlier) {
            return Some(Definition::Later);
        }
        if !selection.has(Version::Later) {
            return Some(Definition::Earlier);
        }
        let (table, columns) = selection.merge(self.engine, before, after)?;
        // Neither backup shows where a new column stood in relation to one that was dropped later.
        let is_ordered = !parts.passed.contains(&Part::ColumnPosition)
            || columns.iter().all(|[_, new]| new.is_some());
        is_ordered.then(|| Definition::Merged(Box::new(table), columns))
    }

    /// Returns the columns of both definitions. A dropped one follows its earlier predecessor.
    pub(crate) fn column_pairs(&self) -> Vec<ColumnPair> {
        let mut pairs = Vec::from_iter(self.after.columns.iter().map(|column| {
            let old = match self.origins.get(&column.name) {
                Some(ColumnOrigin::Kept(old)) => Some(old.clone()),
                _ => None,
            };
            [old, Some(column.name.clone())]
        }));
        let mut next = 0;
        for column in &self.before.columns {
            let kept = pairs
                .iter()
                .position(|[old, _]| old.as_ref() == Some(&column.name));
            if kept.is_none() {
                pairs.insert(next, [Some(column.name.clone()), None]);
            }
            next = kept.unwrap_or(next) + 1;
        }
        pairs
    }

    /// Returns whether the table may have a column or key at the point that neither backup describes.
    fn has_transient_part(&self, is_unlisted_key: impl Fn(&Part) -> bool) -> bool {
        let is_final = |name: &str| {
            self.after
                .columns
                .iter()
                .any(|column| is_same_name(&column.name, name))
        };
        self.parts.passed.iter().any(|passed| {
            self.parts
                .pending
                .iter()
                .any(|pending| match (passed, pending) {
                    (Part::Column(old), Part::Column(new)) | (Part::Key(old), Part::Key(new)) => {
                        is_same_name(old, new)
                    }
                    (Part::KeyColumn(old), Part::Column(new)) => {
                        is_same_name(old, new) && !is_final(new)
                    }
                    (Part::Unknown, other) | (other, Part::Unknown) => *other != Part::Incidental,
                    (Part::Overwritten(_), _) => passed == pending,
                    (Part::AddedKey, _) => is_unlisted_key(pending),
                    _ => false,
                })
        })
    }

    /// Returns the version of everything but the name, the columns and the secondary keys.
    fn options_version(
        &self,
        changes: &[TableChange],
        is_unlisted_key: impl Fn(&Part) -> bool,
    ) -> Option<Version> {
        use TableChange as C;
        let differs = changes.iter().any(|change| {
            matches!(
                change,
                C::Comment(None) | C::Options | C::Partitioning | C::Structure
            )
        });
        let key_differs = changes.iter().any(|change| match change {
            C::RenameIndex { to, .. } => key_text(self.after, to).is_none(),
            _ => matches!(change, C::PrimaryKey | C::ColumnOrder),
        });
        let is_set = differs || self.parts.has(|part| *part == Part::Other);
        let affects = |part: &Part| match part {
            Part::Other | Part::Incidental => is_set,
            _ => key_differs && is_unlisted_key(part),
        };
        let differs = differs || key_differs;
        let is_side_effect = differs && self.is_complete && !self.parts.has(affects);
        self.parts
            .version(differs, |part| is_side_effect || affects(part))
    }

    fn key_version(&self, name: &str, changes: &[TableChange]) -> Option<Version> {
        use TableChange as C;
        let differs = changes.iter().any(|change| match change {
            C::AddIndex(index) | C::DropIndex(index) => index == name,
            C::RenameIndex { from, to } => from == name || to == name,
            C::AddCheck(check) | C::DropCheck(check) => check.name == name,
            C::AddForeignKey(key) | C::DropForeignKey(key) => key.name == name,
            _ => false,
        });
        let [old, new] = [self.before, self.after].map(|table| key_text(table, name));
        let names_key = |part: &Part| matches!(part, Part::Key(key) if is_same_name(key, name));
        let is_named = self.parts.has(names_key);
        let affects = |part: &Part| match part {
            Part::AddedKey => (differs || is_named) && new.is_some(),
            Part::DroppedKey => (differs || is_named) && old.is_some(),
            // A key loses a dropped column, and a column's definition can include a CHECK constraint.
            Part::Column(column) if differs => {
                let drops = |change: &C| matches!(change, C::DropColumn(change) if is_same_name(change, column));
                let uses = |text: &String| mentions(&text.to_lowercase(), &column.to_lowercase());
                (changes.iter().any(drops) && old.iter().any(uses))
                    || (!is_named && old.iter().chain(&new).any(uses))
            }
            _ => names_key(part),
        };
        let is_side_effect =
            differs && new.is_none() && self.is_complete && !self.parts.has(affects);
        self.parts
            .version(differs, |part| is_side_effect || affects(part))
    }
}

/// A statement can spell a name in another case than the catalog.
pub(super) fn is_same_name(left: &str, right: &str) -> bool {
    left.to_lowercase() == right.to_lowercase()
}

fn changed_column(change: &TableChange) -> Option<&str> {
    match change {
        TableChange::ColumnOptions(name) | TableChange::Comment(Some(name)) => Some(name),
        _ => change.column(),
    }
}
