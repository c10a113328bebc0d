//! The kinds of tasks and their results. A task is any work unit other than copying a partition,
//! and has its own lease.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::lease::Epoch;
use super::recovery_task::SyncStep;
use super::recovery_task::{FailoverTask, RecoveryResult, ResyncPart, ResyncTask};
use super::snapshot_task::{SnapshotResult, SnapshotTask};
use super::task_findings::TaskFindings;
use crate::assessment::scan_result::ViolatingRows;
use crate::base::id::{JobId, JobUid, PartitionNo, TableNo};
use crate::cdc::foreign_key_cascade::MissedCascades;
use crate::cdc::{Checkpoint, Position, StartPosition, UnreplicatedTables};
use crate::cutover::CutoverTask;
use crate::plan::preflight_result::Check;
use crate::plan::{PartitionSpec, Plan};
use crate::row::digest::Digest;
use crate::schema::inventory::Item;
use crate::schema::ported_object::{ObjectStatus, PortState};
use crate::schema::{Catalog, KeyRange, KeySample, RangeKey, WriteCounters};
use crate::verify::{
    DifferenceCounts, RangeResult, RepairResult, RowDifference, SchemaDifference, TableRange,
};

/// The work that a task performs. Every task is idempotent: another worker can rerun it after a
/// partial run, with the same result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskKind {
    /// Check source and target, read the source catalog and sample keys, without changing anything.
    /// `slots` is set to the cluster's slot count when the directive is built.
    Inspect { slots: u32 },
    /// Create the fence, the ledger and the target tables without secondary indexes. Primary keys
    /// are omitted if they are built after the load.
    Create,
    /// Establish the CDC start position before any row is read: have the source retain its change
    /// log, and wait for its open transactions to end.
    Secure,
    /// Apply source changes to the target, starting at its checkpoint or else at `from`. Tables in
    /// `apart` are skipped; a continuous task reports any further such tables.
    Follow {
        from: StartPosition,
        to: CdcStopPoint,
        #[serde(default, skip_serializing_if = "UnreplicatedTables::is_empty")]
        apart: UnreplicatedTables,
        /// Whether a continuous task writes a checkpoint as soon as it is idle.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        checkpoints_when_idle: bool,
    },
    /// Watch the source's change log, and spool it on the target, until a CDC task takes over.
    RetainLog(Box<RetainLogTask>),
    /// Prove that CDC can continue on the server that has replaced the source.
    FailOver(Box<FailoverTask>),
    /// Perform one step of a resync.
    Resync(Box<ResyncTask>),
    /// Bring a reload job and this job to the same position, then swap the reloaded tables with the
    /// old ones. Replication pauses meanwhile.
    Join(Box<TableSwapTask>),
    /// Perform a cutover action on one or both sides.
    Cutover(Box<CutoverTask>),
    /// Wait until the target has all changes from its write-blocked source.
    Drain(Box<DrainTask>),
    /// Remove the replication slot or triggers that `Secure` created on the source.
    Release,
    /// Read the job's fence, ledger and write blocks, after the job was restored from a cluster snapshot.
    Reconcile,
    /// Open or hold the source snapshot, or check the copy against it.
    Snapshot(Box<SnapshotTask>),
    /// Check whether the source's write counters differ from `mark`.
    Settle { mark: Option<WriteCounters> },
    /// Build the primary key of a fully loaded table that was created without it.
    Key { table: TableNo },
    /// Build one table's secondary and unique indexes, then set its auto-increment value.
    Index { table: TableNo },
    /// Build the named indexes of a fully copied table during the Copying phase.
    EarlyIndexes {
        table: TableNo,
        indexes: Vec<String>,
    },
    /// Gather planner statistics for one target table.
    Analyze { table: TableNo },
    /// Check whether the source's write counters still equal `mark`. If not, an early read-back is
    /// useful only with the target's horizon.
    ProbeWrites { table: TableNo, mark: WriteCounters },
    /// Run tasks of one kind, each for a small table, under one lease.
    Batch(Vec<TaskKind>),
    /// Create one table's foreign keys.
    ForeignKeys { table: TableNo },
    /// Drop a target table whose source table was dropped during CDC.
    Drop { table: TableNo },
    /// Create the objects that come after the data, such as views, triggers and sequence values.
    Objects,
    /// Compare the rows of the translated views that are in one of `states`, for at most `limit_ms`.
    /// A migration drops those that are wrong.
    CompareViews {
        states: Vec<PortState>,
        limit_ms: u64,
    },
    /// Drop the migrated triggers and events before replication resumes, because they would act on
    /// replicated changes.
    TakeBack,
    /// Copy PostgreSQL's large objects, which logical replication omits. With `last`, repeat until
    /// none differs; otherwise copy once, to shorten a later cutover's write downtime.
    LargeObjects { last: bool },
    /// Read a table from the target, or again from the source if `at_source`, and compare its
    /// digest with the one recorded during the copy.
    Verify {
        table: TableNo,
        at_source: bool,
        expected: Digest,
        /// The consecutive partitions to read; `None` for the whole table.
        part: Option<PartitionRun>,
        /// The key ranges of `part`, filled in when the directive is built.
        spec: Option<Box<PartitionSpec>>,
        /// Ranges sampled on the target, for a large table whose partitions are not key ranges
        /// there.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cut: Option<Box<TargetRangeScan>>,
    },
    /// Find the source's schema changes since planning that the target lacks, and the tables whose
    /// write counters are unchanged since `mark`.
    Catalogue { mark: Option<WriteCounters> },
    /// Compare a replicated table on source and target. `at` is the target's checkpoint position.
    Compare {
        table: TableNo,
        at: StartPosition,
        /// The consecutive partitions to compare; `None` for the ranges in `spec`, or else the
        /// whole table.
        #[serde(default)]
        part: Option<PartitionRun>,
        #[serde(default)]
        spec: Option<Box<PartitionSpec>>,
        /// Whether writes to the source are blocked, so that every mismatch is a real difference.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        still: bool,
    },
    /// Compare one key range on source and target, row by row. Ranges are numbered like the plan's
    /// partitions, and `spec` is filled in when the directive is built.
    Examine {
        range: u32,
        spec: Option<PartitionSpec>,
        /// The task's limit in rows per second for source and target together, filled in when the
        /// directive is built.
        pace: Option<u64>,
    },
    /// Check that the ranges in which a table was compared cover all its rows.
    CountRows(Box<CountRows>),
    /// Make one key range of the target equal to the source, then compare it again. `spec` is
    /// filled in when the directive is built.
    Repair {
        range: u32,
        spec: Option<Box<TableRange>>,
    },
    /// End all prepared transactions and sessions of the job, and fence stale workers; see
    /// [`ResolveUnit`]. With `drop_bookkeeping`, also remove the job's fence and ledger rows, and
    /// those tables if no other job uses them. `completes` means that the job succeeded, which
    /// finalizes a backup.
    Resolve {
        units: Vec<ResolveUnit>,
        drop_bookkeeping: bool,
        #[serde(default)]
        completes: bool,
        /// The job's number of partitions, all of which are committed if it completes.
        #[serde(default)]
        partitions: u32,
    },
}

