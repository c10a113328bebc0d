//! Copies one partition with two-phase commit: recovers older transactions, reads and loads the
//! rows, prepares, waits for the leader's decision, and commits.
//!
//! Invariants:
//!
//! - No row is read before the fence is raised.
//! - After a writer error, only rollback follows.
//! - Once `PrepareAck` was sent, a worker rolls back a durably prepared transaction only if it also
//!   releases the work unit (see [`Stop`]).

use std::sync::Arc;
use std::time::Duration;

use common::change::FollowMode;
use common::code::{Code, ErrorClass};
use common::directive::Outcome;
use common::epoch::{Epoch, Unit};
use common::fault::Fault;
use common::id::TableNo;
use common::plan::{Loaded, PartitionSpec, Plan, TablePlan};
use common::value::RowBatch;
use common::{limits, retry};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::connector::{
    Error, Portion, ReadRequest, Recovered, Result, Room, SourceReader, TargetWriter,
};
use crate::faults;
use crate::meter::Wait;
use crate::metrics::Side;
use crate::task::fingerprint::Fingerprint;
use crate::task::{altered, shaped};
use crate::unit::{Ended, TaskContext, failed};
use crate::word::{Stop, Word, stopped};

/// The result of a partition's prepare phase.
enum Voted {
    /// The ledger shows that an older epoch already committed the partition.
    Committed(Epoch),
    Prepared(Loaded),
    Stopped,
}

/// Copies one partition under its lease.
pub async fn run(ctx: &TaskContext, spec: PartitionSpec, decided: Option<Epoch>) -> Ended {
    let mut writer = match open_writer(ctx, spec.table).await {
        Ok(writer) => writer,
        Err(error) => return failed(error),
    };
    let (table, left_out) = (spec.table, spec.left_out);
    match prepare(ctx, &mut *writer, spec, decided).await {
        Ok(Voted::Committed(epoch)) => TaskContext::committed(epoch),
        Ok(Voted::Prepared(loaded)) => {
            ctx.say_prepared(loaded).await;
            match faults::point(Fault::WorkerAfterAck).await {
                Ok(()) => decide(ctx, writer).await,
                // Rollback is safe because the work unit is released at the same time.
                Err(error) => give_up(ctx, &mut *writer, error).await,
            }
        }
        Ok(Voted::Stopped) => {
            roll_back(ctx, &mut *writer).await;
            Ended::Said(Outcome::Released)
        }
        Err(error) => {
            roll_back(ctx, &mut *writer).await;
            match ctx.table(table) {
                // An excluded table was not read, so a schema change cannot be the cause.
                Ok(plan) if !left_out => {
                    let is_duplicate = writer.met_duplicate(&error);
                    failed(altered::if_changed(ctx, &plan, error, is_duplicate).await)
                }
                _ => failed(error),
            }
        }
    }
}

async fn give_up(ctx: &TaskContext, writer: &mut dyn TargetWriter, error: Error) -> Ended {
    roll_back(ctx, writer).await;
    failed(error)
}

/// Commits the transaction that an earlier run of this lease left prepared.
pub async fn finish(ctx: &TaskContext) -> Ended {
    let Unit::Partition(no) = ctx.lease.unit else {
        let what = format!("cannot commit work unit {}: it is not a partition", ctx.lease.unit);
        return failed(Error::permanent(Code::Internal, what));
    };
    // Committing needs only the transaction id, so any table will do.
    let table = ctx.job.table_of(no).unwrap_or(TableNo(0));
    match open_writer(ctx, table).await {
        Ok(mut writer) => commit(ctx, &mut *writer).await,
        Err(error) => failed(error),
    }
}

async fn open_writer(ctx: &TaskContext, table: TableNo) -> Result<Box<dyn TargetWriter>> {
    let table = ctx.table(table)?;
    let target = ctx.target()?;
    let opening = target.writable()?.writer(ctx.txn()?, table);
    ctx.meter.timed(Wait::Target, opening).await
}

async fn prepare(
    ctx: &TaskContext,
    writer: &mut dyn TargetWriter,
    spec: PartitionSpec,
    decided: Option<Epoch>,
) -> Result<Voted> {
    faults::point(Fault::WorkerBeforeBegin).await?;
    let beginning = writer.begin(decided);
    match ctx.meter.timed(Wait::Target, beginning).await? {
        Recovered::Committed(epoch) => return Ok(Voted::Committed(epoch)),
        Recovered::Absent => {}
    }
    faults::point(Fault::WorkerAfterBegin).await?;
    // Keep the memory reservation, because the writer may buffer a row until it has prepared.
    let room;
    let loaded = if spec.left_out {
        Some(Loaded::default())
    } else {
        room = Room::for_rows_of(&ctx.table(spec.table)?.source);
        load(ctx, writer, spec, room.clone()).await?
    };
    let Some(loaded) = loaded else {
        return Ok(Voted::Stopped);
    };
    faults::point(Fault::WorkerBeforePrepare).await?;
    let preparing = writer.prepare(loaded);
    ctx.meter.timed(Wait::Target, preparing).await?;
    faults::point(Fault::WorkerAfterPrepare).await?;
    Ok(Voted::Prepared(loaded))
}

