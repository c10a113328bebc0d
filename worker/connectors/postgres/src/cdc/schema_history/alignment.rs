//! Finds the attribute numbers of the columns in a Relation message, which has only their names and
//! types in attribute order.
//!
//! A column that was altered between two versions may have had any name, so a name counts only for an
//! unaltered column. Every order of additions and drops is considered.

use std::collections::BTreeSet;

use common::schema::history::ColumnId;

use super::{Attribute, TableVersion};

/// A column of a Relation message, with its type's length and category if the type still exists.
#[derive(Clone, Copy)]
pub(crate) struct LoggedColumn<'a> {
    pub name: &'a str,
    pub length: Option<i16>,
    pub category: Option<char>,
}

/// What is known about a table at the time of a Relation message.
pub(crate) struct LayoutBounds<'a> {
    pub before: &'a TableVersion,
    pub after: &'a TableVersion,
    /// An attribute number that had already been assigned.
    pub assigned: ColumnId,
    /// Transactions that had already committed.
    pub committed: &'a BTreeSet<u32>,
}

impl LayoutBounds<'_> {
    /// Returns the possible attribute numbers of each column in ascending order, or `None` if the
    /// table cannot have had these columns.
    pub(crate) fn align(&self, logged: &[LoggedColumn<'_>]) -> Option<Vec<Vec<ColumnId>>> {
        let attributes = &self.after.attributes;
        let settled = attributes
            .iter()
            .rposition(|attribute| self.is_final(attribute));
        let existing = (settled.map_or(0, |at| at + 1))
            .max(self.before.attributes.len())
            .max(self.assigned as usize);
        let fits = |at: usize, column: usize| {
            logged
                .get(column)
                .is_some_and(|column| self.fits(&attributes[at], column))
        };
        // Whether the attributes from one index on can account for the columns from another on.
        let mut completes = vec![vec![false; logged.len() + 1]; attributes.len() + 1];
        completes[attributes.len()][logged.len()] = true;
        for (at, attribute) in attributes.iter().enumerate().rev() {
            let rest = &completes[at + 1];
            let row = Vec::from_iter((0..=logged.len()).map(|column| {
                (column == logged.len() && at >= existing)
                    || (rest[column] && self.may_be_absent(attribute))
                    || (rest.get(column + 1) == Some(&true) && fits(at, column))
            }));
            completes[at] = row;
        }
        let mut numbers = vec![Vec::new(); logged.len()];
        let mut reached = BTreeSet::from([0]);
        for (at, attribute) in attributes.iter().enumerate() {
            for column in std::mem::take(&mut reached) {
                if self.may_be_absent(attribute) {
                    reached.insert(column);
                }
                if fits(at, column) && completes[at + 1][column + 1] {
                    numbers[column].push(attribute.number);
                    reached.insert(column + 1);
                }
            }
        }
        completes[0][0].then_some(numbers)
    }

    /// Like [`LayoutBounds::align`], for a table partition whose columns may be in any order. Only
    /// columns with an unambiguous name from one of the versions can be placed.
    pub(crate) fn align_unordered(
        &self,
        logged: &[LoggedColumn<'_>],
    ) -> Option<Vec<Vec<ColumnId>>> {
        if self.before.has_name_reused_in(self.after) {
            return None;
        }
        let number = |name| {
            self.before
                .column_named(name)
                .or(self.after.column_named(name))
        };
        let mut sorted = Vec::new();
        for (at, column) in logged.iter().enumerate() {
            sorted.push((number(column.name)?.number, at));
        }
        sorted.sort_unstable();
        let columns = Vec::from_iter(sorted.iter().map(|(_, at)| logged[*at]));
        let mut numbers = vec![Vec::new(); logged.len()];
        for ((_, at), found) in sorted.into_iter().zip(self.align(&columns)?) {
            numbers[at] = found;
        }
        Some(numbers)
    }

    /// Returns whether the attribute already was as it is in the later version.
    fn is_final(&self, attribute: &Attribute) -> bool {
        let old = self.before.attributes.get(attribute.number as usize - 1);
        old.is_some_and(|old| old.is_dropped || old.xmin == attribute.xmin)
            || self.committed.contains(&attribute.xmin)
    }

    /// Most publications omit generated columns.
    fn may_be_absent(&self, attribute: &Attribute) -> bool {
        let old = self.before.column(attribute.number);
        attribute.is_dropped || attribute.is_generated || old.is_some_and(|old| old.is_generated)
    }

    fn fits(&self, attribute: &Attribute, logged: &LoggedColumn<'_>) -> bool {
        if self.is_final(attribute) {
            return !attribute.is_dropped && attribute.name == logged.name;
        }
        let has_type = |known: &Attribute| {
            known.length.zip(logged.length).is_none_or(|(a, b)| a == b)
                && known
                    .category
                    .zip(logged.category)
                    .is_none_or(|(a, b)| a == b)
        };
        match self.before.column(attribute.number) {
            Some(old) => !attribute.is_dropped || has_type(old),
            None => has_type(attribute),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a version from column names. `-` is a dropped column, and `*` marks an altered one.
    fn version(names: &str) -> TableVersion {
        let attributes = (1..).zip(names.split(' ')).map(|(number, name)| Attribute {
            number,
            name: name.replace('*', ""),
            xmin: if name.ends_with('*') { 9 } else { 5 },
            is_dropped: name.starts_with('-'),
            ..Attribute::default()
        });
        TableVersion {
            attributes: attributes.collect(),
            ..TableVersion::default()
        }
    }

    #[test]
    fn columns_get_every_number_that_they_may_have() {
        for (before, after, assigned, logged, expected) in [
            ("id a", "id a b*", 0, "id a", "Some([[1], [2]])"),
            ("id a b", "id b* a*", 0, "id x a", "Some([[1], [2], [3]])"),
            ("id a b", "id -* b a*", 0, "id b a", "Some([[1], [3], [4]])"),
            ("id a", "id -* a*", 0, "id a", "Some([[1], [2, 3]])"),
            ("id a", "id -* a*", 3, "id a", "Some([[1], [3]])"),
            ("id -", "id - -*", 0, "id x", "Some([[1], [3]])"),
            ("id a", "id a", 0, "id b", "None"),
            ("id a", "id a*", 0, "id", "None"),
        ] {
            let (before, after) = (&version(before), &version(after));
            let committed = &BTreeSet::new();
            let bounds = LayoutBounds {
                before,
                after,
                assigned,
                committed,
            };
            let columns = logged.split(' ').map(|name| LoggedColumn {
                name,
                length: None,
                category: None,
            });
            let numbers = bounds.align(&Vec::from_iter(columns));
            assert_eq!(format!("{numbers:?}"), expected, "{logged} in {after:?}");
        }
    }
}
