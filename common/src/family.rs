//! Tables whose rows are read in others too: which is a partition of which, and which inherits from which. Tables are
//! told by their places.

use std::collections::{BTreeMap, BTreeSet};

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

/// Each partition and heir among `tables` with those of them that are right above it; by their full names.
pub fn above<'a>(
    engine: Engine,
    tables: impl IntoIterator<Item = &'a TableSchema>,
) -> BTreeMap<String, BTreeSet<String>> {
    let tables: Vec<&TableSchema> = tables.into_iter().collect();
    let family = Family::new(engine, tables.iter().copied());
    let named = |(at, table): (usize, &&TableSchema)| {
        let above: BTreeSet<String> = family.above(at).map(|at| tables[at].full_name()).collect();
        (!above.is_empty()).then(|| (table.full_name(), above))
    };
    tables.iter().enumerate().filter_map(named).collect()
}

/// See the module.
#[derive(Debug)]
pub struct Family {
    parents: Vec<Option<usize>>,
    inherited: Vec<Vec<usize>>,
}

impl Family {
    /// Of tables as `engine`'s catalogue has them.
    pub fn new<'a>(engine: Engine, tables: impl IntoIterator<Item = &'a TableSchema>) -> Family {
        let tables: Vec<&TableSchema> = tables.into_iter().collect();
        let parents = engine.dialect().parents(&tables);
        let kin: Vec<_> = { tables.iter() }
            .map(|table| engine.dialect().kin(table))
            .collect();
        let places: BTreeMap<&str, usize> = { kin.iter().enumerate() }
            .filter_map(|(at, kin)| Some((kin.as_ref()?.name, at)))
            .collect();
        let inherited = kin.iter().map(|kin| {
            let names = kin.iter().flat_map(|kin| &kin.parents);
            names.filter_map(|name| places.get(name).copied()).collect()
        });
        Family {
            parents,
            inherited: inherited.collect(),
        }
    }

    /// The table that it is a partition of, or those that it inherits from.
    pub fn above(&self, table: usize) -> impl Iterator<Item = usize> {
        let inherited = self.inherited.get(table).into_iter().flatten().copied();
        self.parent(table).into_iter().chain(inherited)
    }

    /// All that it inherits from, through others too.
    pub fn ancestors(&self, table: usize) -> BTreeSet<usize> {
        let (mut found, mut next) = (BTreeSet::new(), vec![table]);
        while let Some(heir) = next.pop() {
            let parents = self.inherited.get(heir).into_iter().flatten();
            next.extend(parents.filter(|parent| found.insert(**parent)));
        }
        found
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
