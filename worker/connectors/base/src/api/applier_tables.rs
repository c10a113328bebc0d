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
}
