//! Moves the events of one change stream from the reader to the buffer, and decides when the buffer
//! commits and when the task leaves the stream.

use std::time::Duration;

use common::base::limits;
use common::throttle::MonitoredSide;
use connector_base::Result;
use connector_base::api::change_stream_and_applier::{ChangeEvent, SchemaChangeEvent};
use tokio::time::{Instant, timeout};

use super::schema_change::alteration::releasable_tables;
use super::stream_reader::BackgroundReader;
use super::{ApplyBuffer, CdcTask, StreamExit};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

/// Interval between checkpoints during a cutover, while other tenants keep the stream from idling.
const CUTOVER_CHECKPOINT_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which an idle task checks its target session. A job accepts a new target server only
/// after a work unit outside a cutover has reported it, so otherwise every cutover would abort.
const TARGET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The way in which a group of buffered events ended.
#[derive(Default)]
struct GroupEnd {
    /// Whether the stream has no further events.
    idle: bool,
    /// Whether the next event lies beyond an exact stop position.
    beyond: bool,
    exit: Option<StreamExit>,
}

impl CdcTask<'_> {
    /// Applies the stream until the task must leave it.
    pub(super) async fn apply_events(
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
            if idle && !self.checkpoints_when_idle && checked_at.elapsed() >= TARGET_CHECK_INTERVAL
            {
                buffer.check_session().await?;
                checked_at = Instant::now();
            }
            self.progress.record_read(buffer.pending().counts);
            let was_deferred = std::mem::replace(&mut is_deferred, self.is_checkpoint_deferred());
            let due = flushed_at.elapsed() >= Duration::from_millis(limits::IDLE_CHECKPOINT_MS)
                || (self.checkpoints_when_idle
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
                    if Box::pin(self.poll_unlocked_schema(buffer)).await? {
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

    /// Returns whether the task has reached its stop position and, unless it must stop exactly
    /// there, every position at which values were read directly from the source.
    fn is_done(&self, buffer: &ApplyBuffer<'_>) -> bool {
        self.has_reached_stop(&buffer.pending().position)
            && (self.stop_exactly || buffer.covers_rereads())
    }

    fn is_checkpoint_deferred(&self) -> bool {
        let deferred = &self.ctx.shared.deferred_checkpoints;
        self.checkpoints_when_idle && deferred.borrow().contains(&self.ctx.lease.job)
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
                && !(buffer.is_in_transaction() || self.checkpoints_when_idle)
                && self.active_side.is_due()
            {
                Box::pin(self.active_side.check(self.ctx)).await?;
            }
            end.exit = self.check_schema_change(&event, within);
            if end.exit.is_some() {
                break;
            }
            within = !event.ends_transaction();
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
        match &event {
            ChangeEvent::Rows(batch) => {
                if let Some(held) = self.snapshot.upgrade() {
                    held.record(batch, self.spool_end.is_some());
                }
            }
            ChangeEvent::Commit { position, at } => self.progress.record_transaction(position, *at),
            _ => {}
        }
        buffer.add_event(&*self.source, event).await
    }

    /// Waits for the commit that was started last, if any, then confirms its position to the source.
    pub(super) async fn finish_commit(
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
