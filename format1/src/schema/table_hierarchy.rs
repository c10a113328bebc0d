//! Table hierarchies formed by declarative partitioning and by inheritance. Tables are identified
//! by their index in the input list.

use std::collections::{BTreeMap, BTreeSet};

use super::{Engine, TableSchema};

/// Maps the full name of each table partition in `tables` to that of its partitioned table, if that
/// is also in `tables`.
pub fn partition_parent_names<'a>(
    engine: Engine,
    tables: impl IntoIterator<Item = &'a TableSchema>,
) -> BTreeMap<String, String> {
    let tables: Vec<&TableSchema> = tables.into_iter().collect();
    let parents = engine.dialect().parents(&tables);
    let named = |(part, parent): (&&TableSchema, Option<usize>)| {
        Some((part.full_name(), tables[parent?].full_name()))
    };
    tables.iter().zip(parents).filter_map(named).collect()
}

/// The partition and inheritance relationships among a list of tables.
pub struct TableHierarchy {
    partition_parents: Vec<Option<usize>>,
    inheritance_parents: Vec<Vec<usize>>,
}

impl TableHierarchy {
    /// Builds the hierarchy from the tables' native definitions in `engine`.
    pub fn new<'a>(
        engine: Engine,
        tables: impl IntoIterator<Item = &'a TableSchema>,
    ) -> TableHierarchy {
        let tables: Vec<&TableSchema> = tables.into_iter().collect();
        let parents = engine.dialect().parents(&tables);
        let inheritance: Vec<_> = { tables.iter() }
            .map(|table| engine.dialect().kin(table))
            .collect();
        let indexes: BTreeMap<&str, usize> = { inheritance.iter().enumerate() }
            .filter_map(|(at, inheritance)| Some((inheritance.as_ref()?.name, at)))
            .collect();
        let inherited = inheritance.iter().map(|inheritance| {
            let names = inheritance
                .iter()
                .flat_map(|inheritance| &inheritance.parents);
            names
                .filter_map(|name| indexes.get(name).copied())
                .collect()
        });
        TableHierarchy {
            partition_parents: parents,
            inheritance_parents: inherited.collect(),
        }
    }

    /// Returns a table's direct parents: its partitioned table, or the tables that it inherits
    /// from.
    pub fn above(&self, table: usize) -> impl Iterator<Item = usize> {
        let inherited = self
            .inheritance_parents
            .get(table)
            .into_iter()
            .flatten()
            .copied();
        self.parent(table).into_iter().chain(inherited)
    }

    /// Returns all tables from which `table` inherits, directly or indirectly.
    pub fn ancestors(&self, table: usize) -> BTreeSet<usize> {
        let (mut found, mut next) = (BTreeSet::new(), vec![table]);
        while let Some(child) = next.pop() {
            let parents = self.inheritance_parents.get(child).into_iter().flatten();
            next.extend(parents.filter(|parent| found.insert(**parent)));
        }
        found
    }

    /// Returns the partitioned table that `table` belongs to, if it is in this hierarchy.
    pub fn parent(&self, table: usize) -> Option<usize> {
        self.partition_parents.get(table).copied().flatten()
    }

    /// Returns `table`, followed by its partitioned ancestors up to the root.
    pub fn line(&self, table: usize) -> impl Iterator<Item = usize> {
        let line = std::iter::successors(Some(table), |table| self.parent(*table));
        // Definitions read from an archive are untrusted and may form a cycle.
        line.take(self.partition_parents.len())
    }
}
