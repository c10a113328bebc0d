//! Copies one partition, or one group of small tables, with two-phase commit: recovers older
//! transactions, reads and loads the rows, prepares, waits for the leader's decision, and commits.
//!
//! Invariants:
//!
//! - No row is read before the fence is raised.
//! - After a writer error, only rollback follows.
//! - Once `PrepareAck` was sent, a worker rolls back a durably prepared transaction only if it also
//!   releases the work unit (see [`UnitStopReason`]).

use std::sync::Arc;
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::base::id::TableNo;
use common::base::{limits, retry};
use common::cdc::{FollowMode, Position};
use common::plan::{LoadSummary, PartitionSpec, Plan, TablePlan};
use common::protocol::lease::{Epoch, WorkUnit};
use common::protocol::messages::WorkUnitOutcome;
use common::row::batch::RowBatch;
use connector_base::shared::commit_and_stop_signals::{UnitSignal, UnitStopReason, wait_for_stop};
use connector_base::shared::fault_injection;
use connector_base::shared::lock_yield::LockOwner;
use connector_base::{
    BatchSize, Error, MemoryReservation, ReadRequest, RecoveryOutcome, Result, SourceReader,
    TargetWriter,
};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::read_ahead;
use super::row_digest::DigestBuilder;
use super::transforming_reader;
use crate::runtime::metrics::RowStage;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::{TaskContext, UnitExit, exit_with_error};
use crate::task::inspect::{schema_drift, superseded};
use crate::task::row_scope;

/// The result of a partition's prepare phase.
enum PrepareOutcome {
    /// The ledger shows that an older epoch already committed the partition.
    Committed(Epoch),
    /// One summary per table, and the result of [`TaskContext::read_until`].
    Prepared(Vec<LoadSummary>, Option<Position>),
    Stopped,
}

/// Copies the partitions of one lease in one transaction.
pub(crate) async fn run(
    ctx: &TaskContext,
    specs: Vec<PartitionSpec>,
    decided: Option<Epoch>,
) -> UnitExit {
    if let Err(error) = Box::pin(superseded::check_before_partition(ctx)).await {
        return exit_with_error(error);
    }
    let opened = match &specs[..] {
        [spec] => open_writer(ctx, spec.table).await,
        group => open_group_writer(ctx, group),
    };
    let mut writer = match opened {
        Ok(writer) => writer,
        Err(error) => return exit_with_error(error),
    };
    let mut current = 0;
    match prepare(ctx, &mut *writer, &specs, decided, &mut current).await {
        Ok(PrepareOutcome::Committed(epoch)) => TaskContext::committed(epoch),
        Ok(PrepareOutcome::Prepared(loads, read_until)) => {
            ctx.report_prepared(loads, read_until).await;
            match fault_injection::point(Fault::WorkerAfterAck).await {
                Ok(()) => await_decision(ctx, writer).await,
                // Rollback is safe because the work unit is released at the same time.
                Err(error) => abort(ctx, &mut *writer, error).await,
            }
        }
        Ok(PrepareOutcome::Stopped) => {
            roll_back(ctx, &mut *writer).await;
            UnitExit::Report(WorkUnitOutcome::Released)
        }
        Err(mut error) => {
            roll_back(ctx, &mut *writer).await;
            match ctx.table(specs[current].table) {
                // An excluded table was not read, so a schema change cannot be the cause.
                Ok(plan) if !specs[current].left_out => {
                    if specs.len() > 1 && error.failure.code == Code::TargetRejected {
                        // The leader suggests reloading the table, which the lease does not identify.
                        error.failure.table = Some(plan.source.full_name());
                    }
                    // No value can move within a single read of the whole table.
                    let is_duplicate =
                        writer.met_duplicate(&error) && !specs[current].ranges.is_empty();
                    exit_with_error(
                        schema_drift::explain_table_error(ctx, &plan, error, is_duplicate).await,
                    )
                }
                _ => exit_with_error(error),
            }
        }
    }
}

async fn abort(ctx: &TaskContext, writer: &mut dyn TargetWriter, error: Error) -> UnitExit {
    roll_back(ctx, writer).await;
    exit_with_error(error)
}

