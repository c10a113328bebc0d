//! What a job can do with each of its tables.
//!
//! Each capability follows from a table's planned definition. A connector, which receives only
//! that definition, therefore agrees with the plan, also after the table was reloaded.

use super::mapping::flavors_differ;
use super::{Plan, TablePlan};
use crate::base::error_code::{Code, Failure};
use crate::base::id::TableNo;
use crate::schema::log_gap::LogGap;
use crate::schema::restricted_objects::has_large_objects;
use crate::schema::{CellForm, Engine, TableSchema};
use crate::spec::job::{FollowMode, JobSpec};
use crate::spec::transform_rules::ColumnRule;

/// Returns why the change log of a `source` engine does not cover the rows of `table`.
pub fn log_gap(source: Engine, table: &TableSchema, form: CellForm) -> Option<LogGap> {
    let dialect = source.dialect();
    let gap = dialect.log_gap(table)?;
    // In native form, the table partitions have all rows and are planned separately.
    let has_rows = form != CellForm::Native || !dialect.is_partitioned(table);
    has_rows.then_some(gap)
}

impl TablePlan {
    /// Returns whether the schema of the other tables can be mirrored beside this table. With a
    /// filter, the source keeps serving the other rows, and their application needs its schema.
    pub(crate) fn allows_mirroring(&self) -> bool {
        let Some(rule) = &self.rule else {
            // A foreign key to a renamed table can cost a table its native definition.
            let is_rebuilt = self.shaped.iter().any(|it| it.native_ddl.is_none());
            return self.form == CellForm::Canonical || !is_rebuilt;
        };
        let keeps_values = |it: &ColumnRule| !it.drop && !it.changes_values();
        rule.filter.is_none() && rule.computed.is_empty() && rule.columns.iter().all(keeps_values)
    }

    /// Returns whether reverse replication mirrors the schema, but never reloads this table.
    /// A definition that is rebuilt through a rule would lack parts of the original one.
    pub fn is_exempt_from_mirroring(&self, spec: &JobSpec) -> bool {
        spec.mirrors_schema() && self.resists_mirroring(spec)
    }

    fn resists_mirroring(&self, spec: &JobSpec) -> bool {
        // A reload would also destroy the history of a system-versioned table.
        let gap = || spec.source.engine().and_then(|engine| self.log_gap(engine));
        self.rule.is_some() || gap() == Some(LogGap::SystemVersioned)
    }

    /// Returns why the change log of a `source` engine does not cover the table's rows.
    pub fn log_gap(&self, source: Engine) -> Option<LogGap> {
        log_gap(source, &self.source, self.form)
    }
}

impl Plan {
    /// Returns whether the job has tasks that copy large objects.
    pub fn copies_large_objects(&self, spec: &JobSpec) -> bool {
        spec.large_objects
            || has_large_objects(&self.objects)
            || self.former.as_deref().is_some_and(has_large_objects)
    }

    /// Returns whether the job can sync the table in place and then continue to replicate it.
    pub(crate) fn can_sync(&self, spec: &JobSpec, table: &TablePlan) -> bool {
        // An older worker would overwrite all original values of a column that it cannot compare.
        (spec.reverse.is_none() || self.strategy.syncs_tables || !table.has_incomparable_column())
            && self.follow != FollowMode::Off
            && !spec.source.is_archive()
            && !spec.target.is_archive()
            && !self.is_shared(table)
    }

    /// Returns whether the job syncs the table by itself once it is marked as stale. A reload does
    /// not, because its last changes are applied during the table swap.
    pub fn syncs_when_stale(&self, spec: &JobSpec, table: &TablePlan) -> bool {
        self.strategy.syncs_tables
            && spec.reload.is_none()
            && self.can_sync(spec, table)
            && !self.scope(spec, table).target.is_unknown()
    }

    /// Returns whether reverse replication outlasts this failure to write a row of the table, because
    /// the sides accept different rows. The table is stale until the row is corrected.
    pub fn awaits_correction(&self, spec: &JobSpec, table: &TablePlan, failure: &Failure) -> bool {
        let is_rejection = matches!(failure.code, Code::TargetRejected | Code::ReplayMismatch);
        let is_converted =
            table.form == CellForm::Canonical || flavors_differ(&self.source, &self.target);
        // Two shards accept rows with the same key.
        let may_reject = is_converted || self.merges_shard(spec);
        spec.reverse.is_some() && (failure.names_a_value() || (is_rejection && may_reject))
    }

    /// Returns whether the job uses CDC but cannot replicate the table's changes. Such a table is
    /// synced when writes stop.
    pub fn is_deferred(&self, table: TableNo) -> bool {
        self.follow != FollowMode::Off && self.log_gap(self.table(table)).is_some()
    }

    /// Returns the tables for which [`Plan::is_deferred`] holds.
    pub fn deferred_tables(&self) -> impl Iterator<Item = TableNo> + '_ {
        let tables = (0..self.tables.len() as u32).map(TableNo);
        tables.filter(|table| self.is_deferred(*table))
    }
}
