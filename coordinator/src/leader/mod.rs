//! The leader loop, which is the coordinator's only control loop.
//!
//! Each tick starts on a worker report, a state change or a timer. It derives commands from the
//! state and the cluster view, proposes them to Raft, and sends directives to the workers. Nothing
//! is kept between terms: the replicated state holds everything durable, and workers repeat their
//! reports.

mod background_planning;
pub(crate) mod worker_sessions;

use std::sync::atomic::Ordering;
use std::time::Duration;

use common::base::fault_injection::Fault;
use common::base::limits::TICK_MS;
use control::scheduling::cluster_observations::ClusterView;
use control::scheduling::failure_detector::WorkerHealth;
use control::scheduling::leader_command_batch::build_proposal;
use control::state::{Command, State};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use uuid::Uuid;

use self::worker_sessions::{LeaderState, SessionEvent};
use crate::fault_injection;
use crate::raft::{ProposeError, RaftRole};
use crate::shared_context::CoordinatorContext;

/// Delay before a rejected proposal is retried, for example while the disk is full.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of reports processed before a proposal. Large batches share one disk sync, but
/// 1,000 reports take 20 ms to process (both measured).
const REPORTS_PER_TICK: usize = 512;
/// A leader that has proposed nothing for this long confirms its leadership with a quorum.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);

/// The control loop that schedules work while this coordinator is the Raft leader.
pub(crate) struct LeaderLoop {
    shared: CoordinatorContext,
    inbox: mpsc::Receiver<SessionEvent>,
    role: watch::Receiver<RaftRole>,
}

/// The outcome of one iteration of the leader loop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TickOutcome {
    /// There was nothing to propose.
    Idle,
    Applied,
    /// The proposal was rejected and should be retried after a delay.
    Refused,
    /// This coordinator is no longer the leader.
    LeadershipLost,
}

impl LeaderLoop {
    pub(crate) fn new(
        shared: CoordinatorContext,
        inbox: mpsc::Receiver<SessionEvent>,
    ) -> LeaderLoop {
        let role = shared.consensus.role();
        LeaderLoop {
            shared,
            inbox,
            role,
        }
    }

