//! Model of the leader loop. Runs the production `intake`, `decide_commits_and_plans`, `schedule`
//! and `directives` on the leader's view of its workers.

use common::base::id::Millis;
use common::base::limits::Limits;
use common::protocol::messages::Directives;
use control::scheduling::cluster_observations::WorkerView;
use control::scheduling::failure_detector::WorkerHealth;
use control::scheduling::two_phase_commit::decide_commits_and_plans;
use control::state::State;

use super::raft_model::{CoordinatorNode, ModelCluster, Proposal, StreamId};

/// Maximum interval at which unchanged directives are sent again.
const REPEAT_MS: u64 = 500;

impl ModelCluster {
    /// Creates the leader's next proposal and returns its id. Returns `None` if there is nothing to
    /// propose or a proposal is still pending.
    pub fn propose(&mut self, at: usize, now: u64) -> Option<u64> {
        let is_leader = self.leader == Some(at);
        let ModelCluster {
            nodes,
            state,
            limits,
            seed,
            bugs,
            ..
        } = self;
        let node = &mut nodes[at];
        if !node.is_running() || node.leading.is_none() || node.proposing.is_some() {
            return None;
        }
        let clock = node.clock(now);
        let stale = node.stale_state.take();
        let known: &State = match (is_leader, &stale) {
            (true, _) => state,
            (false, Some(stale)) => stale,
            (false, None) => return None,
        };
        node.view.now = clock;
        let mut commands = Vec::new();
        for (from, report) in std::mem::take(&mut node.unread) {
            let worker = known.worker_of(&report.hello);
            commands.extend(bugs.intake(known, &report));
            let Some(worker) = worker else {
                node.unread.insert(from, report);
                continue;
            };
            node.detector.heard(worker, clock);
            if let Some(seen) = node.view.workers.get_mut(&worker) {
                seen.draining = report.draining;
            }
            if let Some(session) = node.sessions.get_mut(&from) {
                session.worker = Some(worker);
            }
        }
        refresh_view(node, known, clock, limits);
        commands.extend(decide_commits_and_plans(known, *seed));
        commands.extend(bugs.schedule(known, &node.view, limits));
        node.stale_state = stale;
        if commands.is_empty() {
            return None;
        }
        self.next_proposal += 1;
        let id = self.next_proposal;
        self.nodes[at].proposing = Some(Proposal { id, commands });
        Some(id)
    }

    /// Returns the directives that are due for each worker stream.
    pub fn due_directives(
        &mut self,
        at: usize,
        now: u64,
        ahead: Option<&State>,
    ) -> Vec<(StreamId, Directives)> {
        let is_leader = self.leader == Some(at);
        let ModelCluster {
            nodes,
            state,
            limits,
            ..
        } = self;
        let node = &mut nodes[at];
        let Some(term) = node.leading.filter(|_| node.is_running()) else {
            return Vec::new();
        };
        let stale = node.stale_state.take();
        let known: Option<&State> = match (is_leader, &stale) {
            (true, _) => Some(ahead.unwrap_or(state)),
            (false, stale) => stale.as_deref(),
        };
        let mut due = Vec::new();
        if let Some(known) = known {
            for (stream, session) in &mut node.sessions {
                let Some(worker) = session.worker else {
                    continue;
                };
                if known.worker(worker).is_none() {
                    session.worker = None;
                    continue;
                }
                let outline = control::scheduling::directives::directive_summary(known, worker);
                let same = session
                    .sent
                    .as_ref()
                    .is_some_and(|(sent, what)| *what == outline && now < sent + REPEAT_MS);
                if same {
                    continue;
                }
                let assigned = control::scheduling::directives::worker_directives(known, worker);
                let self_stop_ms = limits.self_stop_ms();
                let directives = Directives {
                    term,
                    worker,
                    wanted: assigned,
                    self_stop_ms,
                    heard: session.last_seq,
                    keep_ms: limits.keep_ms(),
                    ..Directives::default()
                };
                due.push((*stream, directives));
                session.sent = Some((now, outline));
            }
        }
        node.stale_state = stale;
        due
    }
}

fn refresh_view(node: &mut CoordinatorNode, known: &State, clock: Millis, limits: &Limits) {
    let detector = &mut node.detector;
    node.view.workers.retain(|worker, _| {
        let stays = known.worker(*worker).is_some();
        if !stays {
            detector.forget(*worker);
        }
        stays
    });
    for (worker, _) in known.workers() {
        let health: WorkerHealth = node.detector.health(worker, clock, limits);
        let fresh = || WorkerView::new(health);
        node.view.workers.entry(worker).or_insert_with(fresh).health = health;
    }
}
