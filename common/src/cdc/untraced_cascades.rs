//! Finds the tables that unlogged foreign key cascades can change without the job noticing.
//!
//! The job derives a cascade from the parent's change and from the target's rows. It cannot if the
//! parent is not replicated, or if the cascade passes through a row that a filter excludes. The
//! logged changes of the affected tables are still applied, and they are synced when writes stop.

use std::collections::BTreeSet;

use super::foreign_key_cascade::Cascades;
use crate::base::id::TableNo;
use crate::plan::Plan;

impl Plan {
    /// Returns the tables that a cascade can reach along a path that the job cannot follow.
    pub fn untraced_tables(&self) -> BTreeSet<TableNo> {
        let mut reached = BTreeSet::new();
        let Some(named) = &self.strategy.external_cascades else {
            return reached;
        };
        let cascades = Cascades::of(&self.tables);
        for (no, table) in (0u32..).map(TableNo).zip(&self.tables) {
            if named.contains(&table.source.full_name()) {
                cascades.reach(no, &mut reached);
            }
        }
        let children = BTreeSet::from_iter(cascades.keys().iter().map(|key| key.child));
        for key in cascades.keys() {
            let is_filtered = children.contains(&key.parent) && self.table(key.parent).has_filter();
            if is_filtered || self.is_deferred(key.parent) {
                cascades.reach(key.child, &mut reached);
            }
        }
        reached
    }
}