    /// Runs until the coordinator stops.
    pub(crate) async fn run(mut self) {
        let stop = self.shared.stop.clone();
        while !stop.is_cancelled() {
            let role = self.role.borrow_and_update().clone();
            if role.leading {
                tracing::info!(term = role.term, "became the leader");
                let planning = background_planning::plan_large_jobs(self.shared.clone());
                // Cancelling is safe: the next leader derives any unfinished work from the state.
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = self.run_term(role.term) => {}
                    () = planning => {}
                }
                self.shared
                    .with_view_mut(|view| *view = ClusterView::default());
                tracing::info!(term = role.term, "no longer the leader");
                // During a leadership transfer, proposals fail before the role changes.
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = sleep(Duration::from_millis(TICK_MS)) => {}
                }
                continue;
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = self.role.changed() => if changed.is_err() { return },
                // The session connected outside a term of leadership. Dropping its sender closes
                // it.
                said = self.inbox.recv() => if said.is_none() { return },
            }
        }
    }

    /// Runs one term as leader with a new [`LeaderState`]. Returning closes all worker sessions.
    async fn run_term(&mut self, term: u64) {
        if !self.begin_term().await {
            return;
        }
        let log = self.shared.consensus.with_state(State::now);
        self.shared.clock.start_term(log);
        let mut leader = LeaderState::new(term);
        let mut applied = self.shared.consensus.applied();
        let mut confirmed_at = Instant::now();
        let mut tick = interval(Duration::from_millis(TICK_MS));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                changed = self.role.changed() => if changed.is_err() { return },
                said = self.inbox.recv() => match said {
                    Some(said) => leader.handle_event(said, self.shared.clock.now()),
                    None => return,
                },
                _ = applied.changed() => {}
                _ = tick.tick() => {}
            }
            if !self.is_leader_in(term) {
                return;
            }
            applied.mark_unchanged();
            match self.tick_until_idle(&mut leader).await {
                TickOutcome::LeadershipLost => return,
                TickOutcome::Applied => confirmed_at = Instant::now(),
                TickOutcome::Refused => {
                    self.send_directives(&mut leader).await;
                    sleep(RETRY_DELAY).await;
                }
                TickOutcome::Idle if confirmed_at.elapsed() >= CONFIRM_INTERVAL => {
                    // A leader that has lost its quorum must release its workers so that they can
                    // find the new leader.
                    if self.shared.confirm_leadership().await.is_err() {
                        return;
                    }
                    confirmed_at = Instant::now();
                }
                TickOutcome::Idle => {}
            }
            self.send_directives(&mut leader).await;
        }
    }

    /// Confirms leadership and waits until the state includes everything that earlier leaders
    /// committed. Returns false on failure.
    async fn begin_term(&mut self) -> bool {
        let lost = fault_injection::inject(Fault::LeaderBeforeBegin).await;
        let confirmed = !lost && self.shared.confirm_leadership().await.is_ok();
        if !confirmed {
            while self.inbox.try_recv().is_ok() {}
        }
        confirmed
    }

    fn is_leader_in(&mut self, term: u64) -> bool {
        let role = self.role.borrow_and_update();
        role.leading && role.term == term
    }

    /// Runs ticks until there is nothing left to propose or a proposal fails.
    async fn tick_until_idle(&mut self, leader: &mut LeaderState) -> TickOutcome {
        let mut outcome = TickOutcome::Idle;
        loop {
            let now = self.shared.clock.now();
            for _ in 0..REPORTS_PER_TICK {
                match self.inbox.try_recv() {
                    Ok(event) => leader.handle_event(event, now),
                    Err(_) => break,
                }
            }
            match self.tick(leader).await {
                TickOutcome::Idle => return outcome,
                TickOutcome::Applied => outcome = TickOutcome::Applied,
                other => return other,
            }
            // Send directives now, so that workers need not wait until all work is assigned.
            self.send_directives(leader).await;
        }
    }

    async fn tick(&mut self, leader: &mut LeaderState) -> TickOutcome {
        let now = self.shared.clock.now();
        let shared = self.shared.clone();
        // Time only the computation, not the wait for the state lock.
        let derive = |state: &State| {
            let started = Instant::now();
            let commands = shared.with_view_mut(|view| {
                let received = leader.process_reports(state, view, now, &shared.limits);
                let mut commands =
                    build_proposal(state, view, &shared.limits, random_seed(), received);
                commands.extend(view.throttles.notes(state, now));
                commands
            });
            shared
                .counters
                .ticks
                .observe(started.elapsed().as_secs_f64());
            commands
        };
        let commands = self.shared.consensus.with_state(derive);
        if commands.is_empty() {
            return TickOutcome::Idle;
        }
        self.wait_for_drill().await;
        let is_switch = |command: &Command| matches!(command, Command::SwitchAuthority { .. });
        let switches = commands.iter().any(is_switch);
        if fault_injection::inject(Fault::LeaderBeforePropose).await
            || (switches && fault_injection::inject(Fault::CutoverBeforeSwitch).await)
        {
            return TickOutcome::Refused;
        }
        match self.propose(commands).await {
            TickOutcome::Applied => {}
            other => return other,
        }
        if fault_injection::inject(Fault::LeaderAfterPropose).await
            || (switches && fault_injection::inject(Fault::CutoverAfterSwitch).await)
        {
            return TickOutcome::LeadershipLost;
        }
        TickOutcome::Applied
    }

    /// Counts the workers that `commands` remove because their leases expired, excluding clean
    /// shutdowns.
    fn count_expired_workers(&self, commands: &[Command]) -> u64 {
        self.shared.with_view(|view| {
            let is_silent = |command: &&Command| match command {
                Command::LoseWorker { worker, .. } => {
                    let seen = view.workers.get(worker);
                    seen.is_some_and(|seen| seen.health == WorkerHealth::Lost)
                }
                _ => false,
            };
            commands.iter().filter(is_silent).count() as u64
        })
    }

    async fn propose(&mut self, commands: Vec<Command>) -> TickOutcome {
        let tally = self.shared.counters.clone();
        let lost = self.count_expired_workers(&commands);
        let proposal = self
            .shared
            .consensus
            .propose(commands, self.shared.clock.now());
        let answers = match self.with_lease_timeout(proposal).await {
            Ok(answers) => answers,
            Err(ProposeError::Refused(what) | ProposeError::Internal(what)) => {
                tracing::error!(what, "the leader's commands could not be applied");
                return TickOutcome::Refused;
            }
            Err(ProposeError::StorageFull(what)) => {
                if !tally.storage_full.swap(true, Ordering::Relaxed) {
                    tracing::error!(what, "the state directory is full; workers keep running");
                }
                return TickOutcome::Refused;
            }
            Err(error) => {
                tracing::info!(?error, "Raft proposal failed");
                return TickOutcome::LeadershipLost;
            }
        };
        tally.storage_full.store(false, Ordering::Relaxed);
        tally.lease_expirations.fetch_add(lost, Ordering::Relaxed);
        for answer in answers {
            match answer {
                Ok(_) => tally.commands_applied.fetch_add(1, Ordering::Relaxed),
                Err(rejected) => {
                    tracing::debug!(%rejected, "outdated command rejected");
                    tally.commands_rejected.fetch_add(1, Ordering::Relaxed)
                }
            };
        }
        TickOutcome::Applied
    }

    /// Waits at most one lease period for a proposal, so that an unresponsive quorum cannot block
    /// the loop and its sessions.
    async fn with_lease_timeout<T>(
        &self,
        proposal: impl Future<Output = Result<T, ProposeError>>,
    ) -> Result<T, ProposeError> {
        let deadline = Duration::from_millis(self.shared.limits.lease_ms);
        let answer = timeout(deadline, proposal).await;
        answer.unwrap_or(Err(ProposeError::NotLeader(None)))
    }

    async fn wait_for_drill(&self) {
        let consensus = &self.shared.consensus;
        fault_injection::wait_for_drill(consensus.with_state(fault_injection::drill_step)).await;
    }

    async fn send_directives(&self, leader: &mut LeaderState) {
        // The entry that starts a cutover step may also assign its tasks.
        self.wait_for_drill().await;
        let limits = &self.shared.limits;
        let consensus = &self.shared.consensus;
        let now = self.shared.clock.now();
        let members = consensus.members();
        let derive = |state: &State| {
            self.shared
                .with_view_mut(|view| leader.pending_directives(state, view, now, limits, &members))
        };
        let due = consensus.with_state(derive);
        // Directives that are not sent remain pending for the next tick.
        if !due.is_empty() && !fault_injection::inject(Fault::LeaderBeforeDirectives).await {
            leader.send(due);
        }
    }
}

fn random_seed() -> u64 {
    Uuid::now_v7().as_u64_pair().1
}