/// Commits the transaction that an earlier run of this lease left prepared.
pub(crate) async fn commit_prepared(ctx: &TaskContext) -> UnitExit {
    let WorkUnit::Partition(no) = ctx.lease.unit else {
        let what = format!(
            "cannot commit work unit {}: it is not a partition",
            ctx.lease.unit
        );
        return exit_with_error(Error::permanent(Code::Internal, what));
    };
    // Committing needs only the transaction id, so any table will do.
    let table = ctx.job.table_of(no).unwrap_or(TableNo(0));
    match open_writer(ctx, table).await {
        Ok(mut writer) => commit(ctx, &mut *writer).await,
        Err(error) => exit_with_error(error),
    }
}

async fn open_writer(ctx: &TaskContext, table: TableNo) -> Result<Box<dyn TargetWriter>> {
    let table = ctx.table(table)?;
    let target = ctx.target()?;
    let opening = target.writable()?.writer(ctx.txn()?, table);
    ctx.meter.timed(WaitOn::Target, opening).await
}

fn open_group_writer(ctx: &TaskContext, specs: &[PartitionSpec]) -> Result<Box<dyn TargetWriter>> {
    let tables = specs
        .iter()
        .map(|spec| Ok((spec.partition, ctx.table(spec.table)?)));
    let tables: Vec<_> = tables.collect::<Result<_>>()?;
    ctx.target()?.writable()?.group_writer(ctx.txn()?, &tables)
}

/// Loads and prepares the transaction. After an error, `current` is the index of the table at fault.
async fn prepare(
    ctx: &TaskContext,
    writer: &mut dyn TargetWriter,
    specs: &[PartitionSpec],
    decided: Option<Epoch>,
    current: &mut usize,
) -> Result<PrepareOutcome> {
    fault_injection::point(Fault::WorkerBeforeBegin).await?;
    let beginning = writer.begin(decided);
    match ctx.meter.timed(WaitOn::Target, beginning).await? {
        RecoveryOutcome::Committed(epoch) => return Ok(PrepareOutcome::Committed(epoch)),
        RecoveryOutcome::Absent => {}
    }
    fault_injection::point(Fault::WorkerAfterBegin).await?;
    let mut reads = Vec::with_capacity(specs.len());
    for (at, spec) in specs.iter().enumerate() {
        *current = at;
        reads.push(plan_read(ctx, spec.clone())?);
    }
    writer.keep_to(ctx.throttle.batch_size.clone());
    let (sender, mut queue) = mpsc::channel(limits::BATCH_QUEUE);
    let mut reading = JoinSet::new();
    let owner = LockOwner::current().expect("partitions run under a lock owner");
    reading.spawn(owner.run(read_tables(reads, ctx.throttle.batch_size.clone(), sender).boxed()));
    let outcome = load_and_prepare(ctx, writer, &mut queue, specs.len(), current).await;
    reading.shutdown().await;
    outcome
}

async fn load_and_prepare(
    ctx: &TaskContext,
    writer: &mut dyn TargetWriter,
    queue: &mut mpsc::Receiver<Queued>,
    tables: usize,
    current: &mut usize,
) -> Result<PrepareOutcome> {
    let mut loads = Vec::with_capacity(tables);
    let (mut load_time, mut read_until) = (Duration::ZERO, None);
    for at in 0..tables {
        *current = at;
        let Some(end) = load_batches(ctx, writer, queue, &mut load_time).await? else {
            return Ok(PrepareOutcome::Stopped);
        };
        if let Some(snapshot) = end.snapshot {
            writer.note_snapshot(snapshot);
        }
        if at + 1 == tables {
            read_until = Box::pin(ctx.read_until()).await?;
        }
        let started = Instant::now();
        let ending = if at + 1 < tables {
            writer.end_table(end.loaded)
        } else {
            fault_injection::point(Fault::WorkerBeforePrepare).await?;
            writer.prepare(end.loaded)
        };
        ctx.meter.timed(WaitOn::Target, ending).await?;
        load_time += started.elapsed();
        drop(end.reservation);
        loads.push(end.loaded);
    }
    fault_injection::point(Fault::WorkerAfterPrepare).await?;
    Ok(PrepareOutcome::Prepared(loads, read_until))
}

