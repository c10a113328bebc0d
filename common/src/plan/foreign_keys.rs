//! Foreign keys to tables outside a job, and the keys that must not exist while CDC applies changes.

use std::collections::{BTreeMap, BTreeSet};

use super::{Plan, TablePlan};
use crate::base::id::TableNo;
use crate::schema::{CutoverKeys, ForeignKey, TableRef, TableSchema};
use crate::spec::job::FollowMode;

/// A set of tables that foreign keys can reference: the exact names by schema and lowercase name.
#[derive(Clone, Debug, Default)]
pub struct ParentSet(BTreeMap<(Option<String>, String), Vec<String>>);

impl ParentSet {
    pub fn of<'a>(tables: impl IntoIterator<Item = &'a TableSchema>) -> ParentSet {
        let mut set = ParentSet::default();
        set.extend(tables.into_iter().map(TableSchema::place));
        set
    }

    pub fn extend(&mut self, tables: impl IntoIterator<Item = TableRef>) {
        for table in tables {
            let folded = (table.schema, table.name.to_lowercase());
            self.0.entry(folded).or_default().push(table.name);
        }
    }

    /// A key with a native definition has its parent's exact name from the catalog. For other keys,
    /// case is ignored, because their servers may ignore it.
    pub fn has_parent_of(&self, key: &ForeignKey) -> bool {
        let name = key.references_table.to_lowercase();
        let names = self.0.get(&(key.references_schema.clone(), name));
        names.is_some_and(|names| key.native.is_none() || names.contains(&key.references_table))
    }
}

impl ForeignKey {
    /// Returns the referenced table.
    pub fn parent(&self) -> TableRef {
        TableRef {
            schema: self.references_schema.clone(),
            name: self.references_table.clone(),
        }
    }

    /// Returns false if the definition allows for rows without a parent.
    pub fn is_validated(&self) -> bool {
        let native = self.native.as_deref().unwrap_or_default();
        !native.ends_with(" NOT VALID") && !native.ends_with(" NOT ENFORCED")
    }
}

impl Plan {
    /// Returns whether the target's foreign keys and triggers would act on replicated changes.
    pub fn fires_triggers(&self) -> bool {
        self.follow != FollowMode::Off && self.strategy.cutover_keys == Some(CutoverKeys::All)
    }

    /// Returns the tables that [`CutoverKeys`] describes.
    pub fn tables_with_cutover_keys(&self) -> BTreeSet<TableNo> {
        if self.follow == FollowMode::Off || self.strategy.cutover_keys.is_none() {
            return BTreeSet::new();
        }
        let own = ParentSet::of(self.tables.iter().map(|table| &table.target));
        let waits = |(no, table): (TableNo, &TablePlan)| {
            let mut keys = table.target.foreign_keys.iter();
            keys.any(|key| self.fires_triggers() || !own.has_parent_of(key))
                .then_some(no)
        };
        let tables = (0u32..).map(TableNo).zip(&self.tables);
        tables.filter_map(waits).collect()
    }

    /// Returns the source tables `present`, and those outside the job that planned keys reference.
    pub fn key_parents<'a>(&self, present: impl IntoIterator<Item = &'a TableSchema>) -> ParentSet {
        let own = ParentSet::of(self.tables.iter().map(|table| &table.source));
        let keys = self
            .tables
            .iter()
            .flat_map(|table| &table.source.foreign_keys);
        let mut parents = ParentSet::of(present);
        parents.extend(
            keys.filter(|key| !own.has_parent_of(key))
                .map(ForeignKey::parent),
        );
        parents
    }

    /// Removes from current source `tables` the keys that this job omits, given its `others`. An
    /// archive keeps all keys.
    pub fn remove_omitted_keys(&self, tables: &mut [TableSchema], others: &[TablePlan]) {
        if self.target.archive.is_some() {
            return;
        }
        let parents = self.key_parents(
            tables
                .iter()
                .chain(others.iter().map(|table| &table.source)),
        );
        for table in tables {
            table.foreign_keys.retain(|key| parents.has_parent_of(key));
        }
    }
}
