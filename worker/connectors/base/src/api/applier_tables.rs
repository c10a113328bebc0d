//! The table plans of a CDC applier, which it shares with the worker until it alters a table.

use std::ops::Deref;
use std::sync::Arc;

use common::plan::{Plan, TablePlan};

use super::table_alteration::SchemaAlteration;

/// Table plans in table number order.
pub enum ApplierTables {
    Shared(Arc<Plan>),
    Owned(Vec<TablePlan>),
}

impl Deref for ApplierTables {
    type Target = [TablePlan];

    fn deref(&self) -> &[TablePlan] {
        match self {
            ApplierTables::Shared(plan) => &plan.tables,
            ApplierTables::Owned(tables) => tables,
        }
    }
}

impl ApplierTables {
    pub fn into_vec(self) -> Vec<TablePlan> {
        match self {
            ApplierTables::Shared(plan) => plan.tables.iter().map(TablePlan::definitions).collect(),
            ApplierTables::Owned(tables) => tables,
        }
    }

    /// Replaces the plans of altered tables.
    pub fn adopt(&mut self, alteration: &SchemaAlteration) {
        let current = |plan: &TablePlan| alteration.new_plan(plan).unwrap_or(plan).definitions();
        *self = ApplierTables::Owned(self.iter().map(current).collect());
    }

    /// Replaces the first table that `is_same`, or else appends `table`.
    pub fn replace(&mut self, is_same: impl Fn(&TablePlan) -> bool, table: &TablePlan) {
        let mut tables = std::mem::replace(self, ApplierTables::Owned(Vec::new())).into_vec();
        match tables.iter().position(is_same) {
            Some(index) => tables[index].clone_from(table),
            None => tables.push(table.clone()),
        }
        *self = ApplierTables::Owned(tables);
    }
}
