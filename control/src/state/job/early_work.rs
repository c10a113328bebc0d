//! The work on a fully copied table while other tables are still being copied: its primary key, its
//! indexes, its statistics and its read-back, in that order.
//!
//! Everything after the primary key is optional. The Indexing and Verifying phases do whatever is
//! missing, so an early task that fails or finds a difference never fails the job.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::record::{SharedMap, record_fields};
use crate::state::{Job, Phase, State, TaskStage};
use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::TableNo;
use common::base::limits::BATCH_TABLES_MIN;
use common::plan::Plan;
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::task::{TaskKind, WriteDetectionResult};
use common::schema::table_hierarchy::TableHierarchy;
use common::schema::{Index, WriteCounters};
use common::spec::job::FollowMode;
use common::verify::changed_rows;

/// Kinds of objects that are created after the load and then change rows or lock a table
/// exclusively.
const INTRUSIVE_OBJECT_KINDS: [&str; 4] = ["trigger", "event", "policy", "rule"];

/// The progress of a job's early work.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct EarlyWork {
    /// Number of unfinished [`TaskKind::EarlyIndexes`] tasks, by table.
    index_builds: BTreeMap<TableNo, u32>,
    analyzed: BTreeSet<TableNo>,
    /// The tables whose read-back has started, and whether it has matched the copy.
    read_backs: BTreeMap<TableNo, bool>,
    /// The target's horizon from before each table's read-back; see [`changed_rows`].
    #[serde(skip_serializing_if = "SharedMap::is_empty")]
    horizons: SharedMap<TableNo, WriteCounters>,
    /// Whether the job was resumed after its replay had started, which may have altered any table.
    replay_started: bool,
    /// Whether the Indexing phase has added its [`TaskKind::Analyze`] tasks.
    statistics_added: bool,
}

record_fields!(EarlyWork {
    whole: analyzed, replay_started, statistics_added;
    nested: index_builds, read_backs, horizons;
});

impl EarlyWork {
    pub(crate) fn is_unused(&self) -> bool {
        *self == EarlyWork::default()
    }

    /// Discards the read-backs, because the target may be modified while a job is interrupted.
    pub(crate) fn forget_read_backs(&mut self) {
        self.read_backs.clear();
        self.horizons = SharedMap::default();
    }

    /// Discards the results for a table whose rows are copied again.
    pub(crate) fn forget_table(&mut self, table: TableNo) {
        self.analyzed.remove(&table);
        self.read_backs.remove(&table);
        self.horizons.remove(&table);
    }

    fn has_read_back(&self, table: TableNo) -> bool {
        self.read_backs.get(&table) == Some(&true)
    }
}

impl State {
    /// Handles a task that will not be retried and need not fail the job: a batch is replaced by
    /// its members, and optional work is skipped. Returns whether the failure was handled.
    pub(crate) fn replace_failed_task(
        &mut self,
        lease: Lease,
        class: ErrorClass,
        failure: &Failure,
    ) -> bool {
        let (Some(job), WorkUnit::Task(no)) = (self.jobs.get_mut(&lease.job), lease.unit) else {
            return false;
        };
        if class == ErrorClass::Fenced || failure.code == Code::Unreachable {
            return false;
        }
        match job.units[no].kind.clone() {
            TaskKind::Batch(members) => {
                let retries = members.into_iter().map(TaskKind::into_retry);
                retries.for_each(|kind| job.units.add_task(kind))
            }
            kind if job.is_optional(&kind)
                || job.defer_rejected_part(&kind, failure)
                || job.await_correction(&kind, failure, self.now) => {}
            _ => return false,
        }
        job.units.set_task_stage(no, TaskStage::Dropped);
        if job.syncs.is_running() {
            // A cutover drives the rounds of its final sync.
            self.advance_cutover(lease.job);
        }
        self.advance(lease.job);
        true
    }
}

impl Job {
    /// Returns whether the job is correct without the task.
    pub(super) fn is_optional(&self, kind: &TaskKind) -> bool {
        match kind.first_member() {
            TaskKind::EarlyIndexes { .. }
            | TaskKind::Analyze { .. }
            | TaskKind::ProbeWrites { .. } => true,
            TaskKind::Verify { at_source, .. } => !at_source && self.phase() == Phase::Copying,
            _ => false,
        }
    }

    /// Returns whether a task of the Copying phase works on fully copied tables.
    pub(crate) fn is_early_work(&self, kind: &TaskKind) -> bool {
        matches!(kind.first_member(), TaskKind::Key { .. }) || self.is_optional(kind)
    }

    /// Starts the work on the tables that are already copied when the Copying phase begins.
    pub(super) fn restart_early_work(&mut self) {
        self.copy.early.replay_started = self
            .units
            .task_list()
            .iter()
            .any(|task| task.kind.moves_target());
        self.on_partitions_committed((0..self.totals.len() as u32).map(TableNo));
    }

