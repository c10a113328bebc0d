//! Model of a work unit that runs a task, executing its reads and writes on the target one
//! statement at a time.

use common::base::error_code::ErrorClass;
use common::base::id::{PartitionNo, TableNo};
use common::base::limits;
use common::cdc::StartPosition;
use common::plan::LoadSummary;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::messages::WorkUnitOutcome;
use common::protocol::task::{
    CompareResult, ResolveUnit, SchemaCheckResult, TaskKind, TaskResult, WriteDetectionResult,
};
use common::row::digest::Digest;
use common::schema::WriteCounters;
use control::state::State;

use super::cdc_task::{self, CdcTask};
use super::copy_unit::{StepResult, UnitEnd, failed, source_failed};
use super::process::SourcePin;
use super::recovery_task::RecoveryTask;
use super::spool_task::SpoolTask;
use crate::databases::faulty_connection::TargetConnection;
use crate::databases::source_change_log::SourceLog;
use crate::databases::target_model::{SessionId, TargetError, TargetResult, Txn};
use crate::injected_bugs::Bug;
use crate::job_fixture;

/// A running task.
#[derive(Clone, Debug)]
pub struct TaskUnit {
    lease: Lease,
    kind: TaskKind,
    cdc: Box<CdcTask>,
    recovery: Box<RecoveryTask>,
    spool: SpoolTask,
    /// The results of the members of a batch that have finished.
    results: Vec<TaskResult>,
    session: Option<SessionId>,
    /// Number of partitions that a resolve task has finished.
    resolved: usize,
    remaining_ms: u64,
    deadline: u64,
    /// Time since which the task has been waiting for a leader to confirm its lease.
    unconfirmed_since: Option<u64>,
    /// Time at which the write that the task has sent reaches the target.
    write_arrives_at: Option<u64>,
}

const STEP_MS: u64 = 60;
const WRITE_DELAY_MS_MAX: u64 = 8_000;

/// The source-side environment of a task.
pub struct SourceContext<'a> {
    /// The table of each partition.
    pub tables: &'a [u32],
    pub source_up: bool,
    pub pin: SourcePin,
    pub log: &'a mut SourceLog,
    /// The state from which the leader answers a request for the job's context.
    pub state: &'a State,
}

impl TaskUnit {
    pub fn new(lease: Lease, kind: TaskKind, work_ms: u64, now: u64) -> TaskUnit {
        TaskUnit {
            lease,
            kind,
            cdc: Box::default(),
            recovery: Box::default(),
            spool: SpoolTask::default(),
            results: Vec::new(),
            session: None,
            resolved: 0,
            remaining_ms: work_ms,
            deadline: now + 60_000,
            unconfirmed_since: None,
            write_arrives_at: None,
        }
    }

    pub fn session(&self) -> Option<SessionId> {
        self.session
    }

    pub fn takes_slot(&self) -> bool {
        !self.kind.is_background()
    }

    /// Runs one step. `stop` requests a stop, and `lease_valid` is true if no leader can have reassigned
    /// the lease.
    pub fn step(
        &mut self,
        wire: &mut TargetConnection,
        stop: bool,
        lease_valid: bool,
        source: SourceContext<'_>,
    ) -> StepResult {
        if source.log.has_incidents
            && (self.cdc.is_writing() || self.recovery.is_writing() || self.spool.is_writing())
        {
            // A write that was sent may be delayed, and stopping the task does not recall it.
            let delay_ms = wire.rng.below(WRITE_DELAY_MS_MAX) * u64::from(wire.rng.chance(250));
            let arrives_at = *self.write_arrives_at.get_or_insert(wire.now + delay_ms);
            if wire.now < arrives_at {
                return StepResult::In(arrives_at - wire.now);
            }
            self.write_arrives_at = None;
        } else if stop {
            self.disconnect(wire);
            return StepResult::Ended(UnitEnd::Said(WorkUnitOutcome::Released));
        }
        // A task that modifies the target waits for a leader to confirm its lease, because the
        // fence may have been dropped when the job ended.
        if self.remaining_ms == 0 && self.changes_target() && !lease_valid {
            let since = *self.unconfirmed_since.get_or_insert(wire.now);
            if wire.now < since + limits::LEASE_CONFIRM_WAIT_MS {
                return StepResult::In(STEP_MS);
            }
            self.disconnect(wire);
            return StepResult::Ended(UnitEnd::Said(failed(ErrorClass::Transient)));
        }
        self.unconfirmed_since = None;
        match self.execute(wire, source) {
            Ok(Some(result)) => {
                self.disconnect(wire);
                StepResult::Ended(UnitEnd::Said(WorkUnitOutcome::Task(result)))
            }
            Ok(None) => StepResult::In(STEP_MS),
            Err(TargetError::LockTimeout) if wire.now < self.deadline => StepResult::In(STEP_MS),
            Err(TargetError::Fenced(_)) => {
                self.disconnect(wire);
                StepResult::Ended(UnitEnd::Said(failed(ErrorClass::Fenced)))
            }
            Err(TargetError::Source(code)) => {
                self.disconnect(wire);
                StepResult::Ended(UnitEnd::Said(source_failed(code)))
            }
            Err(_) => {
                self.disconnect(wire);
                StepResult::Ended(UnitEnd::Said(failed(ErrorClass::Transient)))
            }
        }
    }

