//! Calls the webhooks of jobs while this coordinator is the leader.
//!
//! Notifications are level-triggered: a condition is sent if it holds and the replicated state has no
//! record of it, and is recorded afterwards. A leader that fails between the two steps causes a
//! duplicate, never a loss. Each job has at most one delivery in progress, so there is no queue.

pub(crate) mod admission;
mod conditions;
pub(crate) mod delivery;

use std::collections::BTreeSet;
use std::time::Duration;

use common::base::id::{JobId, Millis};
use common::spec::job::NotifyEvent;
use control::state::Command;
use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::FuturesUnordered;
use tokio::time::{MissedTickBehavior, interval, timeout};

use self::conditions::{Action, ConditionMonitor};
use self::delivery::Outcome;
use crate::shared_context::CoordinatorContext;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for the last notifications of a stopping coordinator, whose shutdown waits for 3 s.
const FLUSH_DEADLINE: Duration = Duration::from_millis(2_500);

/// Runs until the coordinator stops.
pub(crate) async fn run(shared: CoordinatorContext) {
    admission::log_invalid_prefixes(shared.allowed_webhooks.as_deref());
    let mut notifier = Notifier::new(shared.clone());
    let mut poll = interval(POLL_INTERVAL);
    poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = shared.stop.cancelled() => break,
            Some(job) = notifier.running.next() => drop(notifier.busy.remove(&job)),
            _ = poll.tick() => notifier.poll(),
        }
    }
    // `sterna clone` stops its coordinator as soon as the job ends.
    if timeout(FLUSH_DEADLINE, notifier.flush()).await.is_err() {
        tracing::error!("stopping before a webhook responded");
    }
}

struct Notifier {
    shared: CoordinatorContext,
    monitor: ConditionMonitor,
    /// The actions in progress. Each returns its job.
    running: FuturesUnordered<BoxFuture<'static, JobId>>,
    busy: BTreeSet<JobId>,
    /// The notifications that were started while the coordinator was stopping.
    flushed: BTreeSet<(JobId, NotifyEvent)>,
}

impl Notifier {
    fn new(shared: CoordinatorContext) -> Notifier {
        Notifier {
            shared,
            monitor: ConditionMonitor::default(),
            running: FuturesUnordered::new(),
            busy: BTreeSet::new(),
            flushed: BTreeSet::new(),
        }
    }

    /// Starts the next action of each job that has none in progress.
    fn poll(&mut self) {
        if !self.shared.role().leading {
            // The next leader repeats any unfinished delivery.
            *self = Notifier::new(self.shared.clone());
            return;
        }
        let (shared, monitor) = (&self.shared, &mut self.monitor);
        let is_stopping = shared.stop.is_cancelled();
        let actions = shared.consensus.with_state(|state| {
            shared.with_view(|view| {
                // Before a leader's first tick, its state may lack the previous leader's records.
                let is_current = view.now != Millis::default() || is_stopping;
                is_current.then(|| monitor.decide(state, view))
            })
        });
        for action in actions.into_iter().flatten() {
            let is_due = !self.busy.contains(&action.job)
                && (!is_stopping || self.flushed.insert((action.job, action.event)));
            if is_due {
                self.busy.insert(action.job);
                self.running.push(perform(shared.clone(), action).boxed());
            }
        }
    }

    async fn flush(&mut self) {
        self.poll();
        while let Some(job) = self.running.next().await {
            self.busy.remove(&job);
            self.poll();
        }
    }
}

/// Sends the action's notification, if it has one, and records the action in the Raft log.
async fn perform(shared: CoordinatorContext, action: Action) -> JobId {
    let Action {
        job,
        event,
        notification,
    } = action;
    if let Some(notification) = &notification
        && delivery::deliver(&shared, job, notification).await == Outcome::Interrupted
    {
        return job;
    }
    let at = notification.map(|notification| notification.body.at_ms);
    // Retry only the record, so that a full state directory does not repeat the notification.
    let mut retry = interval(Duration::from_secs(1));
    while let Err(status) = { shared.propose(Command::RecordNotified { job, event, at }) }.await {
        if status.code() == tonic::Code::NotFound || shared.stop.is_cancelled() {
            break;
        }
        retry.reset();
        retry.tick().await;
    }
    job
}