/// A batch queued between the reader and the writer.
struct Read {
    batch: RowBatch,
    /// The batch's share of the memory budget.
    permit: OwnedSemaphorePermit,
    /// Time that the source and this worker spent producing the batch.
    worked: Duration,
}

/// Reads and loads the partition concurrently. Returns `None` if the work unit must stop.
async fn load(
    ctx: &TaskContext,
    writer: &mut dyn TargetWriter,
    spec: PartitionSpec,
    room: Room,
) -> Result<Option<Loaded>> {
    let table = ctx.table(spec.table)?;
    let fingerprint = Fingerprint::new(&table);
    let mut request = ReadRequest::source(&table, spec.columns, spec.ranges);
    request.binary = table.binary;
    request.portion = ctx.pace.portion.clone();
    request.room = room;
    writer.keep_to(ctx.pace.portion.clone());
    request.pinned = ctx.plan()?.follow != FollowMode::Off && table.change_key().is_empty();
    request.counted = needs_count(ctx.plan()?, &table);
    let transform = shaped::transform(ctx, &table)?;
    let (shared, pace) = (Arc::clone(&ctx.shared), Arc::clone(&ctx.pace));
    let left_out = move |(rows, bytes)| {
        shared.metrics.add_rows(Side::LeftOut, rows, 0);
        pace.left_out(rows, bytes);
    };
    let portion = request.portion.clone();
    let opening = shaped::read_for_copy(ctx, request, transform, left_out)?;
    let (sender, mut batches) = mpsc::channel(limits::BATCH_QUEUE);
    let mut reading = JoinSet::new();
    reading.spawn(read(opening, portion, fingerprint, sender));
    let passed = pass_on(ctx, writer, &mut batches).await;
    drop(batches);
    match passed {
        Ok(true) => {}
        Ok(false) => {
            reading.shutdown().await;
            return Ok(None);
        }
        Err(error) => {
            reading.shutdown().await;
            return Err(error);
        }
    }
    match reading.join_next().await {
        Some(Ok(read)) => {
            let (loaded, snapshot) = read?;
            if let Some(snapshot) = snapshot {
                writer.note_snapshot(snapshot);
            }
            Ok(Some(loaded))
        }
        _ => Err(Error::transient(Code::Internal, "the source reader panicked or was cancelled")),
    }
}

/// Returns whether the server must count each partition as it is read. With CDC, verification
/// counts the rows instead. Snapshot mode counts whole tables, which is insufficient only if rows
/// are filtered.
fn needs_count(plan: &Plan, table: &TablePlan) -> bool {
    let is_transactional = plan.source.engine.dialect().marks(&table.source);
    plan.follow == FollowMode::Off && (!plan.snapshot || table.has_filter()) && is_transactional
}

/// Loads all queued batches into the target. Returns false if the work unit must stop.
async fn pass_on(
    ctx: &TaskContext,
    writer: &mut dyn TargetWriter,
    batches: &mut mpsc::Receiver<Read>,
) -> Result<bool> {
    let mut word = ctx.word.clone();
    // Reading overlaps with loading and waiting, but throttling counts both read time and load time
    // as work.
    let mut loaded = Duration::ZERO;
    loop {
        let next = async {
            tokio::select! {
                biased;
                () = stopped(&mut word) => None,
                next = batches.recv() => Some(next),
            }
        };
        let Some(next) = ctx.meter.timed(Wait::Source, next).await else {
            return Ok(false);
        };
        let Some(next) = next else {
            return Ok(true);
        };
        let (batch, worked) = (next.batch, next.worked + loaded);
        let (rows, bytes) = (batch.rows() as u64, batch.bytes() as u64);
        ctx.shared.metrics.add_rows(Side::Read, rows, bytes);
        tokio::select! {
            biased;
            () = stopped(&mut word) => return Ok(false),
            () = ctx.pace.given_back() => return Ok(false),
            () = ctx.pass(worked, &common::throttle::End::ALL, (rows, bytes)) => {}
        }
        let began = Instant::now();
        // Do not interrupt the load: a batch is short, and a session with an interrupted statement
        // cannot roll back.
        if !batch.is_empty() {
            ctx.meter.timed(Wait::Target, writer.load(batch)).await?;
        }
        loaded = began.elapsed();
        drop(next.permit);
        ctx.meter.add_rows(rows, bytes);
        ctx.shared.metrics.add_rows(Side::Written, rows, bytes);
        faults::point(Fault::WorkerMidLoad).await?;
    }
}