    fn changes_target(&self) -> bool {
        self.kind.resync_part().is_none()
            && !matches!(
                self.kind.first_member(),
                TaskKind::Inspect { .. }
                | TaskKind::ProbeWrites { .. }
                | TaskKind::Settle { .. }
                | TaskKind::Verify { .. }
                | TaskKind::Catalogue { .. }
                | TaskKind::Compare { .. }
                | TaskKind::Release
                | TaskKind::RetainLog(_)
                | TaskKind::FailOver(_)
                // CDC checks the fence in every commit.
                | TaskKind::Follow { .. }
            )
    }

    fn reads_source(&self) -> bool {
        match self.kind.first_member() {
            TaskKind::Inspect { .. } | TaskKind::Settle { .. } | TaskKind::Catalogue { .. } => true,
            TaskKind::Compare { .. } | TaskKind::ProbeWrites { .. } => true,
            TaskKind::Secure | TaskKind::Release | TaskKind::Follow { .. } => true,
            TaskKind::FailOver(_) | TaskKind::Resync(_) => true,
            TaskKind::Verify { at_source, .. } => *at_source,
            _ => false,
        }
    }

    fn disconnect(&mut self, wire: &mut TargetConnection) {
        if let Some(session) = self.session.take() {
            wire.disconnect(session);
        }
    }

    fn execute(
        &mut self,
        wire: &mut TargetConnection,
        mut source: SourceContext<'_>,
    ) -> TargetResult<Option<TaskResult>> {
        let session = match self.session {
            Some(session) => session,
            None => wire.connect()?,
        };
        self.session = Some(session);
        if self.remaining_ms > 0 {
            self.remaining_ms = self.remaining_ms.saturating_sub(STEP_MS);
            wire.execute(session, |_| Ok(()))?;
            return Ok(None);
        }
        if self.reads_source() && !source.source_up {
            return Err(TargetError::Connection);
        }
        // The other tasks that read the source accept any server, or check it only while they read.
        if self.reads_source()
            && !matches!(
                self.kind,
                TaskKind::Release
                    | TaskKind::Follow { .. }
                    | TaskKind::FailOver(_)
                    | TaskKind::Resync(_)
            )
        {
            source.log.servers.confirm(source.pin.server)?;
        }
        let TaskKind::Batch(members) = self.kind.clone() else {
            return self.run_task(self.kind.clone(), wire, session, &mut source);
        };
        while let Some(member) = members.get(self.results.len()) {
            let Some(result) = self.run_task(member.clone(), wire, session, &mut source)? else {
                return Ok(None);
            };
            self.results.push(result);
            *self.recovery = RecoveryTask::default();
        }
        Ok(Some(TaskResult::Batch(std::mem::take(&mut self.results))))
    }

    /// Performs the task after its simulated duration. Returns `None` if more steps are needed.
    fn run_task(
        &mut self,
        kind: TaskKind,
        wire: &mut TargetConnection,
        session: SessionId,
        source: &mut SourceContext<'_>,
    ) -> TargetResult<Option<TaskResult>> {
        let lease = self.lease;
        match &kind {
            TaskKind::Follow {
                from, to, apart, ..
            } => self
                .cdc
                .step(wire, session, lease, (from, *to, apart), source),
            TaskKind::FailOver(task) => {
                self.recovery
                    .fail_over((wire, session, lease), task, source)
            }
            TaskKind::Resync(task) => self.recovery.resync((wire, session, lease), task, source),
            TaskKind::RetainLog(task) => self
                .spool
                .step((wire, session, lease), task, source)
                .map(|()| None),
            _ => self.run_simple_task(kind, wire, session, source),
        }
    }

