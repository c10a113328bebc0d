//! The change data capture (CDC) task, which applies the source's changes to the target together with
//! a checkpoint. It opens one stream after another, and handles schema changes between them.
//!
//! ```text
//! reader                 router                     applier
//! stream_reader.rs ────▶ apply/buffer/routing.rs ─▶ apply/buffer.rs ─▶ rows and checkpoint
//! (source or spool)      skips suspended tables     one net change per row
//! ```
//!
//! While a table is altered or synced, a second applier in `spool/bypass.rs` keeps the others flowing.
//!
//! Invariants:
//!
//! - Each applier commits whole source transactions of its tables, in order, in the same transaction
//!   as its position.
//! - If a commit is in doubt, a new session takes over the fence and reads the checkpoint again.
//! - A position is confirmed to the source only after the checkpoint or the spool covers it.

mod apply;
mod event_loop;
pub(super) mod incremental_backup;
pub(super) mod merged_shard;
mod progress;
pub(super) mod resync;
pub(super) mod row_transform;
mod schema_change;
pub(super) mod source_failover;
pub(super) mod spool;
pub(super) mod start_position;
mod stream_reader;
mod table_reports;
pub(super) mod table_swap;

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use common::base::error_code::ErrorClass;
use common::base::id::TableNo;
use common::base::{limits, retry};
use common::cdc::{Checkpoint, Position, StartPosition, UnreplicatedTables};
use common::protocol::task::{CdcStopPoint, TaskResult};
use common::schema::SchemaObject;
use connector_base::api::change_stream_and_applier::SchemaChangeEvent;
use connector_base::{ChangeStream, Connector, LookupSnapshot, Result};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

pub(super) use self::apply::buffer::{ApplyBuffer, take_fence, unlogged_cascades};
use self::apply::cascade_tracker::VacatedKeys;
pub(super) use self::apply::cascade_tracker::unfiltered_changes;
pub(super) use self::apply::missed_cascades::explain_difference;
pub(super) use self::apply::target_session::lane_session;
pub(crate) use self::apply::unique_conflicts::DisplacingApplier;
use self::merged_shard::SiblingConflicts;
use self::progress::CdcProgressReporter;
use self::schema_change::backup_history::BackupHistory;
use self::schema_change::ddl_events::RepeatedEvent;
pub(super) use self::schema_change::hidden_data::{ensure_columns_named, ensure_hidden_by_name};
pub(super) use self::schema_change::kept_definitions::ensure_target_fits;
pub(super) use self::schema_change::new_tables::find_new_tables;
use self::schema_change::reconcile::Progress;
use self::schema_change::stale_tables;
pub(super) use self::schema_change::state::load_schema_history;
use self::stream_reader::BackgroundReader;
pub(super) use super::inspect::schema_drift::difference_from_plan;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::superseded::ActiveSideWatch;
use crate::task::schema::create_foreign_keys::drop_acting_keys;
use crate::task::verify::replay_snapshot::{self, ReplaySnapshot};

/// The state of one CDC task.
struct CdcTask<'a> {
    ctx: &'a TaskContext,
    source: Arc<dyn Connector>,
    from: StartPosition,
    to: CdcStopPoint,
    /// The position at which the task ends, or `None` to run indefinitely.
    stop: Option<Position>,
    /// The end of the change log when the task started. Past this position, the target counts as
    /// caught up, however busy the source is.
    end: Position,
    /// A schema change found inside a transaction. It is handled before that transaction's rows
    /// when the stream is reopened.
    pending_ddl: Option<SchemaChangeEvent>,
    /// Tables whose changes must be applied in log order, because rows swap unique values or reuse
    /// values freed by a cascade.
    in_order: BTreeSet<TableNo>,
    progress: CdcProgressReporter,
    /// The time of the last progress, which limits how long transient errors are retried.
    last_progress: Instant,
    /// The suspended and new tables that the leader already knows about.
    suspended: UnreplicatedTables,
    /// Tables that appear in the change log but are not part of the job.
    ignored_tables: BTreeSet<String>,
    /// The time at which the source's catalog is polled again, or `None` before the first poll.
    next_schema_poll: Option<Instant>,
    /// The time at which a poll that found a table locked is tried again.
    poll_not_before: Instant,
    /// Whether the checkpoint must never move past the stop position.
    stop_exactly: bool,
    /// Whether to write the checkpoint as soon as the stream is idle, because a cutover is waiting
    /// for the target to catch up.
    checkpoints_when_idle: bool,
    /// The source's user-defined types as last created on the target, for detecting new enum
    /// values.
    types: Vec<SchemaObject>,
    /// The updated schema objects for the plan, or `None` if they are unchanged.
    revised_objects: Option<Vec<SchemaObject>>,
    backup: BackupHistory,
    repeated_event: Option<RepeatedEvent>,
    /// Whether the task has changed the plan of a table.
    has_altered: bool,
    /// Set while the changes come from the spool, whose idle events say nothing about the source.
    spool_end: Option<spool::SpoolEnd>,
    /// Passed from one stream of a replay to the next, if all of its changes were committed.
    vacated_keys: Option<VacatedKeys>,
    snapshot: Weak<ReplaySnapshot>,
    conflicts: SiblingConflicts,
    active_side: ActiveSideWatch,
    /// The background reader of the last stream.
    reader: Option<AbortHandle>,
    /// Whether a bypass has run since the stream was opened. A task with a stop position then reads
    /// another stream, so that it leaves all tables at one position.
    may_trail_bypass: bool,
}