/// Reads the partition into `batches` and returns its digest, size and snapshot.
///
/// Memory for one normal batch is reserved before each read. A larger batch reserves the remainder
/// before it is queued, so a huge batch is the only one in flight.
async fn read(
    opening: impl Future<Output = Result<Box<dyn SourceReader>>>,
    portion: Portion,
    mut fingerprint: Fingerprint,
    batches: mpsc::Sender<Read>,
) -> Result<(Loaded, Option<String>)> {
    let budget = Arc::new(Semaphore::new(limits::BATCHES_IN_FLIGHT));
    let mut reader = opening.await?;
    loop {
        let mut permit = acquire(&budget, 1).await?;
        let began = Instant::now();
        let Some(batch) = reader.next().await? else {
            return Ok((fingerprint.finish(), reader.snapshot()));
        };
        let (added, batch) = fingerprint.add(batch).await?;
        fingerprint = added;
        // Measure before waiting for memory. That wait is not work, because earlier batches are
        // being throttled meanwhile.
        let worked = portion.worked(began.elapsed());
        let weight = (batch.bytes() / limits::BATCH_BYTES).min(limits::BATCHES_IN_FLIGHT);
        if weight > 1 {
            permit.merge(acquire(&budget, weight - 1).await?);
        }
        let read = Read {
            batch,
            permit,
            worked,
        };
        if batches.send(read).await.is_err() {
            let what = "the target writer stopped before all source rows were read";
            return Err(Error::transient(Code::Internal, what));
        }
        faults::point(Fault::WorkerMidRead).await?;
    }
}

async fn acquire(budget: &Arc<Semaphore>, batches: usize) -> Result<OwnedSemaphorePermit> {
    let acquired = Arc::clone(budget).acquire_many_owned(batches as u32).await;
    acquired.map_err(|_| Error::transient(Code::Internal, "the memory budget is closed"))
}

/// Waits for the commit decision or a stop signal, after the transaction was prepared and
/// acknowledged.
async fn decide(ctx: &TaskContext, mut writer: Box<dyn TargetWriter>) -> Ended {
    let mut word = ctx.word.clone();
    let told = word.wait_for(|word| word.commit || word.stop.is_some());
    let told = match ctx.meter.timed(Wait::Decision, told).await {
        Ok(told) => *told,
        // The runner was dropped during shutdown. Treat this like losing the leader.
        Err(_) => Word {
            commit: false,
            stop: Some(Stop::Away),
        },
    };
    if told.commit {
        return commit(ctx, &mut *writer).await;
    }
    let durable = ctx.plan().is_ok_and(|plan| plan.target.durable_prepare);
    if told.stop == Some(Stop::Away) && durable {
        return Ended::Left;
    }
    if told.stop == Some(Stop::Shutdown) {
        let patience = Duration::from_millis(limits::STOP_DECISION_MS);
        let decision = word.wait_for(|word| word.commit);
        if matches!(timeout(patience, decision).await, Ok(Ok(_))) {
            return commit(ctx, &mut *writer).await;
        }
    }
    // The work unit is released with the rollback. If the leader decides to commit meanwhile, the
    // next owner finds no ledger row and copies the partition again.
    roll_back(ctx, &mut *writer).await;
    Ended::Said(Outcome::Released)
}

/// Commits the transaction after the decision was recorded in the Raft log. Retries transient
/// errors until a deadline.
async fn commit(ctx: &TaskContext, writer: &mut dyn TargetWriter) -> Ended {
    let deadline = Instant::now() + Duration::from_millis(limits::COMMIT_DEADLINE_MS);
    let durable = ctx.plan().is_ok_and(|plan| plan.target.durable_prepare);
    let mut word = ctx.word.clone();
    let mut attempt = 0;
    loop {
        let committing = commit_once(writer);
        let error = match ctx.meter.timed(Wait::Target, committing).await {
            Ok(()) => return TaskContext::committed(ctx.lease.epoch),
            Err(error) => error,
        };
        attempt += 1;
        let seed = match ctx.lease.unit {
            Unit::Partition(no) => u64::from(no.0),
            Unit::Task(no) => u64::from(no.0),
        };
        let wait = Duration::from_millis(retry::wait_ms(attempt, seed));
        // A transaction that was only held open and is now lost cannot be committed by retrying.
        // The partition is copied again.
        let lost = !durable && error.failure.code == Code::TargetRejected;
        if error.class != ErrorClass::Transient || lost || Instant::now() + wait > deadline {
            return failed(error);
        }
        tracing::info!(lease = %ctx.lease, attempt, %error, "retrying the commit");
        tokio::select! {
            biased;
            () = stopped(&mut word) => return failed(error),
            () = sleep(wait) => {}
        }
    }
}

async fn commit_once(writer: &mut dyn TargetWriter) -> Result<()> {
    faults::point(Fault::WorkerBeforeCommit).await?;
    writer.commit().await?;
    faults::point(Fault::WorkerAfterCommit).await
}

/// Rolls back on a best-effort basis. If that fails, the transaction ends with its session or is
/// resolved by the next owner.
async fn roll_back(ctx: &TaskContext, writer: &mut dyn TargetWriter) {
    if let Err(error) = ctx.meter.timed(Wait::Target, roll_back_once(writer)).await {
        tracing::warn!(lease = %ctx.lease, %error, "rollback failed");
    }
}

async fn roll_back_once(writer: &mut dyn TargetWriter) -> Result<()> {
    faults::point(Fault::WorkerBeforeRollback).await?;
    writer.rollback().await?;
    faults::point(Fault::WorkerAfterRollback).await
}