    /// Performs a task that does not read the change log.
    fn run_simple_task(
        &mut self,
        kind: TaskKind,
        wire: &mut TargetConnection,
        session: SessionId,
        source: &mut SourceContext<'_>,
    ) -> TargetResult<Option<TaskResult>> {
        let SourceContext { tables, log, .. } = source;
        Ok(Some(match kind {
            TaskKind::Secure => {
                log.retained = true;
                let start = StartPosition {
                    position: cdc_task::position(log.servers.end(wire.now)),
                    identity: log.servers.identity(),
                };
                TaskResult::secured(start, Some(log.write_counter(wire.now)))
            }
            TaskKind::Join(_) | TaskKind::Drop { .. } => {
                unreachable!("this simulation does not alter tables")
            }
            kind @ (TaskKind::Cutover(_) | TaskKind::Drain(_)) => {
                unreachable!("{kind:?}: see tests/cutover")
            }
            TaskKind::Release => {
                log.retained &= wire.target.bugs.has(Bug::KeepsLog);
                TaskResult::Done
            }
            TaskKind::Catalogue { mark } => detect_source_writes(wire, log, self.lease, mark),
            TaskKind::Compare { table, .. } => compare_table(wire, log, self.lease, table),
            kind @ (TaskKind::Examine { .. } | TaskKind::Repair { .. } | TaskKind::Batch(_)) => {
                unreachable!("{kind:?}")
            }
            TaskKind::Inspect { .. } => {
                TaskResult::Inspected(Box::new(job_fixture::catalog(wire.target.dialect, log)))
            }
            TaskKind::Create => wire
                .execute(session, |t| t.create_metadata(session))
                .map(|_| TaskResult::Done)?,
            TaskKind::Settle { .. } => TaskResult::Settled(detect_writes(wire)),
            TaskKind::ProbeWrites { .. } => TaskResult::Probed(detect_writes(wire), None),
            kind @ TaskKind::Verify { .. } => read_back(&kind, wire, session, tables)?,
            TaskKind::Resolve {
                units,
                drop_bookkeeping,
                ..
            } => {
                return self.resolve(wire, session, &units, drop_bookkeeping);
            }
            // The model has no indexes, statistics, schema objects or snapshots.
            _ => TaskResult::Done,
        }))
    }

    fn resolve(
        &mut self,
        wire: &mut TargetConnection,
        session: SessionId,
        units: &[ResolveUnit],
        drop_metadata: bool,
    ) -> TargetResult<Option<TaskResult>> {
        if let Some(unit) = units.get(self.resolved) {
            match resolve_partition(wire, session, unit) {
                Ok(()) | Err(TargetError::Fenced(_)) | Err(TargetError::Gone) => self.resolved += 1,
                Err(other) => return Err(other),
            }
            return Ok(None);
        }
        if !wire.target.bugs.has(Bug::NoResolve) {
            for txn in wire.execute(session, |t| Ok(t.all_prepared()))? {
                let decided = units
                    .iter()
                    .find(|unit| unit.partition == txn.0)
                    .and_then(|unit| unit.decided);
                end_transaction(wire, session, txn, decided)?;
            }
            if !wire.execute(session, |t| Ok(t.all_prepared()))?.is_empty() {
                return Ok(None);
            }
        }
        if drop_metadata && !wire.target.bugs.has(Bug::KeepsBooks) {
            wire.execute(session, |t| t.drop_metadata(session))?;
        }
        Ok(Some(TaskResult::Resolved {
            committed: 0,
            rolled_back: 0,
        }))
    }
}

/// Reports whether the first table is unchanged. Logged changes affect only the second table.
fn detect_source_writes(
    wire: &TargetConnection,
    log: &mut SourceLog,
    lease: Lease,
    counters: Option<WriteCounters>,
) -> TaskResult {
    let trusts_log = wire.target.bugs.has(Bug::BelievesLog);
    if !trusts_log {
        log.checked_at.insert(lease, wire.now);
    }
    let unmoved = trusts_log || counters == Some(log.write_counter(wire.now));
    TaskResult::Surveyed(SchemaCheckResult {
        unmoved: unmoved.then_some(TableNo(0)).into_iter().collect(),
        ..SchemaCheckResult::default()
    })
}

