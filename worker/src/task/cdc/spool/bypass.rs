//! The bypass keeps the other tables flowing while the checkpoint waits for one that is being altered
//! or synced. It applies their changes from the spool, in a session with a fence of its own.
//!
//! The bypass handles rows only. A table with a schema change or an error leaves it, and waits for
//! the CDC task as if there were no bypass. So do all tables if the bypass fails.
//!
//! Invariants:
//!
//! - Each task that takes the CDC fence while the spool is open also takes the fence of the bypass.
//! - The CDC task stops the bypass before it passes the bypass's position. It therefore knows of each
//!   change whether the bypass has applied it, and trims no row that the bypass needs.

use std::collections::BTreeSet;
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::base::retry;
use common::cdc::{LogOrder, Position, StartPosition};
use common::throttle::MonitoredSide;
use connector_base::api::change_stream_and_applier::{BYPASS_LANE, ChangeEvent};
use connector_base::shared::lock_yield::LockOwner;
use connector_base::{Error, Result};
use futures::FutureExt;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::reader::SpoolReader;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::buffer::ApplyBuffer;
use crate::task::cdc::apply::bypass_progress::BypassProgress;
use crate::task::cdc::apply::target_session::lane_session;
use crate::task::inspect::superseded::ActiveSideWatch;

/// Interval at which an idle bypass looks for new rows of the spool.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest time between commits while the bypass reads only the changes of waiting tables.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Number of transient errors without progress after which the bypass gives up.
const ATTEMPTS_MAX: u16 = 10;

/// The inputs of a bypass.
pub(crate) struct BypassRequest {
    pub from: StartPosition,
    /// The tables that must wait, in addition to those that the checkpoint lists as suspended.
    pub waiting: BTreeSet<TableNo>,
}

impl BypassRequest {
    /// Returns a request in which no table waits yet, unless the job cannot have a bypass.
    pub(crate) fn new(ctx: &TaskContext, from: &StartPosition) -> Option<BypassRequest> {
        let is_possible = ctx.plan().ok()?.supports_bypass(&ctx.job.spec);
        is_possible.then(|| BypassRequest {
            from: from.clone(),
            waiting: BTreeSet::new(),
        })
    }

    /// Returns a request in which the tables of the running sync wait, unless all tables must.
    pub(crate) fn for_sync(ctx: &TaskContext, from: &StartPosition) -> Option<BypassRequest> {
        let (sync, plan) = (ctx.job.sync.as_ref()?, ctx.plan().ok()?);
        let mut request = Self::new(ctx, from).filter(|_| sync.spares_tables(plan))?;
        request.waiting.extend(sync.tables.keys());
        Some(request)
    }
}

/// A handle to the bypass of a job. Dropping it stops the bypass.
pub(super) struct Bypass {
    ctx: TaskContext,
    progress: watch::Sender<BypassProgress>,
    task: JoinSet<()>,
}

impl Bypass {
    pub(super) fn new(ctx: &TaskContext) -> Bypass {
        Bypass {
            // The CDC task counts and reports the changes when the checkpoint passes them.
            ctx: TaskContext {
                meter: Default::default(),
                ..ctx.clone()
            },
            progress: watch::Sender::default(),
            task: JoinSet::new(),
        }
    }

    /// Returns the committed progress.
    pub(super) fn progress(&self) -> watch::Receiver<BypassProgress> {
        self.progress.subscribe()
    }

    pub(super) fn is_running(&self) -> bool {
        !self.task.is_empty()
    }

    pub(super) fn start(&mut self, request: BypassRequest) {
        let (ctx, progress) = (self.ctx.clone(), self.progress.clone());
        let running = async move {
            let error = BypassTask::new(&ctx, request, progress).run().await;
            tracing::warn!(lease = %ctx.lease, %error, "all tables wait for the one that is being altered or synced");
        };
        self.task.spawn(match LockOwner::current() {
            Some(owner) => owner.scope(running).boxed(),
            None => running.boxed(),
        });
    }

    /// Ends the bypass, whichever worker runs it. Returns whether it has got beyond `checkpoint`.
    pub(super) async fn stop(&mut self, checkpoint: &Position) -> Result<bool> {
        self.task.shutdown().await;
        let stored = lane_session(&self.ctx, BYPASS_LANE).await?.begin().await?;
        let progress = BypassProgress::resume(&stored, checkpoint)?;
        let is_ahead = progress.position.order > checkpoint.order;
        self.progress.send_replace(progress);
        Ok(is_ahead)
    }

    /// Stops a running bypass unless it has reached `order`.
    pub(super) async fn stop_before(&mut self, order: LogOrder) -> Result<()> {
        if self.is_running() && self.progress.borrow().position.order < order {
            self.stop(&Position::default()).await?;
        }
        Ok(())
    }
}