/// The parameters of a task that checks a verification's row totals against `COUNT(*)`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountRows {
    pub table: TableNo,
    /// Number of source rows that the comparison read in all ranges.
    pub source_rows: u64,
    /// Number of target rows that the comparison read; `None` to skip counting the target.
    pub target_rows: Option<u64>,
    /// The key ranges, filled in when the directive is built.
    pub spec: Option<PartitionSpec>,
}

/// The parameters of the task that watches and spools the change log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainLogTask {
    /// The position from which changes are needed, unless the target has a later one.
    pub from: StartPosition,
    pub apart: UnreplicatedTables,
    /// Whether the job fails if the change log is lost.
    pub is_required: bool,
    /// Whether the task also applies the changes of the tables outside the running sync.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_bypass: bool,
}

/// The parameters of a task that swaps reloaded tables with the old ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSwapTask {
    /// The reload job. The next two fields are its UID and CDC start position.
    pub job: JobId,
    pub uid: JobUid,
    pub secured: StartPosition,
    /// The reload job's task count. The final replay on its behalf uses a higher task number.
    pub tasks: u32,
    /// The CDC start position of the parent job.
    pub from: StartPosition,
    pub apart: UnreplicatedTables,
}

/// The parameters of a task that waits until the target has all changes from its write-blocked
/// source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainTask {
    /// The CDC start position of the replicating job.
    pub from: StartPosition,
    /// Whether to fence off replication once the target has caught up.
    pub seal: bool,
    /// Whether to check only for late writes: the task fails if the source has logged any change
    /// since replication was fenced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub look: bool,
}

