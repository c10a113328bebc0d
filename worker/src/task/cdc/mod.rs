//! The change data capture (CDC) task: reads the source's changes, reduces them to net changes, and
//! applies them to the target together with a checkpoint.
//!
//! Invariants:
//!
//! - The target commits only whole source transactions, in order, in the same transaction as the
//!   checkpoint.
//! - If a commit is in doubt, a new session takes over the fence and reads the checkpoint again.
//! - A position is confirmed to the source only after the target has committed it.

mod apply;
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
use common::throttle::MonitoredSide;
use connector_base::api::change_stream_and_applier::{ChangeEvent, SchemaChangeEvent};
use connector_base::{ChangeStream, Connector, LookupSnapshot, Result};
use tokio::time::{Instant, sleep, timeout};

pub(super) use self::apply::buffer::{ApplyBuffer, take_fence, unlogged_cascades};
use self::apply::cascade_tracker::VacatedKeys;
pub(super) use self::apply::cascade_tracker::unfiltered_changes;
pub(super) use self::apply::missed_cascades::explain_difference;
pub(super) use self::apply::target_session::lane_session;
pub(crate) use self::apply::unique_conflicts::DisplacingApplier;
use self::merged_shard::SiblingConflicts;
use self::progress::CdcProgressReporter;
use self::schema_change::alteration::releasable_tables;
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

/// Interval between checkpoints during a cutover, while other tenants keep the stream from idling.
const CUTOVER_CHECKPOINT_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which an idle task checks its target session. A job accepts a new target server only
/// after a work unit outside a cutover has reported it, so otherwise every cutover would abort.
const TARGET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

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
    /// Whether the checkpoint must never move past the stop position.
    stop_exactly: bool,
    /// Whether to write the checkpoint as soon as the stream is idle, because a cutover is waiting
    /// for the target to catch up.
    checkpoint_when_idle: bool,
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

/// The way in which a group of buffered events ended.
#[derive(Default)]
struct GroupEnd {
    /// Whether the stream has no further events.
    idle: bool,
    /// Whether the next event lies beyond an exact stop position.
    beyond: bool,
    exit: Option<StreamExit>,
}