    /// Starts the work on those of `tables` that are now fully copied, and after the last
    /// partition on the tables that waited for it.
    pub(crate) fn on_partitions_committed(&mut self, tables: impl IntoIterator<Item = TableNo>) {
        let mut due = Vec::from_iter(tables);
        due.retain(|table| !self.waits_for_end_of_copy(*table));
        if self.units.committed() as usize == self.units.partitions().len() {
            let all = (0..self.totals.len() as u32).map(TableNo);
            due.extend(all.filter(|table| self.waits_for_end_of_copy(*table)));
        }
        self.batched(|job| due.into_iter().for_each(|table| job.add_early_work(table)));
    }

    /// Small tables wait so that they can be batched. On a single-writer target, DDL would block
    /// the copy.
    fn waits_for_end_of_copy(&self, table: TableNo) -> bool {
        let is_batched = self.totals.len() >= BATCH_TABLES_MIN && self.is_small_table(table);
        is_batched || self.has_single_writer()
    }

    fn has_single_writer(&self) -> bool {
        self.plan.iter().any(|plan| plan.target.writers_max == 1)
    }

    fn add_early_work(&mut self, table: TableNo) {
        let totals = &self.totals[table.0 as usize];
        let is_copied = totals.partitions > 0 && totals.committed == totals.partitions;
        if !is_copied || self.tables.is_skipped(table) {
            return;
        }
        if self.builds_key_after_rows(table) {
            self.units.add_task(TaskKind::Key { table });
        } else {
            self.add_early_indexes(table);
        }
    }

    /// Adds the tasks that follow a table's primary key.
    pub(super) fn add_early_indexes(&mut self, table: TableNo) {
        let Some(plan) = self.plan.clone() else {
            return;
        };
        let (target, dialect) = (&plan.table(table).target, plan.target.engine.dialect());
        let is_allowed = self.spec.makes_tables()
            && plan.target.archive.is_none()
            && !self.copy.early.replay_started
            && !dialect.is_partitioned(target);
        // Without any index, the replay would scan the table for each change.
        let helps_replay = self.is_followed() && target.primary_key.is_empty();
        if !is_allowed || !(helps_replay || self.gains_from_overlap(table)) {
            return;
        }
        let early = { target.indexes.iter() }.filter(|index| can_build_early(&plan, index));
        let names: Vec<String> = early.map(|index| index.name.clone()).collect();
        let is_concurrent = dialect.builds_indexes_concurrently() && !self.is_small_table(table);
        let builds = names.chunks(if is_concurrent { 1 } else { usize::MAX });
        self.copy
            .early
            .index_builds
            .insert(table, builds.len() as u32);
        for indexes in builds.map(<[String]>::to_vec) {
            self.units
                .add_task(TaskKind::EarlyIndexes { table, indexes });
        }
        if names.is_empty() {
            self.record_early_indexes(table);
        }
        if is_concurrent && (self.is_finished_early(table) || self.compares_changed_rows(table)) {
            self.request_read_back(&plan, table);
        }
    }

    fn gains_from_overlap(&self, table: TableNo) -> bool {
        !self.is_small_table(table) && !self.has_single_writer()
    }

    /// Returns whether the early work leaves no index to build or attach.
    fn is_finished_early(&self, table: TableNo) -> bool {
        self.plan.as_ref().is_some_and(|plan| {
            let target = &plan.table(table).target;
            self.gains_from_overlap(table) && target.member.is_none() && { target.indexes.iter() }
                .all(|index| can_build_early(plan, index))
        })
    }

    /// Records a finished index build. `ANALYZE` follows the last, because it conflicts with their
    /// locks and also gathers statistics for indexes.
    pub(super) fn record_early_indexes(&mut self, table: TableNo) {
        match self.copy.early.index_builds.remove(&table) {
            Some(open @ 2..) => _ = self.copy.early.index_builds.insert(table, open - 1),
            _ if self.is_finished_early(table) => self.units.add_task(TaskKind::Analyze { table }),
            _ => {}
        }
    }

    pub(super) fn record_statistics(&mut self, table: TableNo) {
        let Some(plan) = self.plan.clone().filter(|_| self.phase() == Phase::Copying) else {
            return;
        };
        self.copy.early.analyzed.insert(table);
        if !plan.target.engine.dialect().builds_indexes_concurrently() {
            self.request_read_back(&plan, table);
        }
    }

    /// Reads a table back if the result can still count when the job ends. With CDC, that requires
    /// a source without writes, or a comparison of the changed rows.
    fn request_read_back(&mut self, plan: &Plan, table: TableNo) {
        let is_useful =
            self.allows_final_read_back(plan, table) || self.compares_changed_rows(table);
        if !self.is_verifiable() || !is_useful {
            return;
        }
        if !self.is_followed() {
            self.add_early_read_back(table);
        } else if let Some(mark) = self.copy.write_counters.clone() {
            self.units.add_task(TaskKind::ProbeWrites { table, mark });
        }
    }