/// Compares a table, modeling only unlogged changes. A separate checker verifies that all logged
/// changes were applied.
fn compare_table(
    wire: &TargetConnection,
    log: &mut SourceLog,
    lease: Lease,
    table: TableNo,
) -> TaskResult {
    let mut compared = CompareResult::default();
    if table != TableNo(0) || wire.target.bugs.has(Bug::BlindCompare) {
        return TaskResult::Compared(compared);
    }
    log.checked_at.insert(lease, wire.now);
    let read_at = wire.target.read_at.get(&PartitionNo(0)).copied();
    if log.is_stale(read_at, wire.now) {
        compared.at_target.sum = 1;
        compared.counts.different = 1;
    }
    TaskResult::Compared(compared)
}

fn resolve_partition(
    wire: &mut TargetConnection,
    session: SessionId,
    unit: &ResolveUnit,
) -> TargetResult<()> {
    let name = WorkUnit::Partition(unit.partition);
    if let Some(holder) = wire.execute(session, |t| t.fence_holder(session, name))?
        && holder.server_start == wire.target.server_start
        && holder.session != session
    {
        wire.execute(session, |t| t.kill(holder.session))?;
    }
    if !wire.target.bugs.has(Bug::NoResolve) {
        for txn in wire.execute(session, |t| t.list_prepared(session, unit.partition))? {
            end_transaction(wire, session, txn, unit.decided)?;
        }
    }
    wire.execute(session, |t| t.raise_fence(session, name, unit.fence, 0))
}

fn end_transaction(
    wire: &mut TargetConnection,
    session: SessionId,
    txn: Txn,
    decided: Option<Epoch>,
) -> TargetResult<()> {
    let commit = decided == Some(txn.1);
    let ended = wire.execute(session, |t| {
        if commit {
            t.commit(session, txn)
        } else {
            t.rollback(session, txn)
        }
    });
    match ended {
        Ok(()) | Err(TargetError::Nota) => Ok(()),
        Err(other) => Err(other),
    }
}

/// Returns the digest from re-reading a table or a part of it.
fn read_back(
    kind: &TaskKind,
    wire: &mut TargetConnection,
    session: SessionId,
    tables: &[u32],
) -> TargetResult<TaskResult> {
    let TaskKind::Verify {
        table,
        at_source,
        expected,
        part,
        ..
    } = kind
    else {
        unreachable!("{kind:?} is not a Verify task");
    };
    if *at_source || wire.target.bugs.has(Bug::BlindVerify) {
        return Ok(TaskResult::Digested(*expected));
    }
    let is_included = |no: PartitionNo| {
        let inside = part.is_none_or(|part| (part.first..part.end).contains(&no));
        inside && tables.get(no.0 as usize) == Some(&table.0)
    };
    let digest = wire.execute(session, |t| Ok(target_digest(&t.data, is_included)))?;
    Ok(TaskResult::Digested(digest))
}

/// Computes the digest of the selected partitions on the target. It matches the source's digest
/// only if each was loaded completely and once.
fn target_digest(
    data: &std::collections::BTreeMap<PartitionNo, Vec<(Epoch, u32)>>,
    is_included: impl Fn(PartitionNo) -> bool,
) -> Digest {
    let mut digest = Digest::default();
    for (no, loads) in data.iter().filter(|(no, _)| is_included(**no)) {
        for (_, batches) in loads {
            digest += if *batches == job_fixture::batch_count(*no) {
                load_result(*no).digest
            } else {
                Digest {
                    rows: u64::from(*batches),
                    sum: 1,
                }
            };
        }
    }
    digest
}

/// Returns the load result of a partition. It depends only on the partition number, so every epoch
/// loads the same rows.
pub fn load_result(no: PartitionNo) -> LoadSummary {
    let rows = u64::from(no.0) + 1;
    LoadSummary {
        bytes: rows * 10,
        digest: Digest {
            rows,
            sum: u128::from(no.0 + 1) << 64,
        },
    }
}

fn detect_writes(wire: &mut TargetConnection) -> WriteDetectionResult {
    if wire.rng.chance(500) {
        WriteDetectionResult::Unmoved
    } else {
        WriteDetectionResult::Unknown
    }
}