pub(super) async fn run(
    ctx: &TaskContext,
    from: StartPosition,
    to: CdcStopPoint,
    unreplicated: UnreplicatedTables,
    checkpoint_when_idle: bool,
) -> Result<TaskResult> {
    // During a cutover, the keys may be final.
    if !checkpoint_when_idle {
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
    follow.checkpoint_when_idle = checkpoint_when_idle;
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
            stop_exactly: false,
            checkpoint_when_idle: false,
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
        buffer
            .table_editor()
            .detach_removed_partitions(self.ctx)
            .await?;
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
        let (mut stream, spool_end) = self.ctx.meter.timed(WaitOn::Source, opening).await?;
        buffer.set_spooled(spool_end.is_some());
        self.spool_end = spool_end;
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
        &self,
        buffer: &mut ApplyBuffer<'_>,
    ) -> Result<(Box<dyn ChangeStream>, Option<spool::SpoolEnd>)> {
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
        if let Some((stream, end)) =
            spool::replay(self.ctx, head, plan, &request, history, !self.stop_exactly).await?
        {
            return Ok((stream, Some(end)));
        }
        // The spool is closed.
        buffer.spool_head = None;
        if buffer.checkpoints.identify_tables(log, &request).await? {
            buffer.table_editor().commit().await?;
        }
        let history = &buffer.checkpoints.schema().history;
        Ok((log.projected_changes(request, history).await?, None))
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

    /// Returns whether the task must end to report altered, suspended or new tables, or the removal of
    /// abandoned jobs, which the leader learns only from task results. A task with a stop position
    /// continues to it instead.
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
                let [old, new] = [known, now].map(|it| it.source.columns.iter().map(|it| &it.name));
                known.source.place() != now.source.place() || old.ne(new)
            })
        })
    }

    fn has_reached_stop(&self, position: &Position) -> bool {
        let is_reached = |stop: &Position| position.order >= stop.order;
        self.stop.as_ref().is_some_and(is_reached)
    }

    /// Returns whether the task has reached its stop position and, unless it must stop exactly
    /// there, every position at which values were read directly from the source.
    fn is_done(&self, buffer: &ApplyBuffer<'_>) -> bool {
        self.has_reached_stop(&buffer.pending().position)
            && (self.stop_exactly || buffer.covers_rereads())
    }

    fn has_replayed_spool(&self, buffer: &ApplyBuffer<'_>) -> bool {
        let end = self.spool_end.as_ref().and_then(|end| end.get());
        end.is_some_and(|end| buffer.pending().position.order >= *end)
    }

    async fn apply_events(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        reading: &mut BackgroundReader,
    ) -> Result<StreamExit> {
        let (mut flushed_at, mut checked_at) = (Instant::now(), Instant::now());
        let mut is_deferred = self.is_checkpoint_deferred();
        loop {
            let GroupEnd {
                idle,
                beyond,
                exit: pause,
            } = self.buffer_group(buffer, reading, is_deferred).await?;
            if matches!(pause, Some(StreamExit::Reopen)) {
                return Ok(StreamExit::Reopen);
            }
            self.finish_commit(buffer, reading).await?;
            if idle && !self.checkpoint_when_idle && checked_at.elapsed() >= TARGET_CHECK_INTERVAL {
                buffer.check_session().await?;
                checked_at = Instant::now();
            }
            self.progress.record_read(buffer.pending().counts);
            let was_deferred = std::mem::replace(&mut is_deferred, self.is_checkpoint_deferred());
            let due = flushed_at.elapsed() >= Duration::from_millis(limits::IDLE_CHECKPOINT_MS)
                || (self.checkpoint_when_idle
                    && !is_deferred
                    && (idle
                        || was_deferred
                        || flushed_at.elapsed() >= CUTOVER_CHECKPOINT_INTERVAL));
            let finished = beyond || self.is_done(buffer);
            let has_constraints =
                self.strict() && buffer.covers_rereads() && !releasable_tables(buffer).is_empty();
            let reopens = !finished && (has_constraints || self.has_replayed_spool(buffer));
            let pause = pause.or(reopens.then_some(StreamExit::Reopen));
            let wants_checkpoint = due || finished || pause.is_some();
            if buffer.should_commit() || (wants_checkpoint && buffer.checkpoints.has_advanced()) {
                let starting = buffer.start_commit();
                self.ctx.meter.timed(WaitOn::Target, starting).await?;
                // With a backlog, the next batch is buffered while the target applies this one.
                let behind = self.progress.is_behind(buffer.pending().committed_at);
                if !behind || idle || finished || pause.is_some() {
                    self.finish_commit(buffer, reading).await?;
                }
                flushed_at = Instant::now();
            }
            let caught_up = self.report_progress(buffer, idle);
            match pause {
                Some(pause) => return Ok(pause),
                None if finished => return Ok(StreamExit::Finished),
                None if caught_up && self.is_schema_poll_due(idle) => {
                    self.finish_commit(buffer, reading).await?;
                    if Box::pin(self.poll_schema(buffer)).await? {
                        return Ok(StreamExit::Reopen);
                    }
                    if self.must_report_tables(buffer) {
                        return Ok(StreamExit::Finished);
                    }
                }
                None => {}
            }
        }
    }

    fn is_checkpoint_deferred(&self) -> bool {
        let deferred = &self.ctx.shared.deferred_checkpoints;
        self.checkpoint_when_idle && deferred.borrow().contains(&self.ctx.lease.job)
    }

    /// Buffers events until a transaction ends and either no event is ready or the buffer is full.
    /// The group is empty if a background commit or the deferral of checkpoints ends before the
    /// first event arrives.
    async fn buffer_group(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        reading: &mut BackgroundReader,
        is_deferred: bool,
    ) -> Result<GroupEnd> {
        let mut next = if buffer.is_committing() {
            next_event_during_commit(buffer, reading).await?
        } else if is_deferred {
            next_event_during_deferral(self.ctx, reading).await?
        } else {
            Some(self.ctx.meter.timed(WaitOn::Source, reading.next()).await?)
        };
        let (mut end, mut within) = (GroupEnd::default(), false);
        let gathering = Instant::now();
        while let Some(mut event) = next.take() {
            if self.stop_exactly && !within && !self.limit_to_end(&mut event)? {
                end.beyond = true;
                break;
            }
            end.idle = matches!(event, ChangeEvent::Idle { .. }) && self.spool_end.is_none();
            // The check's session could wait for the locks of an open transaction, and a cutover for
            // the check.
            if matches!(event, ChangeEvent::Rows(_) | ChangeEvent::Drift(_))
                && !(buffer.is_in_transaction() || self.checkpoint_when_idle)
                && self.active_side.is_due()
            {
                Box::pin(self.active_side.check(self.ctx)).await?;
            }
            end.exit = self.check_schema_change(&event, within);
            if end.exit.is_some() {
                break;
            }
            within = !matches!(event, ChangeEvent::Commit { .. } | ChangeEvent::Idle { .. });
            self.buffer_event(buffer, event).await?;
            next = if !within
                && (buffer.is_full() || self.is_done(buffer) || self.conflicts.prevents_batching())
            {
                None
            } else if let Some(event) = reading.try_recv() {
                // The background commit may be waiting for this thread.
                tokio::task::coop::consume_budget().await;
                Some(event)
            } else if within {
                Some(self.ctx.meter.timed(WaitOn::Source, reading.next()).await?)
            } else if buffer.is_committing() {
                next_event_during_commit(buffer, reading).await?
            } else {
                let committed_at = buffer.pending().committed_at;
                let behind = buffer.has_work() && self.progress.is_behind(committed_at);
                let deadline = behind.then(|| gathering + buffer.linger());
                linger_for_event(reading, deadline).await
            };
        }
        Ok(end)
    }

    /// Reports progress after a group of events. Returns whether the target has caught up.
    fn report_progress(&mut self, buffer: &ApplyBuffer<'_>, idle: bool) -> bool {
        if idle {
            // An idle event counts as progress: the source is reachable and nothing is pending.
            self.last_progress = Instant::now();
        }
        if !buffer.has_work() {
            self.progress
                .record_synced(&buffer.pending().position, idle);
        }
        let caught_up =
            idle || (self.strict() && buffer.checkpoint().position.order >= self.end.order);
        if caught_up {
            self.progress.set_caught_up();
        }
        caught_up
    }

    /// Keeps the position from moving past the end given to [`apply_up_to`]. Returns false if the
    /// event must not be processed.
    ///
    /// This also applies to events without rows: the stream skips a table that is being reloaded,
    /// and the next stream must deliver that table's changes from the end position on.
    fn limit_to_end(&self, event: &mut ChangeEvent) -> Result<bool> {
        let end = self.end.order;
        let position = match event {
            ChangeEvent::Begin(origin) => return Ok(origin.order <= end),
            ChangeEvent::Idle { position } => position,
            ChangeEvent::Drift(drift) => &mut drift.position,
            ChangeEvent::Rows(_) | ChangeEvent::Commit { .. } => return Ok(true),
        };
        if position.order > end
            && let Some(rewound) = self.source.change_log()?.rewind(position, end)
        {
            *position = rewound;
        }
        Ok(position.order <= end)
    }

    /// Returns the reason to leave the stream if a schema change must be handled before this event.
    fn check_schema_change(&mut self, event: &ChangeEvent, within: bool) -> Option<StreamExit> {
        match event {
            ChangeEvent::Begin(origin) => {
                let is_next = |ahead: &mut SchemaChangeEvent| origin.order >= ahead.position.order;
                self.pending_ddl
                    .take_if(is_next)
                    .map(Box::new)
                    .map(StreamExit::SchemaChange)
            }
            ChangeEvent::Drift(found) if within => {
                self.pending_ddl = Some(found.clone());
                Some(StreamExit::Reopen)
            }
            ChangeEvent::Drift(found) => Some(StreamExit::SchemaChange(Box::new(found.clone()))),
            _ => None,
        }
    }

    async fn buffer_event(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        event: ChangeEvent,
    ) -> Result<()> {
        match event {
            ChangeEvent::Begin(origin) => buffer.begin_transaction(&*self.source, &origin),
            ChangeEvent::Rows(batch) => {
                if let Some(held) = self.snapshot.upgrade() {
                    held.record(&batch, self.spool_end.is_some());
                }
                buffer.add_batch(&*self.source, batch).await
            }
            ChangeEvent::Commit { position, at } => {
                self.progress.record_transaction(&position, at);
                buffer.end_transaction(position, at).await
            }
            ChangeEvent::Idle { position } => {
                buffer.advance(position);
                Ok(())
            }
            // The caller handles schema changes.
            ChangeEvent::Drift(_) => Ok(()),
        }
    }

    /// Waits for the commit that was started last, if any, then confirms its position to the source.
    async fn finish_commit(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        reading: &BackgroundReader,
    ) -> Result<()> {
        let Some(cost) = buffer.finish_commit().await? else {
            return Ok(());
        };
        self.last_progress = Instant::now();
        self.conflicts.record_commit();
        reading.confirm(&buffer.checkpoint().position);
        self.progress.record_applied(buffer.checkpoint());
        self.progress.set_warning(None);
        self.ctx
            .wait_for_throttle(cost.duration, &[MonitoredSide::Target], cost.size)
            .await;
        Ok(())
    }
}