struct BypassTask<'a> {
    ctx: &'a TaskContext,
    request: BypassRequest,
    progress: watch::Sender<BypassProgress>,
    /// Tables whose changes must be applied in log order.
    in_order: BTreeSet<TableNo>,
    active_side: ActiveSideWatch,
}

impl<'a> BypassTask<'a> {
    fn new(
        ctx: &'a TaskContext,
        request: BypassRequest,
        progress: watch::Sender<BypassProgress>,
    ) -> Self {
        BypassTask {
            ctx,
            request,
            progress,
            in_order: BTreeSet::new(),
            active_side: ActiveSideWatch::start(),
        }
    }

    /// Applies changes until an error concerns more than one table.
    async fn run(mut self) -> Error {
        let mut attempt = 0;
        loop {
            let before = self.progress.borrow().position.order;
            let Err(error) = Box::pin(self.run_session()).await else {
                continue;
            };
            let has_advanced = self.progress.borrow().position.order > before;
            attempt = if has_advanced { 1 } else { attempt + 1 };
            if error.class != ErrorClass::Transient || attempt > ATTEMPTS_MAX {
                return error;
            }
            sleep(Duration::from_millis(retry::backoff_ms(attempt, 0))).await;
        }
    }

    /// Applies changes until another table must wait or be applied in log order. The changes since the
    /// last commit are then discarded.
    async fn run_session(&mut self) -> Result<()> {
        let BypassRequest { from, waiting } = &self.request;
        let mut buffer = Box::new(ApplyBuffer::open_bypass(self.ctx, from, waiting).await?);
        buffer.prepare(None, self.in_order.clone());
        let applied = self.apply_spool(&mut buffer).await;
        if let Some(table) = buffer.order_conflict()
            && self.in_order.insert(table)
        {
            return Ok(());
        }
        let (tables, error) = match applied {
            Ok(tables) => (
                tables,
                Error::permanent(Code::SchemaDrift, "a schema change"),
            ),
            Err(error) if error.class == ErrorClass::Permanent => {
                (Vec::from_iter(buffer.failed_table(&error)), error)
            }
            Err(error) => return Err(error),
        };
        let count = self.request.waiting.len();
        for table in tables {
            self.request.waiting.insert(table);
            let table = buffer.plan(table).map(|plan| plan.source.full_name());
            tracing::info!(lease = %self.ctx.lease, table, why = error.failure.what, "a table waits for the one that is being altered or synced");
        }
        (self.request.waiting.len() > count)
            .then_some(())
            .ok_or(error)
    }

    /// Returns the tables of the first schema change.
    async fn apply_spool(&mut self, buffer: &mut ApplyBuffer<'_>) -> Result<Vec<TableNo>> {
        let (ctx, checkpoints) = (self.ctx, &buffer.checkpoints);
        let request = checkpoints.stream_request(ctx, &self.request.from.identity, buffer.plans());
        let mut reader = SpoolReader::open(ctx, &request, &checkpoints.schema().history).await?;
        reader.skip_rows_before(checkpoints.bypass.as_ref().map_or(0, |at| at.next_row));
        let (source, mut committed_at) = (ctx.source()?, Instant::now());
        loop {
            let is_due = match reader.next().await? {
                Some(ChangeEvent::Drift(change)) => return Ok(change.tables),
                Some(event) => {
                    let is_end = event.ends_transaction();
                    if !buffer.is_in_transaction() && self.active_side.is_due() {
                        Box::pin(self.active_side.check(ctx)).await?;
                    }
                    buffer.add_event(&*source, event).await?;
                    is_end && (buffer.is_full() || committed_at.elapsed() >= COMMIT_INTERVAL)
                }
                None if buffer.checkpoints.has_advanced() => true,
                None => {
                    sleep(POLL_INTERVAL).await;
                    false
                }
            };
            if is_due {
                let next_row = reader.pass_frames(buffer.pending().position.order);
                self.commit(buffer, next_row).await?;
                committed_at = Instant::now();
            }
        }
    }

    async fn commit(&self, buffer: &mut ApplyBuffer<'_>, next_row: Option<u32>) -> Result<()> {
        if let Some((progress, next_row)) = buffer.checkpoints.bypass.as_mut().zip(next_row) {
            progress.next_row = next_row;
        }
        buffer.start_commit().await?;
        let cost = buffer.finish_commit().await?;
        if let Some((progress, cost)) = buffer.checkpoints.bypass.clone().zip(cost) {
            self.progress.send_replace(progress);
            self.ctx
                .wait_for_throttle(cost.duration, &[MonitoredSide::Target], cost.size)
                .await;
        }
        Ok(())
    }
}
