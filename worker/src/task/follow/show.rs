//! Reports the progress of a CDC task: change counts, replication lag, and the retention state of
//! the source's change log.

use std::sync::Arc;
use std::time::Duration;

use common::change::{ChangeCounts, Mark, Position};
use common::id::{JobUid, Millis};
use common::limits;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::connector::Connector;
use crate::connector::clock::now_ms;
use crate::meter::Meter;
use crate::unit::TaskContext;

pub struct Show {
    meter: Arc<Meter>,
    began: Option<ChangeCounts>,
    /// The position for which the change log's state is polled.
    position: watch::Sender<Position>,
    _asking: JoinSet<()>,
}

impl Show {
    pub fn new(ctx: &TaskContext, source: Arc<dyn Connector>) -> Show {
        let (position, at) = watch::channel(Position::default());
        let mut asking = JoinSet::new();
        let meter = Arc::clone(&ctx.meter);
        asking.spawn(ask(source, ctx.job.keeper().clone(), at, meter));
        Show {
            meter: Arc::clone(&ctx.meter),
            began: None,
            position,
            _asking: asking,
        }
    }

    /// Converts cumulative change counts to counts since the task started.
    fn since(&mut self, counts: ChangeCounts) -> ChangeCounts {
        let began = *self.began.get_or_insert(counts);
        ChangeCounts {
            transactions: counts.transactions.saturating_sub(began.transactions),
            inserts: counts.inserts.saturating_sub(began.inserts),
            updates: counts.updates.saturating_sub(began.updates),
            deletes: counts.deletes.saturating_sub(began.deletes),
        }
    }

    /// Reports the number of changes read from the log, whether or not they are applied.
    pub fn read(&mut self, counts: ChangeCounts) {
        let counts = self.since(counts);
        self.meter.follow(|progress| progress.read = counts);
    }

    /// Returns whether a transaction committed at this time is old enough for the task to count as
    /// lagging.
    pub fn is_behind(&self, committed_at: Millis) -> bool {
        now_ms().saturating_sub(committed_at.0) > limits::FOLLOW_BEHIND_MS
    }

    /// Records that a complete source transaction was read.
    pub fn ended(&self, position: &Position, committed_at: Millis) {
        self.meter
            .lag(|lag, now| lag.read(position.order, committed_at.0, now));
    }

    /// Records that the target has committed this checkpoint.
    pub fn applied(&mut self, mark: &Mark) {
        let counts = self.since(mark.counts);
        self.meter.lag(|lag, now| lag.applied(mark, now));
        self.meter.follow(|progress| {
            progress.position = mark.position.to_string();
            (progress.read, progress.applied) = (counts, counts);
        });
        self.position.send_replace(mark.position.clone());
    }

    /// Records that the target has all changes up to `reached`. `idle` means that the stream has no
    /// further events.
    pub fn whole(&self, reached: &Position, idle: bool) {
        self.meter.lag(|lag, now| {
            lag.moved(reached.order);
            if idle {
                lag.idle(now);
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
    pub fn caught_up(&self) {
        self.meter.follow(|progress| progress.caught_up = true);
    }

    pub fn warn(&self, warning: Option<String>) {
        self.meter.follow(|progress| progress.warning = warning);
    }
}

/// Polls the state of the source's change log, even while the CDC task is blocked. Also reads the
/// source's clock once.
async fn ask(
    source: Arc<dyn Connector>,
    job: JobUid,
    mut at: watch::Receiver<Position>,
    meter: Arc<Meter>,
) {
    let every = Duration::from_millis(limits::FOLLOW_LOG_STATE_MS);
    // An error means that the task has ended.
    let _ = at
        .wait_for(|position| *position != Position::default())
        .await;
    let mut compared = false;
    loop {
        let position = at.borrow().clone();
        let asked = now_ms();
        if let Ok(log) = source.followable()
            && let Ok(Ok(state)) = timeout(every, log.log_state(&job, &position)).await
        {
            meter.lag(|lag, _| lag.ended(state.end, asked));
            meter.follow(|progress| progress.log = state);
        }
        if !compared && let Ok(Ok(machine)) = timeout(every, source.machine()).await {
            compared = true;
            if let Some(micros) = machine.clock_us {
                let theirs = u64::try_from(micros / 1_000).unwrap_or(0);
                meter.lag(|lag, now| lag.clock(theirs, now));
            }
        }
        sleep(every).await;
    }
}