/// Returns the next event, or `None` if the background commit or the stream ends first.
async fn next_event_during_commit(
    buffer: &mut ApplyBuffer<'_>,
    reading: &mut BackgroundReader,
) -> Result<Option<ChangeEvent>> {
    tokio::select! {
        biased;
        event = reading.recv() => Ok(event),
        committed = buffer.wait_for_commit() => committed.map(|()| None),
    }
}

/// Returns the next event if it arrives soon. Only a lagging task has a `deadline` and
/// waits, because a large batch costs the target little more than a small one.
async fn linger_for_event(
    reading: &mut BackgroundReader,
    deadline: Option<Instant>,
) -> Option<ChangeEvent> {
    let left = deadline?.checked_duration_since(Instant::now())?;
    let gap = Duration::from_millis(limits::FOLLOW_LINGER_MS);
    timeout(left.min(gap), reading.recv()).await.ok().flatten()
}

/// Returns the next event, or `None` as soon as the cutover needs the job's checkpoint.
async fn next_event_during_deferral(
    ctx: &TaskContext,
    reading: &mut BackgroundReader,
) -> Result<Option<ChangeEvent>> {
    let (mut deferred, job) = (ctx.shared.deferred_checkpoints.subscribe(), ctx.lease.job);
    let needed = async { drop(deferred.wait_for(|jobs| !jobs.contains(&job)).await) };
    tokio::select! {
        biased;
        event = ctx.meter.timed(WaitOn::Source, reading.next()) => event.map(Some),
        () = needed => Ok(None),
    }
}