/// A read of one table that has not started.
struct TableRead {
    opening: BoxFuture<'static, Result<Box<dyn SourceReader>>>,
    fingerprint: DigestBuilder,
    reservation: MemoryReservation,
}

/// A message from the reader to the writer.
enum Queued {
    Batch(QueuedBatch),
    End(Result<TableEnd>),
}

/// The result of reading one table.
#[derive(Default)]
struct TableEnd {
    loaded: LoadSummary,
    snapshot: Option<String>,
    /// Kept until the writer has ended the table, because it may buffer a row until then.
    reservation: MemoryReservation,
}

/// A batch queued between the reader and the writer.
struct QueuedBatch {
    batch: RowBatch,
    /// The batch's share of the memory budget.
    permit: OwnedSemaphorePermit,
    /// Time that the source and this worker spent producing the batch.
    work_time: Duration,
}

/// Returns the read of a partition, or `None` if its table is suspended.
fn plan_read(ctx: &TaskContext, spec: PartitionSpec) -> Result<Option<TableRead>> {
    if spec.left_out {
        return Ok(None);
    }
    let table = ctx.table(spec.table)?;
    let fingerprint = DigestBuilder::new(ctx.plan()?, &table);
    let request = read_request(ctx, &table, spec)?;
    let reservation = request.room.clone();
    let transform = transforming_reader::compile_transform(ctx, &table)?;
    let (shared, unit_throttle) = (Arc::clone(&ctx.shared), Arc::clone(&ctx.throttle));
    let left_out = move |(rows, bytes)| {
        shared.metrics.add_rows(RowStage::Filtered, rows, 0);
        unit_throttle.record_filtered(rows, bytes);
    };
    let opening = transforming_reader::read_for_copy(ctx, request, transform, left_out)?;
    Ok(Some(TableRead {
        opening: read_ahead::after_yield(ctx, opening.boxed()).boxed(),
        fingerprint,
        reservation,
    }))
}

pub(super) fn read_request(
    ctx: &TaskContext,
    table: &TablePlan,
    spec: PartitionSpec,
) -> Result<ReadRequest> {
    let condition = row_scope::source_condition(ctx, &row_scope::table_scope(ctx, table)?);
    let mut request = ReadRequest::source(table, spec.key, spec.ranges).matching(condition);
    request.binary = table.binary;
    request.portion = read_ahead::batch_size(ctx);
    request.room = MemoryReservation::for_rows_of(&table.source);
    request.pinned = ctx.plan()?.pins_copy(table);
    request.counted = needs_count(ctx.plan()?, table);
    Ok(request)
}

/// Returns whether the server must count each partition as it is read. With CDC, verification
/// counts the rows instead. Snapshot mode counts whole tables, which is insufficient only if rows
/// are filtered.
fn needs_count(plan: &Plan, table: &TablePlan) -> bool {
    let is_transactional = plan.source.engine.dialect().marks(&table.source);
    plan.follow == FollowMode::Off && (!plan.snapshot || table.has_filter()) && is_transactional
}

