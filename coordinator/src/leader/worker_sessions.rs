//! The leader's in-memory state for one term: worker sessions, their latest reports and the failure
//! detector.
//!
//! Converts reports into commands and updates the cluster view. Sends directives only when they
//! have changed or a heartbeat is due. This module is independent of the gRPC transport.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use common::base::id::{Millis, WorkerId};
use common::base::limits::Limits;
use common::protocol::lease::Lease;
use common::protocol::messages::{ClusterMembers, Directives, WorkerHello, WorkerReport};
use control::scheduling::cluster_observations::{ClusterView, WorkerView};
use control::scheduling::failure_detector::{FailureDetector, WorkerHealth};
use control::scheduling::{placement, two_phase_commit};
use control::state::{Command, State};
use proto::v1;
use tokio::sync::watch;
use tokio::time::Instant;

/// Interval at which unchanged directives are sent again. Workers need this heartbeat to keep their
/// leases.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Publishes the latest directives of one session. Dropping the sender closes the session.
pub(crate) type DirectivesSender = watch::Sender<Option<Arc<v1::Directives>>>;

/// Identifies one worker's gRPC stream within one leader term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId {
    pub term: u64,
    pub no: u64,
}

/// A message from a worker session to the leader loop.
pub(crate) enum SessionEvent {
    Connected {
        session: SessionId,
        directives: DirectivesSender,
    },
    Report {
        session: SessionId,
        report: Box<WorkerReport>,
    },
    Disconnected {
        session: SessionId,
    },
}

struct WorkerSession {
    directives: DirectivesSender,
    hello: Option<WorkerHello>,
    worker: Option<WorkerId>,
    /// True if the worker reported that it is shutting down and has no running work units.
    stopping: bool,
    /// Sequence number of the latest processed report. Directives echo it, which renews the
    /// worker's leases.
    acked_seq: u64,
    sent: Option<(Instant, DirectivesSummary)>,
}

/// A summary of a worker's directives, used to detect changes without building the full message.
struct DirectivesSummary {
    units: Vec<(Lease, bool)>,
    /// The directives without their work units and acknowledgement.
    settings: Directives,
}

/// Directives that are ready to be sent to one session.
pub(crate) struct PendingDirectives {
    session: SessionId,
    directives: Arc<v1::Directives>,
    summary: DirectivesSummary,
}

/// Worker sessions, unprocessed reports and failure detection for one leader term.
pub(crate) struct LeaderState {
    term: u64,
    sessions: BTreeMap<SessionId, WorkerSession>,
    /// The latest unprocessed report of each session. Reports carry the complete state, so a new
    /// one replaces earlier ones.
    unread: BTreeMap<SessionId, Box<WorkerReport>>,
    detector: FailureDetector,
    /// Workers that shut down cleanly. Their work can be reassigned without waiting for leases to
    /// expire.
    stopped_workers: Vec<WorkerId>,
    /// Incarnations of workers that are waiting because their name is in use. Each is logged only
    /// once.
    duplicate_workers: BTreeSet<u64>,
}

impl LeaderState {
    pub(crate) fn new(term: u64) -> LeaderState {
        LeaderState {
            term,
            sessions: BTreeMap::new(),
            unread: BTreeMap::new(),
            detector: FailureDetector::default(),
            stopped_workers: Vec::new(),
            duplicate_workers: BTreeSet::new(),
        }
    }

    /// Handles one session event. A session from another term is dropped, which closes its stream.
    pub(crate) fn handle_event(&mut self, event: SessionEvent, now: Millis) {
        match event {
            SessionEvent::Connected {
                session,
                directives,
            } if session.term == self.term => {
                let fresh = WorkerSession {
                    directives,
                    hello: None,
                    worker: None,
                    stopping: false,
                    acked_seq: 0,
                    sent: None,
                };
                self.sessions.insert(session, fresh);
            }
            SessionEvent::Report { session, report } if self.sessions.contains_key(&session) => {
                self.unread.insert(session, report);
            }
            SessionEvent::Disconnected { session } => self.close_session(session, now),
            SessionEvent::Connected { .. } | SessionEvent::Report { .. } => {}
        }
    }

    fn close_session(&mut self, id: SessionId, now: Millis) {
        let unread = self.unread.remove(&id);
        let Some(closed) = self.sessions.remove(&id) else {
            return;
        };
        let Some(worker) = closed.worker else { return };
        if self.sessions.values().any(|s| s.worker == Some(worker)) {
            return; // The worker has already reconnected on another stream.
        }
        if unread.map_or(closed.stopping, |last| is_clean_shutdown(&last)) {
            self.stopped_workers.push(worker);
        } else {
            self.detector.disconnected(worker, now);
        }
    }

    /// Updates the failure detector and the cluster view, and converts pending reports into
    /// commands.
    pub(crate) fn process_reports(
        &mut self,
        state: &State,
        view: &mut ClusterView,
        now: Millis,
        limits: &Limits,
    ) -> Vec<Command> {
        view.now = now;
        let mut commands = Vec::new();
        for worker in std::mem::take(&mut self.stopped_workers) {
            if state.worker(worker).is_some() {
                let reason = "stopped".to_owned();
                commands.push(Command::LoseWorker { worker, reason });
            }
        }
        for (id, report) in std::mem::take(&mut self.unread) {
            let known = state.worker_of(&report.hello);
            if known.is_none() && self.is_name_taken(id, &report.hello, now, limits) {
                continue;
            }
            commands.extend(two_phase_commit::commands_from_report(state, &report));
            match known {
                Some(worker) => self.record_report(id, worker, *report, view, now),
                // Keep the report, and process the rest of it in the tick after the worker is
                // registered.
                None => {
                    self.unread.insert(id, report);
                }
            }
        }
        self.refresh_health(state, view, now, limits);
        view.update_placement(state);
        view.reroute(state, &mut commands);
        view.throttles.begin(state, self.term, now);
        view.track_progress(state);
        commands
    }