/// The half-open range of partitions from `first` to `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRun {
    pub first: PartitionNo,
    pub end: PartitionNo,
}

/// Verification of a table in key ranges sampled on the target. No single range has an expected
/// digest, so their sum is compared with the table's digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetRangeScan {
    /// Sample about this many ranges and return [`TaskResult::Cut`]. If sampling yields none, read
    /// the whole table.
    Wanted(u32),
    /// Read this range, which uses the target's column names and value format.
    Range {
        #[serde(rename = "columns")]
        key: RangeKey,
        range: KeyRange,
    },
}

/// The position at which a CDC task stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CdcStopPoint {
    /// Stop at the end of the log as of the task's start, which is after the last partition was
    /// read. Changes are applied idempotently by key, because copied rows may be newer.
    EndOfCopy,
    /// Never stop. Changes are applied in strict mode.
    Open,
    /// Stop at the end of the log as of the task's start. Changes are applied in strict mode.
    Now,
    /// Like `Now`, but first record in the checkpoint which tables have new indexes and foreign
    /// keys, since not every change log shows them.
    BeforeCutover,
}

/// A partition that was assigned but not committed. Its transaction of epoch `decided` is
/// committed, all others are rolled back, and its fence is raised to `fence`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolveUnit {
    pub partition: PartitionNo,
    pub fence: Epoch,
    pub decided: Option<Epoch>,
}

impl TaskKind {
    /// Returns the tasks of a batch, or else the task itself.
    pub fn members(&self) -> &[TaskKind] {
        match self {
            TaskKind::Batch(members) => members,
            kind => std::slice::from_ref(kind),
        }
    }

    pub fn members_mut(&mut self) -> &mut [TaskKind] {
        match self {
            TaskKind::Batch(members) => members,
            kind => std::slice::from_mut(kind),
        }
    }

    /// Returns the first task of a batch, whose kind all members share, or else the task itself.
    pub fn first_member(&self) -> &TaskKind {
        self.members().first().unwrap_or(self)
    }

