//! What a job can do with each of its tables.
//!
//! Each capability follows from a table's planned definition. A connector, which receives only
//! that definition, therefore agrees with the plan, also after the table was reloaded.

use serde::Serialize;

use super::mapping::flavors_differ;
use super::partitioner::TableSplit;
use super::{Plan, TablePlan};
use crate::base::error_code::{Code, Failure};
use crate::base::id::TableNo;
use crate::cdc::foreign_key_cascade::Cascades;
use crate::cutover::reverse_replication_plan::{can_mirror_schema, check_reversibility};
use crate::cutover::translated_schema::can_translate_schema;
use crate::schema::log_gap::LogGap;
use crate::schema::restricted_objects::has_large_objects;
use crate::schema::{CanonicalType, CellForm, Engine, TableSchema};
use crate::spec::job::{FollowMode, JobSpec};
use crate::spec::transform_rules::ColumnRule;

/// The lowest configured limit of connections that leaves room for a bypass.
const BYPASS_CONNECTIONS_MIN: u32 = 8;

/// What a CDC job can do with one table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct TableCapabilities {
    /// Whether CDC replicates all changes. Otherwise the table is synced when writes stop.
    pub stream: bool,
    /// Whether the table's changes are spooled during the copy.
    pub spool: bool,
    /// Whether the job syncs the table by itself once it is stale.
    pub sync: bool,
    /// Whether a reloaded copy can replace the target table.
    pub reload: bool,
    /// Whether the table's schema changes are replicated after a cutover.
    pub reverse_ddl: bool,
}

/// Returns why the change log of a `source` engine does not cover the rows of `table`.
pub fn log_gap(source: Engine, table: &TableSchema, form: CellForm) -> Option<LogGap> {
    let dialect = source.dialect();
    let gap = dialect.log_gap(table)?;
    // In native form, the table partitions have all rows and are planned separately.
    let has_rows = form != CellForm::Native || !dialect.is_partitioned(table);
    has_rows.then_some(gap)
}

impl TablePlan {
    /// Returns whether a rule keeps rows or values from the target. The spool is on the target, so it
    /// stores the changes of such a table after the rule was applied.
    pub fn hides_data(&self) -> bool {
        self.has_filter() || self.hides_values()
    }

    /// Returns whether a rule masks, drops or nullifies values. Such a table has a fixed column list.
    pub fn hides_values(&self) -> bool {
        let mut columns = self.rule.iter().flat_map(|rule| &rule.columns);
        columns.any(ColumnRule::hides_values)
    }

    /// Returns whether a rule changes key values, so that a target key may not find its source row.
    pub fn changes_key_values(&self) -> bool {
        let key = self.change_key();
        let mut columns = self.rule.iter().flat_map(|rule| &rule.columns);
        columns
            .any(|column| column.changes_values() && key.iter().any(|name| name == column.name()))
    }

    /// Returns whether reverse replication can give two rows one key, by an accepted loss or under the
    /// collation of the inactive side.
    pub fn may_merge_keys(&self, spec: &JobSpec) -> bool {
        let key = self.change_key();
        let mut columns = key.iter().filter_map(|name| self.rows().column(name));
        spec.fed_side().is_source()
            && self.form == CellForm::Canonical
            && columns.any(|column| {
                !matches!(
                    column.canonical,
                    CanonicalType::Int { .. } | CanonicalType::Uuid
                )
            })
    }

    /// Returns whether the table's changes can be replayed without the data that its rule hides. A
    /// row outside the filter can have children inside it, and a hash class depends on source values.
    fn is_spoolable(&self, has_unlogged_cascades: bool) -> bool {
        let needs_classes =
            matches!(self.split, TableSplit::Hashed(_)) && self.change_key().is_empty();
        let needs_source_rows = needs_classes || (has_unlogged_cascades && self.has_filter());
        !(needs_source_rows && self.hides_data())
    }

    /// Returns whether the schema of the other tables can be mirrored beside this table. With a
    /// filter, the source keeps serving the other rows, and their application needs its schema.
    pub(crate) fn allows_mirroring(&self) -> bool {
        let Some(rule) = &self.rule else {
            // A foreign key to a renamed table can cost a table its native definition.
            let is_rebuilt = self.shaped.iter().any(|shaped| shaped.native_ddl.is_none());
            return self.form == CellForm::Canonical || !is_rebuilt;
        };
        let keeps_values = |rule: &ColumnRule| !rule.drop && !rule.changes_values();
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

    /// Returns whether a reloaded copy can replace the target table without discarding the rows that
    /// an append found, the user's partitions or an original definition.
    pub fn is_replaceable(&self, spec: &JobSpec) -> bool {
        !(spec.shares_tables()
            || spec.has_fixed_tables()
            || self.has_partitioned_target()
            || self.is_exempt_from_mirroring(spec))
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

    /// Returns the capabilities of each table of a CDC job.
    pub fn capabilities(&self, spec: &JobSpec) -> Vec<TableCapabilities> {
        let synced = self.final_sync_tables();
        let misses_cascades = self.strategy.untraced_children.is_some();
        let cascades = Cascades::of_children(&self.tables, |table| self.log_gap(table).is_none());
        let spools = spec.spool && self.supports_spool();
        let reverses = spec.cutover.reverse && check_reversibility(spec, self).is_none();
        let mirrors = reverses && can_mirror_schema(spec, self);
        let translates = reverses && can_translate_schema(spec, self);
        let decide = |(no, table): (TableNo, &TablePlan)| TableCapabilities {
            stream: !synced.contains(&no),
            spool: spools
                && (self.is_deferred(no)
                    || table.is_spoolable(misses_cascades && cascades.to(no).next().is_some())),
            sync: self.syncs_when_stale(spec, table),
            reload: self.may_rebuild(spec, no),
            // Reverse replication has a rule for each table in canonical form.
            reverse_ddl: translates
                || (mirrors && self.alters_through_rule(table))
                || (mirrors && table.form == CellForm::Native && !table.resists_mirroring(spec)),
        };
        (0u32..)
            .map(TableNo)
            .zip(&self.tables)
            .map(decide)
            .collect()
    }

    /// Returns whether the job may have a spool. A file target has only one writer.
    pub fn supports_spool(&self) -> bool {
        self.strategy.retains_log
            && !self.target.engine.facts().is_file
            && self.target.archive.is_none()
    }

    /// Returns whether the other tables can keep flowing while one is altered or synced. Their changes
    /// then go through the spool.
    pub fn supports_bypass(&self, spec: &JobSpec) -> bool {
        let parallel = spec.parallel;
        let limits = [
            parallel.max_source_connections,
            parallel.max_target_connections,
        ];
        spec.spool
            && self.supports_spool()
            && !spec.is_reload()
            && limits
                .into_iter()
                .flatten()
                .all(|limit| limit >= BYPASS_CONNECTIONS_MIN)
    }

    /// Returns whether the job can sync the table in place and then continue to replicate it.
    pub fn can_sync(&self, spec: &JobSpec, table: &TablePlan) -> bool {
        self.follow != FollowMode::Off
            && !spec.source.is_archive()
            && !spec.target.is_archive()
            && !self.is_shared(table)
    }

    /// Returns whether the job syncs the table by itself once it is marked as stale. A reload does
    /// not, because its last changes are applied during the table swap.
    pub fn syncs_when_stale(&self, spec: &JobSpec, table: &TablePlan) -> bool {
        !spec.is_reload()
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
        spec.is_reverse() && (failure.names_a_value() || (is_rejection && may_reject))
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