/// The reason why the task stopped reading a change stream.
enum StreamExit {
    /// The stop position was reached, or new tables must be reported to the leader.
    Finished,
    /// A schema change was found, and all changes before it are applied.
    SchemaChange(Box<SchemaChangeEvent>),
    /// The stream must be reopened, because DDL was found inside a transaction, table definitions
    /// changed, or the spool has been replayed.
    Reopen,
}

pub(super) async fn run(
    ctx: &TaskContext,
    from: StartPosition,
    to: CdcStopPoint,
    mut unreplicated: UnreplicatedTables,
    checkpoints_when_idle: bool,
) -> Result<TaskResult> {
    let mut ctx = ctx.clone();
    loop {
        let applying = apply_plan(&ctx, from.clone(), to, unreplicated, checkpoints_when_idle);
        let result = Box::pin(applying).await?;
        let next = match &result {
            TaskResult::Followed(checkpoint) if to == CdcStopPoint::Open => {
                Box::pin(table_reports::report(&ctx, checkpoint)).await?
            }
            _ => None,
        };
        let Some(next) = next else {
            return Ok(result);
        };
        (ctx, unreplicated) = next;
    }
}

/// Applies changes up to the stop position or, without one, until the leader's plan is out of date.
async fn apply_plan(
    ctx: &TaskContext,
    from: StartPosition,
    to: CdcStopPoint,
    unreplicated: UnreplicatedTables,
    checkpoints_when_idle: bool,
) -> Result<TaskResult> {
    // During a cutover, the keys may be final.
    if !checkpoints_when_idle {
        Box::pin(drop_acting_keys(ctx)).await?;
    }
    let source: Arc<dyn Connector> = ctx.source()?.into();
    let end = match to {
        CdcStopPoint::Open => {
            let query = source.change_log()?.log_end();
            ctx.meter.timed(WaitOn::Source, query).await?
        }
        // The real end position is read after the stream is opened.
        _ => from.position.clone(),
    };
    let mut follow = CdcTask::new(ctx, source, from, to, unreplicated, end);
    follow.checkpoints_when_idle = checkpoints_when_idle;
    incremental_backup::check_incremental_result(ctx, follow.run().await)
}

/// Applies changes exactly up to position `end`, as far as the change log allows: SQLite's log
/// returns rows as they are at read time.
pub(crate) async fn apply_up_to(
    ctx: &TaskContext,
    from: StartPosition,
    unreplicated: UnreplicatedTables,
    end: Position,
) -> Result<TaskResult> {
    let source: Arc<dyn Connector> = ctx.source()?.into();
    let mut follow = CdcTask::new(ctx, source, from, CdcStopPoint::Now, unreplicated, end);
    follow.stop_exactly = true;
    follow.stop = Some(follow.end.clone());
    follow.run().await
}