    /// Returns the task's name for logs, events and metrics.
    pub fn name(&self) -> &'static str {
        match self.first_member() {
            TaskKind::Batch(_) => "batch",
            TaskKind::Inspect { .. } => "inspect",
            TaskKind::Create => "create",
            TaskKind::Secure => "secure",
            TaskKind::Follow { .. } => "follow",
            TaskKind::RetainLog(_) => "retain_log",
            TaskKind::FailOver(_) => "fail_over",
            TaskKind::Resync(_) => "resync",
            TaskKind::Join(_) => "join",
            TaskKind::Cutover(step) => step.act.name(),
            TaskKind::Drain(_) => "drain",
            TaskKind::Release => "release",
            TaskKind::Reconcile => "reconcile",
            TaskKind::Snapshot(task) => task.name(),
            TaskKind::Settle { .. } => "settle",
            TaskKind::Key { .. } => "key",
            TaskKind::Index { .. } => "index",
            TaskKind::EarlyIndexes { .. } => "early_indexes",
            TaskKind::Analyze { .. } => "analyze",
            TaskKind::ProbeWrites { .. } => "probe_writes",
            TaskKind::ForeignKeys { .. } => "foreign_keys",
            TaskKind::Drop { .. } => "drop",
            TaskKind::Objects => "objects",
            TaskKind::CompareViews { .. } => "compare_views",
            TaskKind::TakeBack => "take_back",
            TaskKind::LargeObjects { .. } => "large_objects",
            TaskKind::Verify {
                at_source: false, ..
            } => "verify",
            TaskKind::Verify {
                at_source: true, ..
            } => "reread",
            TaskKind::Catalogue { .. } => "catalogue",
            TaskKind::Compare { .. } => "compare",
            TaskKind::CountRows(_) => "count_rows",
            TaskKind::Examine { .. } => "examine",
            TaskKind::Repair { .. } => "repair",
            TaskKind::Resolve { .. } => "resolve",
        }
    }

    /// Returns whether the task uses only the source.
    pub(crate) fn is_at_source(&self) -> bool {
        match self {
            TaskKind::Snapshot(task) => !matches!(**task, SnapshotTask::Discard { .. }),
            kind => matches!(kind, TaskKind::Secure | TaskKind::Release),
        }
    }

    /// Returns the snapshot mode step, if this is such a task.
    pub fn snapshot(&self) -> Option<&SnapshotTask> {
        match self {
            TaskKind::Snapshot(task) => Some(task),
            _ => None,
        }
    }

    /// Returns the part that the task repairs for a resync, if it is such a task.
    pub fn resync_part(&self) -> Option<&ResyncPart> {
        match self {
            TaskKind::Resync(task) => task.part(),
            _ => None,
        }
    }

    pub fn sync_step(&self) -> Option<SyncStep> {
        match self {
            TaskKind::Resync(task) if let ResyncTask::Step { step, .. } = **task => Some(step),
            _ => None,
        }
    }

    /// Returns the task that replaces this one after it has had an owner.
    pub fn into_retry(mut self) -> TaskKind {
        if let TaskKind::Resync(task) = &mut self
            && let ResyncTask::Repair(part) = &mut **task
        {
            part.is_new = false;
        }
        self
    }

    /// Returns whether the task accepts a new source server, which the job is pinned to afterwards.
    pub fn pins_source(&self) -> bool {
        match self {
            TaskKind::Resync(task) => matches!(**task, ResyncTask::Start { .. }),
            kind => matches!(kind, TaskKind::FailOver(_)),
        }
    }

    /// Returns whether, in snapshot mode, the task must run on a worker that holds the snapshot.
    pub fn reads_snapshot(&self) -> bool {
        matches!(
            self,
            TaskKind::LargeObjects { .. } | TaskKind::Repair { .. }
        ) || self.snapshot().is_some_and(SnapshotTask::reads_rows)
    }

    /// Returns whether the task occupies a worker slot. Background tasks and tasks that only keep a
    /// snapshot open do not.
    pub fn takes_slot(&self) -> bool {
        let holds_snapshot = matches!(
            self.snapshot(),
            Some(SnapshotTask::Import(_) | SnapshotTask::Hold(_))
        );
        !holds_snapshot && !self.is_background()
    }

    /// Returns whether the task runs beside the work of a phase, which ends without waiting for it.
    pub fn is_background(&self) -> bool {
        matches!(self, TaskKind::RetainLog(_))
    }

    /// Returns the number of source and target connections that the task needs.
    pub fn connections(&self) -> (u32, u32) {
        match self.first_member() {
            TaskKind::Secure
            | TaskKind::Release
            | TaskKind::Settle { .. }
            | TaskKind::Verify {
                at_source: true, ..
            } => (1, 0),
            TaskKind::Create
            | TaskKind::Key { .. }
            | TaskKind::Index { .. }
            | TaskKind::EarlyIndexes { .. }
            | TaskKind::Analyze { .. }
            | TaskKind::Batch(_)
            | TaskKind::ForeignKeys { .. }
            | TaskKind::Objects
            | TaskKind::TakeBack
            | TaskKind::Verify { .. }
            | TaskKind::Drain(_)
            | TaskKind::Resolve { .. } => (0, 1),
            TaskKind::Snapshot(task) => task.connections(),
            TaskKind::RetainLog(task) if task.runs_bypass => (2, 3),
            TaskKind::RetainLog(_) => (2, 1),
            TaskKind::Join(_) => (2, 2),
            TaskKind::Inspect { .. }
            | TaskKind::Reconcile
            | TaskKind::ProbeWrites { .. }
            | TaskKind::FailOver(_)
            | TaskKind::Resync(_)
            | TaskKind::Cutover(_)
            | TaskKind::Follow { .. }
            | TaskKind::Drop { .. }
            | TaskKind::CompareViews { .. }
            | TaskKind::LargeObjects { .. }
            | TaskKind::Catalogue { .. }
            | TaskKind::Compare { .. }
            | TaskKind::CountRows(_)
            | TaskKind::Examine { .. }
            | TaskKind::Repair { .. } => (1, 1),
        }
    }

    /// Returns whether the task may run alongside a writing task on a single-writer target.
    pub fn is_reading(&self) -> bool {
        let reads = matches!(
            self.first_member(),
            TaskKind::Settle { .. }
                | TaskKind::ProbeWrites { .. }
                | TaskKind::Verify { .. }
                | TaskKind::Catalogue { .. }
                | TaskKind::Compare { .. }
                | TaskKind::CountRows(_)
                // These run during replication and acquire the target's write lock themselves.
                | TaskKind::Cutover(_)
                | TaskKind::Drain(_)
                | TaskKind::CompareViews { .. }
        );
        reads || self.is_at_source() || self.is_background()
    }

    /// Returns whether the task creates non-table objects after the load.
    pub fn makes_objects(&self) -> bool {
        matches!(self, TaskKind::Objects | TaskKind::LargeObjects { .. })
    }

    /// Returns whether the task may return [`TaskResult::Cut`].
    pub fn wants_cut(&self) -> bool {
        matches!(self, TaskKind::Verify { cut: Some(cut), .. } if matches!(**cut, TargetRangeScan::Wanted(_)))
    }

    /// Returns whether the task runs until it is stopped.
    pub fn is_endless(&self) -> bool {
        self.is_follow(CdcStopPoint::Open)
    }

    pub fn is_follow(&self, to: CdcStopPoint) -> bool {
        matches!(self, TaskKind::Follow { to: found, .. } if *found == to)
    }

    /// Returns whether the task advances the target's checkpoint.
    pub fn moves_target(&self) -> bool {
        matches!(
            self,
            TaskKind::Follow { .. } | TaskKind::Join(_) | TaskKind::Drain(_)
        )
    }

    /// Returns the number of the range that the task verifies or repairs.
    pub fn range(&self) -> Option<u32> {
        match self {
            TaskKind::Examine { range, .. } | TaskKind::Repair { range, .. } => Some(*range),
            _ => None,
        }
    }

    pub fn table(&self) -> Option<TableNo> {
        match self {
            TaskKind::Key { table }
            | TaskKind::Index { table }
            | TaskKind::EarlyIndexes { table, .. }
            | TaskKind::Analyze { table }
            | TaskKind::ProbeWrites { table, .. }
            | TaskKind::ForeignKeys { table }
            | TaskKind::Verify { table, .. }
            | TaskKind::Compare { table, .. } => Some(*table),
            TaskKind::CountRows(count) => Some(count.table),
            kind => kind.resync_part().map(|part| part.table),
        }
    }
}

