//! Reports the progress of a CDC task: change counts, replication lag, and the retention state of
//! the source's change log.

use std::sync::Arc;
use std::time::Duration;

use common::base::id::{JobUid, Millis};
use common::base::limits;
use common::cdc::CdcWarning;
use common::cdc::{ChangeCounts, Checkpoint, Position};
use connector_base::Connector;
use connector_base::shared::clock::now_ms;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::runtime::progress_meter::ProgressMeter;
use crate::runtime::replication_lag::LagTracker;
use crate::runtime::work_unit_context::TaskContext;

pub(super) struct CdcProgressReporter {
    meter: Arc<ProgressMeter>,
    initial_counts: Option<ChangeCounts>,
    /// The position for which the change log's state is polled.
    position: watch::Sender<Position>,
    _poller: JoinSet<()>,
}

impl CdcProgressReporter {
    pub(super) fn new(ctx: &TaskContext, source: Arc<dyn Connector>) -> CdcProgressReporter {
        let (position, at) = watch::channel(Position::default());
        let mut poller = JoinSet::new();
        let meter = Arc::clone(&ctx.meter);
        let (job, offset) = (ctx.job.keeper().clone(), poll_offset(ctx));
        poller.spawn(poll_log_state(source, job, at, meter, offset));
        CdcProgressReporter {
            meter: Arc::clone(&ctx.meter),
            initial_counts: None,
            position,
            _poller: poller,
        }
    }

    /// Converts cumulative change counts to counts since the task started.
    fn counts_since_start(&mut self, counts: ChangeCounts) -> ChangeCounts {
        let initial = *self.initial_counts.get_or_insert(counts);
        ChangeCounts {
            transactions: counts.transactions.saturating_sub(initial.transactions),
            inserts: counts.inserts.saturating_sub(initial.inserts),
            updates: counts.updates.saturating_sub(initial.updates),
            deletes: counts.deletes.saturating_sub(initial.deletes),
        }
    }

    /// Reports the number of changes read from the log, whether or not they are applied.
    pub(crate) fn record_read(&mut self, counts: ChangeCounts) {
        let counts = self.counts_since_start(counts);
        self.meter.update_cdc(|progress| progress.read = counts);
    }

    /// Returns whether a transaction committed at this time is old enough for the task to count as
    /// lagging.
    pub(crate) fn is_behind(&self, committed_at: Millis) -> bool {
        now_ms().saturating_sub(committed_at.0) > limits::FOLLOW_BEHIND_MS
    }

    /// Records that a complete source transaction was read.
    pub(crate) fn record_transaction(&self, position: &Position, committed_at: Millis) {
        self.meter
            .update_lag(|lag, now| lag.record_read(position.order, committed_at.0, now));
    }

    /// Records that the target has committed this checkpoint.
    pub(crate) fn record_applied(&mut self, checkpoint: &Checkpoint) {
        let counts = self.counts_since_start(checkpoint.counts);
        self.meter
            .update_lag(|lag, now| lag.record_applied(checkpoint, now));
        self.meter.update_cdc(|progress| {
            progress.position = checkpoint.position.to_string();
            (progress.read, progress.applied) = (counts, counts);
        });
        self.position.send_replace(checkpoint.position.clone());
    }

    /// Records that the target has all changes up to `reached`. `idle` means that the stream has no
    /// further events.
    pub(crate) fn record_synced(&self, reached: &Position, idle: bool) {
        self.meter.update_lag(|lag, now| {
            lag.advance_to(reached.order);
            if idle {
                lag.record_idle(now);
            }
        });
        self.position.send_if_modified(|position| {
            let moved = position.order < reached.order;
            if moved {
                position.clone_from(reached);
            }
            moved
        });
    }

    /// Reports that the target is transactionally consistent and has reached a recent end of the
    /// change log.
    pub(crate) fn set_caught_up(&self) {
        self.meter.update_cdc(|progress| progress.caught_up = true);
    }

    /// Counts the time until the next checkpoint as lag.
    pub(crate) fn record_schema_change(&self) {
        self.meter.update_lag(LagTracker::record_schema_change);
    }

    pub(crate) fn set_warning(&self, warning: Option<String>) {
        self.meter
            .update_cdc(|progress| progress.warning = warning.map(CdcWarning::Retrying));
    }
}

/// Returns the delay that spreads the polls of a group. Each poll takes a connection, and the
/// streams of a group start at the same moment.
fn poll_offset(ctx: &TaskContext) -> Duration {
    let group = ctx.job.spec.group.as_ref();
    Duration::from_millis(group.map_or(0, |group| {
        limits::FOLLOW_LOG_STATE_MS * group.index as u64 / group.members.len() as u64
    }))
}

/// Polls the state of the source's change log, even while the CDC task is blocked. Also reads the
/// source's clock once. `offset` delays the second poll.
async fn poll_log_state(
    source: Arc<dyn Connector>,
    job: JobUid,
    mut at: watch::Receiver<Position>,
    meter: Arc<ProgressMeter>,
    mut offset: Duration,
) {
    let every = Duration::from_millis(limits::FOLLOW_LOG_STATE_MS);
    // An error means that the task has ended.
    let _ = at
        .wait_for(|position| *position != Position::default())
        .await;
    let mut compared = false;
    loop {
        let position = at.borrow().clone();
        let sampled_at = now_ms();
        if let Ok(log) = source.change_log()
            && let Ok(Ok(state)) = timeout(every, log.log_state(&job, &position)).await
        {
            meter.update_lag(|lag, _| lag.record_log_end(state.end, sampled_at));
            meter.update_cdc(|progress| progress.log = state);
        }
        if !compared && let Ok(Ok(machine)) = timeout(every, source.monitor().host_info()).await {
            compared = true;
            if let Some(micros) = machine.clock_us {
                let source_ms = u64::try_from(micros / 1_000).unwrap_or(0);
                meter.update_lag(|lag, now| lag.record_source_clock(source_ms, now));
            }
        }
        sleep(every + std::mem::take(&mut offset)).await;
    }
}