/// Loads the queued batches of one table. Returns `None` if the work unit must stop.
///
/// Reading overlaps with loading and waiting, but throttling counts both read time and load time as
/// work. `load_time` is the load time that the throttle has not been charged for yet.
async fn load_batches(
    ctx: &TaskContext,
    writer: &mut dyn TargetWriter,
    batches: &mut mpsc::Receiver<Queued>,
    load_time: &mut Duration,
) -> Result<Option<TableEnd>> {
    let mut signal = ctx.signal.clone();
    let throttled_rows = ctx.shared.lock_yields.rows_reached(ctx.lease);
    loop {
        let next = async {
            tokio::select! {
                biased;
                () = wait_for_stop(&mut signal) => None,
                next = batches.recv() => Some(next),
            }
        };
        let Some(next) = ctx.meter.timed(WaitOn::Source, next).await else {
            return Ok(None);
        };
        let next = match next {
            Some(Queued::Batch(next)) => next,
            Some(Queued::End(end)) => return end.map(Some),
            None => {
                let what = "the source reader panicked or was cancelled";
                return Err(Error::transient(Code::Internal, what));
            }
        };
        let (batch, worked) = (next.batch, next.work_time + *load_time);
        let (rows, bytes) = (batch.rows() as u64, batch.bytes() as u64);
        ctx.shared.metrics.add_rows(RowStage::Read, rows, bytes);
        // Rows that were rolled back by a yield are not throttled again, so each run gets further.
        let is_repeated = ctx.meter.progress(ctx.lease).rows < throttled_rows;
        tokio::select! {
            biased;
            () = wait_for_stop(&mut signal) => return Ok(None),
            () = ctx.throttle.pause_expired() => return Ok(None),
            () = std::future::ready(()), if is_repeated => {}
            () = ctx.wait_for_throttle(worked, &common::throttle::MonitoredSide::ALL, (rows, bytes)) => {}
        }
        let started = Instant::now();
        // Do not interrupt the load: a batch is short, and a session with an interrupted statement
        // cannot roll back.
        if !batch.is_empty() {
            ctx.meter.timed(WaitOn::Target, writer.load(batch)).await?;
        }
        *load_time = started.elapsed();
        drop(next.permit);
        ctx.meter.add_rows(rows, bytes);
        ctx.shared.metrics.add_rows(RowStage::Written, rows, bytes);
        fault_injection::point(Fault::WorkerMidLoad).await?;
    }
}

/// Reads the tables one after another, up to the first error. The next table is read while the
/// writer loads the previous one.
async fn read_tables(
    reads: Vec<Option<TableRead>>,
    batch_size: BatchSize,
    queue: mpsc::Sender<Queued>,
) {
    let budget = Arc::new(Semaphore::new(limits::BATCHES_IN_FLIGHT));
    for read in reads {
        let end = match read {
            Some(read) => read_batches(read, &batch_size, &budget, &queue).await,
            None => Ok(TableEnd::default()),
        };
        let has_failed = end.is_err();
        if queue.send(Queued::End(end)).await.is_err() || has_failed {
            return;
        }
    }
}

/// Reads the partition into `batches` and returns its digest, size and snapshot.
///
/// Memory for one normal batch is reserved before each read. A larger batch reserves the remainder
/// before it is queued, so a huge batch is the only one in flight.
async fn read_batches(
    read: TableRead,
    batch_size: &BatchSize,
    budget: &Arc<Semaphore>,
    batches: &mpsc::Sender<Queued>,
) -> Result<TableEnd> {
    let TableRead {
        opening,
        mut fingerprint,
        reservation,
    } = read;
    let mut reader = opening.await?;
    loop {
        let mut permit = acquire(budget, 1).await?;
        let started = Instant::now();
        let Some(batch) = reader.next().await? else {
            return Ok(TableEnd {
                loaded: fingerprint.finish(),
                snapshot: reader.snapshot(),
                reservation,
            });
        };
        let (added, batch) = fingerprint.add(batch).await?;
        fingerprint = added;
        // Measure before waiting for memory. That wait is not work, because earlier batches are
        // being throttled meanwhile.
        let worked = batch_size.worked(started.elapsed());
        let weight = (batch.bytes() / limits::BATCH_BYTES).min(limits::BATCHES_IN_FLIGHT);
        if weight > 1 {
            permit.merge(acquire(budget, weight - 1).await?);
        }
        let read = QueuedBatch {
            batch,
            permit,
            work_time: worked,
        };
        if batches.send(Queued::Batch(read)).await.is_err() {
            let what = "the target writer stopped before all source rows were read";
            return Err(Error::transient(Code::Internal, what));
        }
        fault_injection::point(Fault::WorkerMidRead).await?;
    }
}

async fn acquire(budget: &Arc<Semaphore>, batches: usize) -> Result<OwnedSemaphorePermit> {
    let acquired = Arc::clone(budget).acquire_many_owned(batches as u32).await;
    acquired.map_err(|_| Error::transient(Code::Internal, "the memory budget is closed"))
}