/// The result of a finished task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskResult {
    Done,
    Reconciled(Box<super::job_records::JobRecords>),
    /// The result of each member of a [`TaskKind::Batch`], in order.
    Batch(Vec<TaskResult>),
    /// The task succeeded, with notes about its table for the job's report.
    Noted(Vec<String>),
    Inspected(Box<Catalog>),
    Settled(WriteDetectionResult),
    /// The result of [`TaskKind::ProbeWrites`], with the target's horizon if it has one.
    Probed(WriteDetectionResult, Option<WriteCounters>),
    WithFindings(Box<(TaskResult, TaskFindings)>),
    /// For each table of an assessment, the rows that violate the target's constraints.
    Violations(Vec<Vec<ViolatingRows>>),
    /// The digest of each source range with which a snapshot's partitions were rewritten.
    Rewritten(Vec<Digest>),
    /// Whether each unit of a [`TaskKind::Resolve`] is committed.
    Committed(Vec<bool>),
    /// The tables that a sync cannot rewrite in place, and must reload.
    Prepared(BTreeSet<TableNo>),
    Snapshot(SnapshotResult),
    Recovered(Box<RecoveryResult>),
    Secured(Box<SecuredSource>),
    /// The checkpoint at which a CDC task or table swap ended.
    Followed(Box<Checkpoint>),
    /// The checkpoint at which a CDC task ended, with the revised objects for the plan.
    Revised(Box<Checkpoint>, Vec<crate::schema::SchemaObject>),
    /// The digest of the rows read, which the state machine compares with the expected one.
    Digested(Digest),
    /// Key bounds sampled on the target, before any row is verified; see
    /// [`TargetRangeScan::Wanted`]. From the comparison of a whole table, the parts to compare instead.
    Cut(KeySample),
    Surveyed(SchemaCheckResult),
    /// The new states of the ported objects that the task has created or compared.
    Ported(Vec<ObjectStatus>),
    /// The results of a cutover's preflight checks.
    Checked(Vec<Check>),
    /// The new side's change log position during a cutover. All later changes there are application
    /// writes.
    Placed(Position),
    /// The write blocks of a cutover are installed.
    Armed(crate::cutover::InstalledBlocks),
    /// The result of comparing a replicated table on source and target.
    Compared(CompareResult),
    /// The result of comparing one key range on source and target.
    Examined(Box<RangeResult>),
    Repaired(Box<RepairResult>),
    /// The numbers of the job's prepared transactions that were committed and rolled back.
    Resolved {
        committed: u32,
        rolled_back: u32,
    },
}