    /// Returns true if another live worker process has the same name. The new process must then
    /// wait, or the two would replace each other's registration forever.
    fn is_name_taken(
        &mut self,
        id: SessionId,
        hello: &WorkerHello,
        now: Millis,
        limits: &Limits,
    ) -> bool {
        let mut others = self.sessions.iter().filter_map(|(other, session)| {
            let existing = session.hello.as_ref()?;
            let rival = existing.name == hello.name && existing.incarnation != hello.incarnation;
            (*other != id && rival).then_some(session.worker?)
        });
        let detector = &mut self.detector;
        let taken = others.any(|worker| detector.health(worker, now, limits) == WorkerHealth::Live);
        if taken && self.duplicate_workers.insert(hello.incarnation) {
            tracing::warn!(worker = %hello.name, "worker name is already in use; the new process waits until the existing one \
                 exits");
        }
        taken
    }

    fn record_report(
        &mut self,
        id: SessionId,
        worker: WorkerId,
        report: WorkerReport,
        view: &mut ClusterView,
        now: Millis,
    ) {
        self.detector.heard(worker, now);
        if let Some(session) = self.sessions.get_mut(&id) {
            session.hello = Some(report.hello.clone());
            session.worker = Some(worker);
            session.stopping = is_clean_shutdown(&report);
            session.acked_seq = report.seq;
        }
        view.see(worker, &report);
        view.throttles.hear(now, worker, report.throttle);
        view.record_observations(worker, report.observations);
    }

    /// Updates the health of every registered worker, and removes unregistered workers from the
    /// view.
    fn refresh_health(
        &mut self,
        state: &State,
        view: &mut ClusterView,
        now: Millis,
        limits: &Limits,
    ) {
        let detector = &mut self.detector;
        view.paces
            .retain(|job, _| state.job(*job).is_some_and(|job| !job.phase().is_ended()));
        view.workers.retain(|worker, _| {
            let stays = state.worker(*worker).is_some();
            if !stays {
                detector.forget(*worker);
            }
            stays
        });
        for (worker, _) in state.workers() {
            let health = detector.health(worker, now, limits);
            let fresh = || WorkerView::new(health);
            view.workers.entry(worker).or_insert_with(fresh).health = health;
        }
    }

    /// Recomputes the throttling limits, and returns directives for each session whose directives
    /// changed or whose heartbeat is due.
    pub(crate) fn pending_directives(
        &mut self,
        state: &State,
        view: &mut ClusterView,
        time: Millis,
        limits: &Limits,
        coordinators: &ClusterMembers,
    ) -> Vec<PendingDirectives> {
        let now = Instant::now();
        view.throttles.decide(state, self.term, time);
        let mut settings = Directives {
            term: self.term,
            self_stop_ms: limits.self_stop_ms(),
            keep_ms: limits.keep_ms(),
            job_resources: placement::job_resources(state),
            shared_servers: view.throttles.shared_servers(state),
            deferred_checkpoints: state.deferred_checkpoints(),
            coordinators: coordinators.clone(),
            ..Directives::default()
        };
        let mut due = Vec::new();
        for (id, session) in &mut self.sessions {
            let Some(worker) = session.worker else {
                continue;
            };
            if state.worker(worker).is_none() {
                // The worker was declared lost. Its next report registers it again.
                session.worker = None;
                continue;
            }
            settings.worker = worker;
            settings.logs_to_measure = control::status::logs_to_measure(state, view, worker);
            let units = control::scheduling::directives::directive_summary(state, worker);
            settings.throttle = view.throttles.orders(state, worker);
            if let Some((at, sent)) = &session.sent
                && (&sent.units, &sent.settings) == (&units, &settings)
                && now.duration_since(*at) < HEARTBEAT_INTERVAL
            {
                continue;
            }
            let directives = Directives {
                wanted: control::scheduling::directives::worker_directives(state, worker),
                heard: session.acked_seq,
                ..settings.clone()
            };
            let resource = |job| match state.job(job) {
                Some(job) => job.spec.target.url.clone(),
                None => String::new(),
            };
            let directives = v1::Directives::pack(directives, resource);
            due.push(PendingDirectives {
                session: *id,
                directives: Arc::new(directives),
                summary: DirectivesSummary {
                    units,
                    settings: settings.clone(),
                },
            });
        }
        due
    }

    /// Sends the pending directives to their sessions.
    pub(crate) fn send(&mut self, due: Vec<PendingDirectives>) {
        let now = Instant::now();
        for due in due {
            if let Some(session) = self.sessions.get_mut(&due.session) {
                session.directives.send_replace(Some(due.directives));
                session.sent = Some((now, due.summary));
            }
        }
    }
}

/// Returns true if the worker can be unregistered as soon as its stream closes. A worker that still
/// runs work units keeps its leases for [`Limits::keep_ms`].
fn is_clean_shutdown(report: &WorkerReport) -> bool {
    report.draining && report.running.is_empty()
}