    fn allows_final_read_back(&self, plan: &Plan, table: TableNo) -> bool {
        let (target, dialect) = (&plan.table(table).target, plan.target.engine.dialect());
        let mut kinds = plan.objects.iter().map(|object| object.kind.as_str());
        !self.shares_table(table)
            && plan.follow != FollowMode::Live
            && !target.keeps_storage_engine()
            && dialect.allows_early_read_back(target)
            && !kinds.any(|kind| INTRUSIVE_OBJECT_KINDS.contains(&kind))
    }

    fn compares_changed_rows(&self, table: TableNo) -> bool {
        self.plan
            .iter()
            .any(|plan| changed_rows::is_eligible(plan, &self.spec, plan.table(table)))
    }

    /// Returns whether later work on the table makes an early read-back count only together with a
    /// comparison of the changed rows.
    fn needs_horizon(&self, table: TableNo) -> bool {
        let is_final = self.is_finished_early(table)
            && self
                .plan
                .iter()
                .any(|plan| self.allows_final_read_back(plan, table));
        !is_final
            && (self.compares_changed_rows(table) || self.copy.early.horizons.contains_key(&table))
    }

    /// Returns whether an early read-back replaces that of the Verifying phase.
    pub(super) fn has_final_read_back(&self, table: TableNo) -> bool {
        self.copy.early.has_read_back(table) && !self.needs_horizon(table)
    }

    /// Applies the result of [`TaskKind::ProbeWrites`].
    pub(super) fn record_probe(
        &mut self,
        table: TableNo,
        found: WriteDetectionResult,
        horizon: Option<WriteCounters>,
    ) {
        let is_useful = match found {
            WriteDetectionResult::Unmoved => !self.needs_horizon(table),
            WriteDetectionResult::Unknown => horizon.is_some(),
        };
        if is_useful {
            if let Some(horizon) = horizon {
                self.copy.early.horizons.insert(table, horizon);
            }
            self.add_early_read_back(table);
        }
    }

    /// Returns the source's and the target's horizon, if the final verification can use them.
    pub(crate) fn table_horizons(&self, table: TableNo) -> Option<(WriteCounters, WriteCounters)> {
        let is_valid = self.phase() == Phase::Verifying
            && self.copy.early.has_read_back(table)
            && self
                .cdc
                .checkpoint
                .iter()
                .any(|followed| !followed.altered.contains_key(&table));
        let target = self.copy.early.horizons.get(&table).filter(|_| is_valid)?;
        Some((self.copy.write_counters.clone()?, target.clone()))
    }

    pub(crate) fn row_horizons(&self) -> BTreeMap<TableNo, (WriteCounters, WriteCounters)> {
        let tables = self.copy.early.horizons.keys();
        tables
            .filter_map(|table| Some((*table, self.table_horizons(*table)?)))
            .collect()
    }

    fn add_early_read_back(&mut self, table: TableNo) {
        self.copy.early.read_backs.insert(table, false);
        self.add_table_verification(table, false);
    }

    /// Keeps a completed read-back for the Verifying phase, which decides whether it counts.
    pub(super) fn record_early_read_back(&mut self, table: TableNo) {
        let is_equal = std::mem::take(&mut self.totals[table.0 as usize].verified);
        if let Some(matched) = self.copy.early.read_backs.get_mut(&table) {
            *matched = is_equal;
        }
    }

    /// Adds `ANALYZE` for the loaded tables that lack statistics. Returns false if that is already
    /// done.
    pub(super) fn add_statistics(&mut self) -> bool {
        let Some(plan) = self.plan.clone() else {
            return false;
        };
        if self.copy.early.statistics_added || plan.target.archive.is_some() || self.spec.has_rows()
        {
            return false;
        }
        self.copy.early.statistics_added = true;
        let targets = plan.tables.iter().map(|table| &table.target);
        let hierarchy = TableHierarchy::new(plan.target.engine, targets);
        let all = 0..plan.tables.len();
        let parents: BTreeSet<usize> = all.clone().flat_map(|at| hierarchy.above(at)).collect();
        let analyzed = std::mem::take(&mut self.copy.early.analyzed);
        let mut small = Vec::new();
        for at in all {
            let table = TableNo(at as u32);
            // A parent's statistics cover its children, and analyzing a partitioned table also
            // analyzes its partitions, unless they are unattached staging tables.
            let is_parent = parents.contains(&at);
            let is_covered = hierarchy.parent(at).is_some() && !self.spec.is_reload();
            let is_done = analyzed.contains(&table) && !is_parent;
            if is_covered || is_done || self.tables.is_skipped(table) {
                continue;
            }
            if self.is_small_table(table) && !is_parent {
                small.push(TaskKind::Analyze { table });
            } else {
                self.units.add_task(TaskKind::Analyze { table });
            }
        }
        self.add_batches(&small);
        true
    }
}

/// Returns whether an index can be built before the Copying phase ends. Rows may violate a unique
/// index until the replay has run or outdated partitions have been replaced.
fn can_build_early(plan: &Plan, index: &Index) -> bool {
    let rows_are_final = plan.follow == FollowMode::Off && !plan.snapshot;
    (rows_are_final || !index.unique) && !plan.target.engine.dialect().is_constraint_index(index)
}