impl<'a> CdcTask<'a> {
    fn new(
        ctx: &'a TaskContext,
        source: Arc<dyn Connector>,
        from: StartPosition,
        to: CdcStopPoint,
        unreplicated: UnreplicatedTables,
        end: Position,
    ) -> CdcTask<'a> {
        CdcTask {
            ctx,
            progress: CdcProgressReporter::new(ctx, Arc::clone(&source)),
            source,
            from,
            to,
            stop: None,
            end,
            pending_ddl: None,
            in_order: BTreeSet::new(),
            last_progress: Instant::now(),
            suspended: unreplicated,
            ignored_tables: BTreeSet::new(),
            next_schema_poll: None,
            poll_not_before: Instant::now(),
            stop_exactly: false,
            checkpoints_when_idle: false,
            types: stale_tables::planned_types(ctx),
            revised_objects: None,
            backup: BackupHistory::default(),
            repeated_event: None,
            has_altered: false,
            spool_end: None,
            vacated_keys: None,
            snapshot: Weak::new(),
            conflicts: SiblingConflicts::default(),
            active_side: ActiveSideWatch::start(),
            reader: None,
            may_trail_bypass: false,
        }
    }

    /// Applies changes until the task is finished, retrying after transient errors.
    async fn run(mut self) -> Result<TaskResult> {
        let wait_limit = Duration::from_millis(limits::FOLLOW_STALL_MS);
        let (mut attempt, mut kept) = (0, None);
        loop {
            let started = Instant::now();
            let error = match self.run_stream(&mut kept).await {
                Ok(Some(checkpoint)) => {
                    if let Some(held) = self.snapshot.upgrade() {
                        held.position.get_or_init(|| checkpoint.position.order);
                    }
                    return Ok(match self.revised_objects {
                        Some(objects) => TaskResult::Revised(Box::new(checkpoint), objects),
                        None => TaskResult::Followed(Box::new(checkpoint)),
                    });
                }
                Ok(None) => continue,
                Err(error) => error,
            };
            // The recovery from any other error may change table definitions.
            kept = kept.filter(|_| error.class == ErrorClass::Transient);
            if let Some(delay) = self.conflicts.retry_delay(self.ctx, &error) {
                sleep(delay).await;
                continue;
            }
            if error.class != ErrorClass::Transient || self.last_progress.elapsed() > wait_limit {
                Box::pin(self.recover_table(error)).await?;
                continue;
            }
            attempt = if self.last_progress > started {
                1
            } else {
                attempt + 1
            };
            tracing::warn!(lease = %self.ctx.lease, attempt, %error, "CDC failed with a transient error; resuming from the checkpoint");
            self.progress.set_warning(Some(error.failure.what.clone()));
            sleep(Duration::from_millis(retry::backoff_ms(
                attempt,
                u64::from(attempt),
            )))
            .await;
        }
    }

    fn strict(&self) -> bool {
        self.to != CdcStopPoint::EndOfCopy
    }

    /// Opens a stream at the target's checkpoint and applies its changes. Returns the final
    /// checkpoint, or `None` if the stream must be reopened, for example after a schema change.
    /// `kept` passes the buffer on to the next call.
    async fn run_stream(
        &mut self,
        kept: &mut Option<Box<ApplyBuffer<'a>>>,
    ) -> Result<Option<Checkpoint>> {
        let mut buffer = if let Some(buffer) = kept.take() {
            buffer
        } else {
            let opening = ApplyBuffer::open(self.ctx, self.strict(), &self.from, &self.suspended);
            Box::new(self.ctx.meter.timed(WaitOn::Target, opening).await?)
        };
        let stream = match Box::pin(self.open_stream(&mut buffer)).await {
            Ok(ControlFlow::Continue(stream)) => stream,
            Ok(ControlFlow::Break(checkpoint)) => return Ok(checkpoint),
            Err(error) => {
                *kept = buffer.keep_for_next_stream().await;
                return Err(error);
            }
        };
        if !self.strict() {
            buffer
                .table_editor()
                .resume_replay(self.ctx, self.vacated_keys.take());
        }
        let mut reading = BackgroundReader::start(stream);
        self.reader = Some(reading.abort_handle.clone());
        let followed = self.apply_events(&mut buffer, &mut reading).await;
        // An error of the batch that is still being committed comes first in the log.
        let committed = self.finish_commit(&mut buffer, &reading).await;
        let only_stream_failed = committed.is_ok() && reading.has_failed();
        let followed = committed.and(followed);
        reading.close().await;
        if let Some(no) = buffer.order_conflict() {
            self.in_order.insert(no);
            return Ok(None);
        }
        let continues = !matches!(followed, Ok(StreamExit::Finished) | Err(_));
        if continues && !buffer.has_work() {
            self.vacated_keys = Some(std::mem::take(&mut buffer.cascades.history));
        }
        let is_spool_replayed =
            matches!(followed, Ok(StreamExit::Reopen)) && self.has_replayed_spool(&buffer);
        if is_spool_replayed || only_stream_failed {
            *kept = buffer.keep_for_next_stream().await;
            return followed.map(|_| None);
        }
        Box::pin(self.leave_stream(&mut buffer, followed?)).await
    }

    /// Prepares `buffer` and opens its stream. Breaks with the result for [`Self::run_stream`] if
    /// no change must be read.
    async fn open_stream(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
    ) -> Result<ControlFlow<Option<Checkpoint>, Box<dyn ChangeStream>>> {
        let ctx = self.ctx;
        buffer.table_editor().detach_removed_partitions(ctx).await?;
        if !buffer.checkpoints.schema().intent.is_empty() {
            Box::pin(self.finish_intent(buffer, true)).await?;
            return Ok(ControlFlow::Break(None));
        }
        if self.strict() || self.has_reached_stop(&buffer.checkpoint().position) {
            if !self.strict() {
                let history = self.vacated_keys.take();
                buffer.table_editor().resume_replay(self.ctx, history);
            }
            Box::pin(buffer.clean_up_orphans(self.source.change_log()?)).await?;
        }
        self.progress.record_applied(buffer.checkpoint());
        self.next_schema_poll = None;

        if (self.polls_schema_on_open(buffer) && Box::pin(self.poll_schema(buffer)).await?)
            || (self.strict()
                && Box::pin(self.release_constraints(buffer)).await? != Progress::Unchanged)
            || Box::pin(self.prepare_backup(buffer)).await?
        {
            return Ok(ControlFlow::Break(None));
        }
        if self.must_report_tables(buffer) {
            return Ok(ControlFlow::Break(Some(buffer.checkpoint().clone())));
        }
        buffer.prepare(self.open_lookup_snapshot().await?, self.in_order.clone());
        let opening = Box::pin(self.open_changes(buffer));
        let mut stream = ctx.meter.timed(WaitOn::Source, opening).await?;
        buffer.set_spooled(self.spool_end.is_some());
        if self.may_trail_bypass {
            self.stop = None;
            return Ok(ControlFlow::Continue(stream));
        }
        // Check this only after the stream has verified the server's identity. Another server's log
        // may end earlier.
        if self.has_reached_stop(&buffer.checkpoint().position) {
            drop(stream);
            let is_done = Box::pin(self.finish_schema_changes(buffer)).await?;
            return Ok(ControlFlow::Break(
                is_done.then(|| buffer.checkpoint().clone()),
            ));
        }
        if self.to != CdcStopPoint::Open && !self.stop_exactly {
            // Read the end after opening the stream, so that schema changes detected on opening lie
            // before it.
            let has_cascades = !buffer.cascades.foreign_keys.keys().is_empty();
            let end = replay_snapshot::choose_stop_position(self.ctx, &*self.source, has_cascades);
            self.end = Box::pin(end).await?;
            self.snapshot = replay_snapshot::find(&self.ctx.job.uid);
            self.stop = Some(self.end.clone());
            buffer.checkpoints.record_end_time();
        }
        if let Some(stop) = &self.stop {
            stream.tell_at(stop.order);
        }
        Ok(ControlFlow::Continue(stream))
    }

    /// Opens the changes after the committed checkpoint, from the spool if it has any.
    async fn open_changes(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
    ) -> Result<Box<dyn ChangeStream>> {
        let checkpoints = &buffer.checkpoints;
        let mut request = checkpoints.stream_request(self.ctx, &self.from.identity, buffer.plans());
        request
            .strangers
            .extend(self.ignored_tables.iter().cloned());
        buffer
            .keyless
            .omit_copied_changes(self.source.change_log()?, &mut request);
        let log = self.source.change_log()?;
        let (head, plan) = (buffer.spool_head.as_ref(), buffer.job_plan());
        let history = &buffer.checkpoints.schema().history;
        let (appends, bypass) = (!self.stop_exactly, self.bypass_request());
        let replay =
            spool::replay(self.ctx, head, plan, &request, history, appends, bypass).await?;
        self.spool_end = replay.as_ref().map(spool::Replay::end);
        self.may_trail_bypass = replay.as_ref().is_some_and(spool::Replay::runs_bypass);
        buffer.bypass = replay.as_ref().map(spool::Replay::bypass_progress);
        if let Some(replay) = replay {
            return Ok(Box::new(replay));
        }
        // The spool is closed.
        buffer.spool_head = None;
        if buffer.checkpoints.identify_tables(log, &request).await? {
            buffer.table_editor().commit().await?;
        }
        let history = &buffer.checkpoints.schema().history;
        log.projected_changes(request, history).await
    }

    /// Returns the final checkpoint, or `None` if the stream must be reopened.
    async fn leave_stream(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        exit: StreamExit,
    ) -> Result<Option<Checkpoint>> {
        match exit {
            StreamExit::Finished => {
                Box::pin(buffer.clean_up_orphans(self.source.change_log()?)).await?;
                if !Box::pin(self.finish_schema_changes(buffer)).await? {
                    return Ok(None);
                }
                buffer.finish().await.map(Some)
            }
            StreamExit::Reopen => Ok(None),
            StreamExit::SchemaChange(drift) => {
                Box::pin(self.handle_schema_change(buffer, &drift)).await?;
                let reports = self.must_report_tables(buffer) && !self.polls_schema_on_open(buffer);
                Ok(reports.then(|| buffer.checkpoint().clone()))
            }
        }
    }

    /// Does what has waited for the task's last change. Returns false if the stream must be reopened.
    async fn finish_schema_changes(&mut self, buffer: &mut ApplyBuffer<'_>) -> Result<bool> {
        Ok(self.release_constraints(buffer).await? != Progress::Waited
            && !self.may_trail_bypass
            && !self.finish_backup(buffer).await?)
    }

    /// Opens the source snapshot needed to replay changes made during the copy. The replay
    /// continues past that snapshot. Returns `None` in strict mode.
    async fn open_lookup_snapshot(&self) -> Result<Option<LookupSnapshot>> {
        if self.strict() {
            Ok(None)
        } else {
            self.source.change_log()?.open_lookup_snapshot().await
        }
    }

    /// Returns whether the leader must learn of altered, suspended or new tables, or of the removal of
    /// abandoned jobs. A task with a stop position reports them with its result.
    fn must_report_tables(&self, buffer: &ApplyBuffer<'_>) -> bool {
        let found = &buffer.checkpoint().apart;
        let newly_suspended = found
            .aside
            .keys()
            .any(|no| !self.suspended.aside.contains_key(no));
        let known = &self.suspended.newcomers;
        let has_vanished = known
            .difference(&found.newcomers)
            .any(|name| !self.ctx.job.spec.excludes(name));
        let has_cleaned_up = !self.ctx.job.abandoned_children.is_empty();
        let has_news =
            newly_suspended || has_vanished || has_cleaned_up || !found.newcomers.is_subset(known);
        self.to == CdcStopPoint::Open
            && (has_news || self.has_altered || self.has_unreported_plans(buffer))
    }

    /// Returns whether an earlier task has renamed tables or columns without reporting that.
    fn has_unreported_plans(&self, buffer: &ApplyBuffer<'_>) -> bool {
        buffer.checkpoint().altered.iter().any(|(no, now)| {
            self.ctx.job.table(*no).is_some_and(|known| {
                let [old, new] = [known, now]
                    .map(|table| table.source.columns.iter().map(|column| &column.name));
                known.source.place() != now.source.place() || old.ne(new)
            })
        })
    }

    fn has_reached_stop(&self, position: &Position) -> bool {
        let is_reached = |stop: &Position| position.order >= stop.order;
        self.stop.as_ref().is_some_and(is_reached)
    }

    fn has_replayed_spool(&self, buffer: &ApplyBuffer<'_>) -> bool {
        let end = self.spool_end.as_ref().and_then(|end| end.get());
        end.is_some_and(|end| buffer.pending().position.order >= *end)
    }
}
