//! The change data capture (CDC) task: reads the source's changes, reduces them to net changes, and
//! applies them to the target together with a checkpoint.
//!
//! Invariants:
//!
//! - The target commits only whole source transactions, in order, in the same transaction as the
//!   checkpoint.
//! - If a commit is in doubt, a new session takes over the fence and reads the checkpoint again.
//! - A position is confirmed to the source only after the target has committed it.

mod drift;
pub(crate) mod images;
mod labels;
mod look;
mod read;
mod redefine;
mod show;
mod unread;
mod write;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use common::change::{Apart, DriftMode, Mark, Position, Secured};
use common::code::ErrorClass;
use common::cutover::definitions;
use common::id::TableNo;
use common::schema::SchemaObject;
use common::task::{FollowTo, TaskResult};
use common::throttle::End;
use common::{limits, retry, revision};
use tokio::time::{Instant, sleep, timeout};

use self::drift::Settled;
use self::read::Reading;
use self::show::Show;
pub use self::write::{ApplyBuffer, take_fence, unlogged_cascades, update_plans};
use crate::connector::changes::{Drift, Event};
use crate::connector::{Connector, Error, Held, Result, Role};
use crate::meter::Wait;
use crate::task::catalogue;
use crate::unit::TaskContext;

/// The state of one CDC task.
struct Follow<'a> {
    ctx: &'a TaskContext,
    source: Arc<dyn Connector>,
    from: Secured,
    to: FollowTo,
    /// The position at which the task ends, or `None` to run indefinitely.
    stop: Option<Position>,
    /// The end of the change log when the task started. Past this position, the target counts as
    /// caught up, however busy the source is.
    end: Position,
    /// A schema change found inside a transaction. It is handled before that transaction's rows
    /// when the stream is reopened.
    ahead: Option<Drift>,
    /// Tables whose changes must be applied in log order, because rows swap unique values or reuse
    /// values freed by a cascade.
    in_order: BTreeSet<TableNo>,
    show: Show,
    /// The time of the last progress, which limits how long transient errors are retried.
    moved: Instant,
    /// The suspended and new tables that the leader already knows about.
    apart: Apart,
    /// Tables that appear in the change log but are not part of the job.
    strangers: BTreeSet<String>,
    /// The time at which the source's catalog was last polled, or `None` before the first poll.
    looked: Option<Instant>,
    /// Whether the checkpoint must never move past the stop position.
    exact: bool,
    /// Whether to write the checkpoint as soon as the stream is idle, because a cutover is waiting
    /// for the target to catch up.
    closely: bool,
    /// The source's user-defined types as last created on the target, for detecting new enum
    /// values.
    types: Vec<SchemaObject>,
    /// The updated schema objects for the plan, or `None` if they are unchanged.
    revised: Option<Vec<SchemaObject>>,
}

/// The reason why the task stopped reading a change stream.
enum Pause {
    /// The stop position was reached, or new tables must be reported to the leader.
    There,
    /// A schema change was found, and all changes before it are applied.
    Drift(Box<Drift>),
    /// The stream must be reopened, because DDL was found inside a transaction or table definitions
    /// changed.
    Again,
}

pub async fn run(
    ctx: &TaskContext,
    from: Secured,
    to: FollowTo,
    apart: Apart,
    closely: bool,
) -> Result<TaskResult> {
    let source: Arc<dyn Connector> = ctx.source()?.into();
    let end = match to {
        FollowTo::Open => {
            let asking = source.followable()?.log_end();
            ctx.meter.timed(Wait::Source, asking).await?
        }
        // The real end position is read after the stream is opened.
        _ => from.position.clone(),
    };
    let mut follow = Follow::new(ctx, source, from, to, apart, end);
    follow.closely = closely;
    follow.run().await
}

/// Applies changes exactly up to position `end`, as far as the change log allows: SQLite's log
/// returns rows as they are at read time.
pub async fn up_to(
    ctx: &TaskContext,
    from: Secured,
    apart: Apart,
    end: Position,
) -> Result<TaskResult> {
    let source: Arc<dyn Connector> = ctx.source()?.into();
    let mut follow = Follow::new(ctx, source, from, FollowTo::Now, apart, end);
    follow.exact = true;
    follow.stop = Some(follow.end.clone());
    follow.run().await
}