/// Waits for the commit decision or a stop signal, after the transaction was prepared and
/// acknowledged.
async fn await_decision(ctx: &TaskContext, mut writer: Box<dyn TargetWriter>) -> UnitExit {
    let mut signal = ctx.signal.clone();
    let received = signal.wait_for(|signal| signal.commit || signal.stop.is_some());
    let received = match ctx.meter.timed(WaitOn::Decision, received).await {
        Ok(received) => *received,
        // The runner was dropped during shutdown. Treat this like losing the leader.
        Err(_) => UnitSignal {
            commit: false,
            stop: Some(UnitStopReason::LeaseLost),
        },
    };
    if received.commit {
        return commit(ctx, &mut *writer).await;
    }
    let durable = ctx.plan().is_ok_and(|plan| plan.target.durable_prepare);
    if received.stop == Some(UnitStopReason::LeaseLost) && durable {
        return UnitExit::LeftPrepared;
    }
    if received.stop == Some(UnitStopReason::Shutdown) {
        let wait_limit = Duration::from_millis(limits::STOP_DECISION_MS);
        let decision = signal.wait_for(|signal| signal.commit);
        if matches!(timeout(wait_limit, decision).await, Ok(Ok(_))) {
            return commit(ctx, &mut *writer).await;
        }
    }
    // The work unit is released with the rollback. If the leader decides to commit meanwhile, the
    // next owner finds no ledger row and copies the partition again.
    roll_back(ctx, &mut *writer).await;
    UnitExit::Report(WorkUnitOutcome::Released)
}

/// Commits the transaction after the decision was recorded in the Raft log. Retries transient
/// errors until a deadline.
async fn commit(ctx: &TaskContext, writer: &mut dyn TargetWriter) -> UnitExit {
    let deadline = Instant::now() + Duration::from_millis(limits::COMMIT_DEADLINE_MS);
    let durable = ctx.plan().is_ok_and(|plan| plan.target.durable_prepare);
    let mut signal = ctx.signal.clone();
    let mut attempt = 0;
    loop {
        let committing = commit_once(writer);
        let error = match ctx.meter.timed(WaitOn::Target, committing).await {
            Ok(()) => return TaskContext::committed(ctx.lease.epoch),
            Err(error) => error,
        };
        attempt += 1;
        let seed = match ctx.lease.unit {
            WorkUnit::Partition(no) => u64::from(no.0),
            WorkUnit::Task(no) => u64::from(no.0),
        };
        let wait = Duration::from_millis(retry::backoff_ms(attempt, seed));
        // A transaction that was only held open and is now lost cannot be committed by retrying.
        // The partition is copied again.
        let lost = !durable && error.failure.code == Code::TargetRejected;
        if error.class != ErrorClass::Transient || lost || Instant::now() + wait > deadline {
            return exit_with_error(error);
        }
        tracing::info!(lease = %ctx.lease, attempt, %error, "retrying the commit");
        tokio::select! {
            biased;
            () = wait_for_stop(&mut signal) => return exit_with_error(error),
            () = sleep(wait) => {}
        }
    }
}

async fn commit_once(writer: &mut dyn TargetWriter) -> Result<()> {
    fault_injection::point(Fault::WorkerBeforeCommit).await?;
    writer.commit().await?;
    fault_injection::point(Fault::WorkerAfterCommit).await
}

/// Rolls back on a best-effort basis. If that fails, the transaction ends with its session or is
/// resolved by the next owner.
async fn roll_back(ctx: &TaskContext, writer: &mut dyn TargetWriter) {
    if let Err(error) = ctx
        .meter
        .timed(WaitOn::Target, roll_back_once(writer))
        .await
    {
        tracing::warn!(lease = %ctx.lease, %error, "rollback failed");
    }
}

async fn roll_back_once(writer: &mut dyn TargetWriter) -> Result<()> {
    fault_injection::point(Fault::WorkerBeforeRollback).await?;
    writer.rollback().await?;
    fault_injection::point(Fault::WorkerAfterRollback).await
}
