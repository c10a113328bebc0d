//! A partition: recover older transactions, read, load, prepare, wait for the decision, commit.
//!
//! Invariants: nothing is read before `begin` raised the fence; after a writer's error only
//! `rollback` follows; once `PrepareAck` was said, a transaction that survives its session is
//! rolled back only by a worker that gives the unit back in the same breath (see [`Stop`]).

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

/// How far a partition got before it was decided.
enum Voted {
    /// The ledger has an older epoch's row.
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
                // Given back in the same breath, as in `decide`.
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
                // Of one that is left out nothing was read: that isn't why.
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

/// Commits what an earlier run of this lease prepared and left.
pub async fn finish(ctx: &TaskContext) -> Ended {
    let Unit::Partition(no) = ctx.lease.unit else {
        let what = format!("cannot commit work unit {}: it is not a partition", ctx.lease.unit);
        return failed(Error::permanent(Code::Internal, what));
    };
    // To end a transaction takes its name, not its table.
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
    // The writer may hold a row until it has prepared.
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

/// A batch on its way from the reader to the writer.
struct Read {
    batch: RowBatch,
    /// The memory it was allowed.
    permit: OwnedSemaphorePermit,
    /// What it cost the source, and us.
    worked: Duration,
}

/// Reads and loads at the same time; None = told to stop.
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

/// Whether the server counts each partition as it is read. With CDC, verification counts the rows; in snapshot mode
/// whole tables are counted, which shows nothing if rows are filtered.
fn needs_count(plan: &Plan, table: &TablePlan) -> bool {
    let is_transactional = plan.source.engine.dialect().marks(&table.source);
    plan.follow == FollowMode::Off && (!plan.snapshot || table.has_filter()) && is_transactional
}

/// Loads every batch; false = told to stop.
async fn pass_on(
    ctx: &TaskContext,
    writer: &mut dyn TargetWriter,
    batches: &mut mpsc::Receiver<Read>,
) -> Result<bool> {
    let mut word = ctx.word.clone();
    // Batches are read while others are loaded, or wait for their turn: both is work.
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
        // Not interrupted: a batch is short, and a statement cut off half way can't be rolled back.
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

/// Reads the ranges into `batches` and returns what was read, whole. Memory: the permit for one
/// ordinary batch is taken before it is read, the rest of a large one's before it is handed on, so
/// that a huge one is in flight alone.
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
        // To wait for memory is no work: the batches before this one rest meanwhile.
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

/// T is prepared and said to be: waits for the decision or for the end.
async fn decide(ctx: &TaskContext, mut writer: Box<dyn TargetWriter>) -> Ended {
    let mut word = ctx.word.clone();
    let told = word.wait_for(|word| word.commit || word.stop.is_some());
    let told = match ctx.meter.timed(Wait::Decision, told).await {
        Ok(told) => *told,
        // The runner is gone with the process's last work: as if no leader were heard.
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
    // Given back in the same breath: if the decision falls meanwhile, the next owner finds nothing
    // in the ledger and copies again.
    roll_back(ctx, &mut *writer).await;
    Ended::Said(Outcome::Released)
}

/// The decision is in the log: commits, and tries again while that may help.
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
        // What the target held open and no longer has is copied again: no patience brings it back.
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

/// Best effort: what can't be rolled back dies with the session, or is ended by the next owner.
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