impl<'a> Follow<'a> {
    fn new(
        ctx: &'a TaskContext,
        source: Arc<dyn Connector>,
        from: Secured,
        to: FollowTo,
        apart: Apart,
        end: Position,
    ) -> Follow<'a> {
        Follow {
            ctx,
            show: Show::new(ctx, Arc::clone(&source)),
            source,
            from,
            to,
            stop: None,
            end,
            ahead: None,
            in_order: BTreeSet::new(),
            moved: Instant::now(),
            apart,
            strangers: BTreeSet::new(),
            looked: None,
            exact: false,
            closely: false,
            types: labels::planned(ctx),
            revised: None,
        }
    }

    /// Applies changes until the task is finished, retrying after transient errors.
    async fn run(mut self) -> Result<TaskResult> {
        let patience = Duration::from_millis(limits::FOLLOW_PATIENCE_MS);
        let mut attempt = 0;
        loop {
            let began = Instant::now();
            let error = match self.once().await {
                Ok(Some(mark)) => {
                    return Ok(match self.revised {
                        Some(objects) => TaskResult::Revised(Box::new(mark), objects),
                        None => TaskResult::Followed(Box::new(mark)),
                    });
                }
                Ok(None) => continue,
                Err(error) => error,
            };
            if self.has_other_labels(&error).await || self.was_redefined(&error).await {
                continue;
            }
            if error.class != ErrorClass::Transient || self.moved.elapsed() > patience {
                return Err(error);
            }
            attempt = if self.moved > began { 1 } else { attempt + 1 };
            tracing::warn!(lease = %self.ctx.lease, attempt, %error, "CDC failed with a transient error; resuming from the checkpoint");
            self.show.warn(Some(error.failure.what.clone()));
            sleep(Duration::from_millis(retry::wait_ms(
                attempt,
                u64::from(attempt),
            )))
            .await;
        }
    }

    fn strict(&self) -> bool {
        self.to != FollowTo::EndOfCopy
    }

    /// Opens a stream at the target's checkpoint and applies its changes. Returns the final
    /// checkpoint, or `None` if the stream must be reopened, for example after a schema change.
    async fn once(&mut self) -> Result<Option<Mark>> {
        let opening = ApplyBuffer::open(self.ctx, self.strict(), &self.from, &self.apart);
        let mut buffer = self.ctx.meter.timed(Wait::Target, opening).await?;
        buffer
            .table_editor()
            .detach_removed_partitions(self.ctx)
            .await?;
        if self.strict() || self.is_there(&buffer.checkpoint().position) {
            Box::pin(buffer.clean_up_orphans(self.source.followable()?)).await?;
        }
        self.show.applied(buffer.checkpoint());
        self.looked = None;
        let is_last = matches!(self.to, FollowTo::Now | FollowTo::BeforeCutover);
        // The keys created after the copy must be those that the source has at that time.
        let makes_keys = self.to == FollowTo::EndOfCopy && redefine::is_asked(self.ctx)?;
        let is_to_look = (is_last && !self.exact && self.may_grow()) || makes_keys;
        if is_to_look && self.look_at_tables(&mut buffer).await? {
            return Ok(None);
        }
        if self.has_news(&buffer) {
            return Ok(Some(buffer.checkpoint().clone()));
        }
        buffer.prepare(self.hold().await?, self.in_order.clone());
        let checkpoints = &buffer.checkpoints;
        let mut request = checkpoints.stream_request(self.ctx, &self.from.identity, buffer.plans());
        request.strangers.extend(self.strangers.iter().cloned());
        let opening = self.source.followable()?.changes(request);
        let mut stream = self.ctx.meter.timed(Wait::Source, opening).await?;
        // Check this only after the stream has verified the server's identity. Another server's log
        // may end earlier.
        if self.is_there(&buffer.checkpoint().position) {
            return Ok(Some(buffer.checkpoint().clone()));
        }
        if self.to != FollowTo::Open && !self.exact {
            // Read the end after opening the stream, so that schema changes detected on opening lie
            // before it.
            self.end = self.source.followable()?.log_end().await?;
            self.stop = Some(self.end.clone());
            buffer.checkpoints.record_end_time();
        }
        if let Some(stop) = &self.stop {
            stream.tell_at(stop.order);
        }
        let mut reading = Reading::start(stream);
        let followed = self.follow(&mut buffer, &mut reading).await;
        reading.end().await;
        if let Some(no) = buffer.order_conflict() {
            self.in_order.insert(no);
            return Ok(None);
        }
        if let (Some(no), Err(refused)) = (buffer.rereader.failed_table(), &followed) {
            drop(buffer);
            return Box::pin(self.without_unread(no, refused.clone())).await;
        }
        match followed? {
            Pause::There => {
                Box::pin(buffer.clean_up_orphans(self.source.followable()?)).await?;
                buffer.finish().await.map(Some)
            }
            Pause::Again => Ok(None),
            Pause::Drift(drift) => {
                self.drifted(&mut buffer, &drift).await?;
                Ok(self.has_news(&buffer).then(|| buffer.checkpoint().clone()))
            }
        }
    }

    /// Opens the source snapshot needed to replay changes made during the copy. The replay
    /// continues past that snapshot. Returns `None` in strict mode.
    async fn hold(&self) -> Result<Option<Held>> {
        if self.strict() {
            Ok(None)
        } else {
            self.source.followable()?.hold().await
        }
    }

    /// Returns whether the task must end to report newly suspended or new tables, which the leader
    /// learns only from task results. A task with a stop position continues to it instead.
    fn has_news(&self, buffer: &ApplyBuffer<'_>) -> bool {
        let found = &buffer.checkpoint().apart;
        let aside = found
            .aside
            .keys()
            .any(|no| !self.apart.aside.contains_key(no));
        self.to == FollowTo::Open && (aside || !found.newcomers.is_subset(&self.apart.newcomers))
    }

    /// Polls the source's catalog for changed definitions and for new tables that match the job's
    /// patterns. Returns whether any definition changed, in which case the apply buffer must be
    /// reopened.
    async fn look_at_tables(&mut self, buffer: &mut ApplyBuffer<'_>) -> Result<bool> {
        let ctx = self.ctx;
        let looking = self.source.inspect(Role::Source, &ctx.job.spec);
        let seen = ctx.meter.timed(Wait::Source, looking).await?;
        self.looked = Some(Instant::now());
        let (plan, tables) = (ctx.plan()?, seen.tables.clone());
        let cuts_over = self.to == FollowTo::BeforeCutover;
        if self.to != FollowTo::Open && revision::is_asked(plan, &ctx.job.spec) {
            // The final schema verification reports planning errors.
            let now = catalogue::replan(ctx, seen).ok();
            self.revised = now.and_then(|(now, _)| revision::of(plan, now.objects));
        }
        // Tables are never reloaded during a cutover, which reports the remaining differences
        // instead.
        let mut redefined =
            redefine::is_asked(ctx)? && redefine::carry(ctx, buffer, &tables, !cuts_over).await?;
        if !redefined && cuts_over && definitions::makes_keys(plan, &ctx.job.spec) {
            redefined = redefine::note_keys(ctx, buffer, &tables).await?;
        }
        if self.strict() {
            let newcomers = look::among(ctx, tables, &buffer.existing_plans())?;
            buffer.table_editor().record_new_tables(newcomers).await?;
        }
        Ok(redefined)
    }

    /// Checks whether the target rejected a row because of a constraint that the source has
    /// dropped. Returns true if a table was altered or suspended, so that CDC can retry.
    async fn was_redefined(&mut self, refused: &Error) -> bool {
        let is_of_table = refused.class == ErrorClass::Permanent && refused.failure.table.is_some();
        let looked = async {
            if !is_of_table || self.exact || !redefine::is_asked(self.ctx)? {
                return Ok(false);
            }
            let mut buffer =
                ApplyBuffer::open(self.ctx, self.strict(), &self.from, &self.apart).await?;
            self.look_at_tables(&mut buffer).await
        };
        looked.await.unwrap_or_else(|error| {
            tracing::warn!(lease = %self.ctx.lease, %error, "cannot inspect the source's table definitions");
            false
        })
    }

    /// Returns whether a continuous CDC task should poll the source's catalog. Reading a large
    /// catalog is slow, so the task polls once after catching up, and with `--drift apply` also
    /// periodically while idle.
    fn is_to_look(&self, idle: bool) -> bool {
        let every = Duration::from_millis(limits::LOOK_FOR_TABLES_MS);
        let spec = &self.ctx.job.spec;
        let is_due = self.looked.is_none_or(|looked| {
            idle && spec.drift == DriftMode::Apply && looked.elapsed() >= every
        });
        is_due && self.to == FollowTo::Open && self.may_grow()
    }

    /// Returns whether the job must pick up new source tables. Reloads and reverse replication have
    /// a fixed table list, and inspecting a thousand tables would add seconds to a cutover's write
    /// downtime.
    fn may_grow(&self) -> bool {
        let spec = &self.ctx.job.spec;
        spec.reload.is_none() && spec.reverse.is_none()
    }

    fn is_there(&self, position: &Position) -> bool {
        let there = |stop: &Position| position.order >= stop.order;
        self.stop.as_ref().is_some_and(there)
    }

    /// Returns whether the task has reached its stop position and, unless it must stop exactly
    /// there, every position at which values were read directly from the source.
    fn is_done(&self, buffer: &ApplyBuffer<'_>) -> bool {
        self.is_there(&buffer.pending().position) && (self.exact || buffer.covers_rereads())
    }

    async fn follow(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        reading: &mut Reading,
    ) -> Result<Pause> {
        let mut noted = Instant::now();
        loop {
            let mut next = Some(self.ctx.meter.timed(Wait::Source, reading.next()).await?);
            // Buffer events until a transaction ends and either no event is ready or the buffer is
            // full.
            let (mut idle, mut within) = (false, false);
            let (mut pause, mut beyond) = (None, false);
            let gathering = Instant::now();
            while let Some(mut event) = next.take() {
                if self.exact && !within && !self.limit_to_end(&mut event)? {
                    beyond = true;
                    break;
                }
                let ended = matches!(event, Event::Commit { .. } | Event::Idle { .. });
                idle = matches!(event, Event::Idle { .. });
                pause = self.altered(&event, within);
                match pause {
                    Some(Pause::Again) => return Ok(Pause::Again),
                    Some(_) => break,
                    None => within = !ended,
                }
                self.take(buffer, event).await?;
                let enough = ended && (buffer.is_full() || self.is_done(buffer));
                if !enough {
                    next = if ended {
                        let committed_at = buffer.pending().committed_at;
                        let behind = buffer.has_work() && self.show.is_behind(committed_at);
                        more(reading, gathering, behind).await
                    } else {
                        Some(self.ctx.meter.timed(Wait::Source, reading.next()).await?)
                    };
                }
            }
            self.show.read(buffer.pending().counts);
            let due = noted.elapsed() >= Duration::from_millis(limits::FOLLOW_IDLE_MARK_MS)
                || (idle && self.closely);
            let there = beyond || self.is_done(buffer);
            let wants_checkpoint = due || there || pause.is_some();
            if buffer.should_commit() || (wants_checkpoint && buffer.checkpoints.has_advanced()) {
                self.flush(buffer, reading).await?;
                noted = Instant::now();
            }
            let caught_up = self.report_progress(buffer, idle);
            match pause {
                Some(pause) => return Ok(pause),
                None if there => return Ok(Pause::There),
                None if caught_up && self.is_to_look(idle) => {
                    if self.look_at_tables(buffer).await? {
                        return Ok(Pause::Again);
                    }
                    if self.has_news(buffer) {
                        return Ok(Pause::There);
                    }
                }
                None => {}
            }
        }
    }

    /// Reports progress after a group of events. Returns whether the target has caught up.
    fn report_progress(&mut self, buffer: &ApplyBuffer<'_>, idle: bool) -> bool {
        if idle {
            // An idle event counts as progress: the source is reachable and nothing is pending.
            self.moved = Instant::now();
        }
        if !buffer.has_work() {
            self.show.whole(&buffer.pending().position, idle);
        }
        let caught_up =
            idle || (self.strict() && buffer.checkpoint().position.order >= self.end.order);
        if caught_up {
            self.show.caught_up();
        }
        caught_up
    }

    /// Keeps the position from moving past the end given to [`up_to`]. Returns false if the event
    /// must not be processed.
    ///
    /// This also applies to events without rows: the stream skips a table that is being reloaded,
    /// and the next stream must deliver that table's changes from the end position on.
    fn limit_to_end(&self, event: &mut Event) -> Result<bool> {
        let end = self.end.order;
        let position = match event {
            Event::Begin(origin) => return Ok(origin.order <= end),
            Event::Idle { position } => position,
            Event::Drift(drift) => &mut drift.position,
            Event::Rows(_) | Event::Commit { .. } => return Ok(true),
        };
        if position.order > end
            && let Some(rewound) = self.source.followable()?.rewind(position, end)
        {
            *position = rewound;
        }
        Ok(position.order <= end)
    }

    /// Returns the reason to leave the stream if a schema change must be handled before this event.
    fn altered(&mut self, event: &Event, within: bool) -> Option<Pause> {
        match event {
            Event::Begin(origin) => {
                let is_next = |ahead: &mut Drift| origin.order >= ahead.position.order;
                self.ahead.take_if(is_next).map(Box::new).map(Pause::Drift)
            }
            Event::Drift(found) if within => {
                self.ahead = Some(found.clone());
                Some(Pause::Again)
            }
            Event::Drift(found) => Some(Pause::Drift(Box::new(found.clone()))),
            _ => None,
        }
    }

    async fn take(&mut self, buffer: &mut ApplyBuffer<'_>, event: Event) -> Result<()> {
        match event {
            Event::Begin(origin) => buffer.begin_transaction(&*self.source, &origin),
            Event::Rows(batch) => buffer.add_batch(&*self.source, batch).await,
            Event::Commit { position, at } => {
                self.show.ended(&position, at);
                buffer.end_transaction(position, at).await
            }
            Event::Idle { position } => {
                buffer.advance(position);
                Ok(())
            }
            // The caller handles schema changes.
            Event::Drift(_) => Ok(()),
        }
    }

    /// Commits all buffered changes and the checkpoint in one target transaction, then confirms the
    /// position to the source.
    async fn flush(&mut self, buffer: &mut ApplyBuffer<'_>, reading: &Reading) -> Result<()> {
        let (began, size) = (Instant::now(), buffer.size());
        let writing = buffer.commit();
        self.ctx.meter.timed(Wait::Target, writing).await?;
        self.moved = Instant::now();
        reading.confirm(&buffer.checkpoint().position);
        self.show.applied(buffer.checkpoint());
        self.show.warn(None);
        self.ctx.pass(began.elapsed(), &[End::Target], size).await;
        Ok(())
    }

    /// Handles a schema change and moves the checkpoint past it, or fails with the checkpoint still
    /// before it.
    async fn drifted(&mut self, buffer: &mut ApplyBuffer<'_>, drift: &Drift) -> Result<()> {
        let settled = drift::settle(self.ctx, &*self.source, buffer, drift).await?;
        let before = buffer.checkpoint().position.clone();
        if matches!(settled, Settled::Passed) && drift.position.order <= before.order {
            let why = "the statement's effect cannot be determined from the table's current columns";
            return Err(drift::stop(self.ctx, drift, why));
        }
        if let Settled::Strangers(names) = &settled {
            let known = self.strangers.len();
            self.strangers.extend(names.iter().cloned());
            if self.strangers.len() == known {
                return Err(drift::stop(self.ctx, drift, &drift.why));
            }
        }
        buffer.commit_ddl(&drift.position, settled).await?;
        self.moved = Instant::now();
        self.show.applied(buffer.checkpoint());
        Ok(())
    }
}

/// Returns the next event after a transaction, if one is ready. A lagging task waits briefly for
/// more events, because a large batch costs the target little more than a small one.
async fn more(reading: &mut Reading, gathering: Instant, behind: bool) -> Option<Event> {
    if let Some(event) = reading.at_hand() {
        return Some(event);
    }
    let linger = Duration::from_millis(limits::FOLLOW_LINGER_MS);
    match linger.checked_sub(gathering.elapsed()) {
        Some(left) if behind => timeout(left, reading.event()).await.ok().flatten(),
        _ => None,
    }
}
