//! Decides what a job may do to the definition of each target table.

use super::mapping::find_existing_table;
pub use super::mapping::patched_definition::patched_definition;
use super::objects::is_other_product;
use super::{Plan, TablePlan};
use crate::base::id::TableNo;
use crate::schema::ExistingObjects;
use crate::schema::log_gap::LogGap;
use crate::schema::table_index::TableIndex;
use crate::spec::job::{FollowMode, JobSpec};

/// How a target table may follow a schema change of its source table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefinitionPolicy {
    /// The job created the table, or mirrors its native definition. It alters the table, and reloads
    /// it if that is impossible.
    Rebuild,
    /// Reverse replication translates each change. Whatever the change does not concern keeps its
    /// definition, and the table is never reloaded.
    Alter,
    /// The user defined the table in the source's dialect. The job alters only columns that have the
    /// source's old definition.
    AlterMatching,
    /// Only the user changes the table.
    Keep,
}

impl Plan {
    /// Returns the policy of table `no`, whose current plan is `table`. It ignores the drift mode.
    pub fn definition_policy(
        &self,
        spec: &JobSpec,
        no: TableNo,
        table: &TablePlan,
    ) -> DefinitionPolicy {
        let is_own = spec.mirrors_schema() || self.has_created(spec, no);
        if spec.shares_tables() || spec.has_fixed_tables() {
            DefinitionPolicy::Keep
        } else if table.is_exempt_from_mirroring(spec) {
            if self.alters_through_rule(table) {
                DefinitionPolicy::Alter
            } else {
                DefinitionPolicy::Keep
            }
        } else if is_own && !table.has_partitioned_target() {
            DefinitionPolicy::Rebuild
        } else if spec.translates_schema() {
            DefinitionPolicy::Alter
        } else if is_other_product(&self.source, &self.target) {
            DefinitionPolicy::Keep
        } else {
            DefinitionPolicy::AlterMatching
        }
    }

    /// Returns whether reverse replication translates the changes of a table that it cannot mirror.
    pub(super) fn alters_through_rule(&self, table: &TablePlan) -> bool {
        !self.target.engine.facts().is_file
            && !self.target.folds_names
            && table.log_gap(self.source.engine) != Some(LogGap::SystemVersioned)
    }

    /// Returns whether a reloaded copy may replace the target of a planned table.
    pub fn may_rebuild(&self, spec: &JobSpec, no: TableNo) -> bool {
        let table = self.tables.get(no.0 as usize);
        table.is_none_or(|table| {
            self.definition_policy(spec, no, table) == DefinitionPolicy::Rebuild
        })
    }

    /// Returns whether the job or one of its reloads created the target table.
    pub fn has_created(&self, spec: &JobSpec, no: TableNo) -> bool {
        let recorded = self.strategy.created_tables.get(&no);
        recorded.copied().unwrap_or(spec.makes_tables())
    }

    /// Records that the job creates the tables that are not among the `existing` ones. Within one
    /// dialect, inspection does not list those.
    pub(super) fn record_missing_tables(
        &mut self,
        spec: &JobSpec,
        existing: Option<&ExistingObjects>,
    ) {
        let applies = self.follow != FollowMode::Off
            && spec.overwrites_target()
            && is_other_product(&self.source, &self.target);
        let Some(existing) = existing.filter(|_| applies) else {
            return;
        };
        let existing = TableIndex::new(&existing.tables);
        for no in (0..self.tables.len() as u32).map(TableNo) {
            if find_existing_table(&self.table(no).target, &existing, &self.target).is_none() {
                self.record_creation(spec, no, true);
            }
        }
    }

    pub fn record_creation(&mut self, spec: &JobSpec, no: TableNo, is_created: bool) {
        if is_created == spec.makes_tables() {
            self.strategy.created_tables.remove(&no);
        } else {
            self.strategy.created_tables.insert(no, is_created);
        }
    }
}
