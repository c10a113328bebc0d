//! Partitioned tables among others: which is a partition of which. Tables are told by their places.

use std::collections::BTreeMap;

use crate::schema::{Engine, TableSchema};

/// Each partition among `tables` with the table that it is a part of, if that is among them too; by their full names.
pub fn wholes<'a>(
    engine: Engine,
    tables: impl IntoIterator<Item = &'a TableSchema>,
) -> BTreeMap<String, String> {
    let tables: Vec<&TableSchema> = tables.into_iter().collect();
    let parents = engine.dialect().parents(&tables);
    let named = |(part, whole): (&&TableSchema, Option<usize>)| {
        Some((part.full_name(), tables[whole?].full_name()))
    };
    tables.iter().zip(parents).filter_map(named).collect()
}

/// See the module.
#[derive(Debug)]
pub struct Family {
    parents: Vec<Option<usize>>,
}

impl Family {
    /// Of tables as `engine`'s catalogue has them.
    pub fn new<'a>(engine: Engine, tables: impl IntoIterator<Item = &'a TableSchema>) -> Family {
        let tables: Vec<&TableSchema> = tables.into_iter().collect();
        let parents = engine.dialect().parents(&tables);
        Family { parents }
    }

    /// The table that it is a partition of; None = there is none, or not among these.
    pub fn parent(&self, table: usize) -> Option<usize> {
        self.parents.get(table).copied().flatten()
    }

    /// The table itself, then all that it is a part of.
    pub fn line(&self, table: usize) -> impl Iterator<Item = usize> {
        let line = std::iter::successors(Some(table), |table| self.parent(*table));
        // Definitions in an archive are whatever its files say: a circle must end.
        line.take(self.parents.len())
    }

    /// Its partitions, and theirs.
    pub fn partitions(&self, table: usize) -> Vec<usize> {
        let is_below = |other: &usize| self.line(*other).skip(1).any(|above| above == table);
        (0..self.parents.len()).filter(is_below).collect()
    }
}