impl Plan {
    /// Adds the omissions that a task has found to its result.
    pub fn attach_items(&self, result: TaskResult, items: Vec<Item>) -> TaskResult {
        if !self.strategy.lists_omissions {
            return result;
        }
        result.with_findings(|findings| _ = findings.omitted.splice(..0, items))
    }
}

impl TaskResult {
    pub fn with_findings(self, add: impl FnOnce(&mut TaskFindings)) -> TaskResult {
        let (result, mut findings) = self.split_findings();
        add(&mut findings);
        if findings == TaskFindings::default() {
            return result;
        }
        TaskResult::WithFindings(Box::new((result, findings)))
    }

    pub fn split_findings(self) -> (TaskResult, TaskFindings) {
        match self {
            TaskResult::WithFindings(parts) => *parts,
            result => (result, TaskFindings::default()),
        }
    }

    /// Returns the result of a `Secure` task that has found no altered table.
    pub fn secured(start: StartPosition, mark: Option<WriteCounters>) -> TaskResult {
        TaskResult::Secured(Box::new(SecuredSource {
            start,
            mark,
            outdated: BTreeSet::new(),
        }))
    }
}

/// The result of [`TaskKind::Secure`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecuredSource {
    pub start: StartPosition,
    /// The source's write counters, read just after the position.
    pub mark: Option<WriteCounters>,
    /// The tables that were altered since planning.
    pub outdated: BTreeSet<TableNo>,
}

/// The result of [`TaskKind::Catalogue`]: schema changes and unchanged tables on the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaCheckResult {
    /// The differences between the target and the source's current schema.
    pub changed: Vec<SchemaDifference>,
    /// Tables that are unchanged according to the source's write counters.
    pub unmoved: BTreeSet<TableNo>,
    /// Keys that the job should have created but that the target lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_keys: Vec<SchemaDifference>,
    /// The source's `COUNT(*)` for each unchanged table.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub row_counts: Vec<(TableNo, u64)>,
    /// The estimated rows and bytes of each large table that has more than doubled since planning.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grown_tables: Vec<(TableNo, u64, u64)>,
}

/// The result of [`TaskKind::Settle`], which checks the source for writes during the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteDetectionResult {
    /// The write counters are unchanged, so nothing was written during the copy.
    Unmoved,
    /// The write counters changed or are unavailable, so the tables must be read again.
    Unknown,
}

/// The result of [`TaskKind::Compare`]: both digests and the differing rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareResult {
    pub at_source: Digest,
    pub at_target: Digest,
    /// Whether the change log shows that every differing row was written after the checkpoint,
    /// which makes the comparison inconclusive.
    pub written_since: bool,
    /// The counts of differing rows. Rows written after the checkpoint count as in flight.
    #[serde(default)]
    pub counts: DifferenceCounts,
    /// A sample of the differing rows.
    #[serde(default)]
    pub listed: Vec<RowDifference>,
    /// Missed foreign key cascades that may explain the differences.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed: Option<MissedCascades>,
}
