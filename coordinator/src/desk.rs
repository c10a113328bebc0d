//! The leader's in-memory state for one term: worker sessions, their latest reports and the failure
//! detector.
//!
//! Converts reports into commands and updates the cluster view. Sends directives only when they
//! have changed or a heartbeat is due. This module is independent of the gRPC transport.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use common::detect::{FailureDetector, Health};
use common::directive::{self, Directives, Report};
use common::epoch::Lease;
use common::id::{Millis, WorkerId};
use common::limits::Limits;
use common::state::{Command, State, WorkerHello};
use common::throttle::{Obeyed, Orders};
use common::two_phase;
use common::view::{ClusterView, WorkerView};
use proto::v1;
use tokio::sync::watch;
use tokio::time::Instant;

/// Interval at which unchanged directives are sent again. Workers need this heartbeat to keep their
/// leases.
const REPEAT: Duration = Duration::from_millis(500);

/// Publishes the latest directives of one session. Dropping the sender closes the session.
pub(crate) type DirectivesSender = watch::Sender<Option<Arc<v1::Directives>>>;

/// Identifies one worker's gRPC stream within one leader term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId {
    pub term: u64,
    pub no: u64,
}

/// A message from a worker session to the leader loop.
pub(crate) enum Said {
    Attached {
        session: SessionId,
        directives: DirectivesSender,
    },
    Report {
        session: SessionId,
        report: Box<Report>,
        /// The worker's throttle report. `None` for workers of older versions.
        obeyed: Option<Obeyed>,
    },
    Gone {
        session: SessionId,
    },
}

struct Session {
    directives: DirectivesSender,
    hello: Option<WorkerHello>,
    worker: Option<WorkerId>,
    /// True if the worker reported that it is shutting down and has no running work units.
    stopping: bool,
    /// Sequence number of the latest processed report. Directives echo it, which renews the
    /// worker's leases.
    heard: u64,
    sent: Option<(Instant, Outline)>,
}

/// A summary of a worker's directives, used to detect changes without building the full message.
#[derive(PartialEq)]
struct Outline {
    units: Vec<(Lease, bool)>,
    orders: Orders,
}

/// Directives that are ready to be sent to one session.
pub(crate) struct Due {
    session: SessionId,
    directives: Arc<v1::Directives>,
    outline: Outline,
}

/// Worker sessions, unprocessed reports and failure detection for one leader term.
pub(crate) struct Desk {
    term: u64,
    sessions: BTreeMap<SessionId, Session>,
    /// The latest unprocessed report of each session. Reports carry the complete state, so a new
    /// one replaces earlier ones.
    unread: BTreeMap<SessionId, Box<Report>>,
    obeyed: BTreeMap<SessionId, Obeyed>,
    detector: FailureDetector,
    /// Workers that shut down cleanly. Their work can be reassigned without waiting for leases to
    /// expire.
    left: Vec<WorkerId>,
    /// Incarnations of workers that are waiting because their name is in use. Each is logged only
    /// once.
    rivals: BTreeSet<u64>,
}

impl Desk {
    pub fn new(term: u64) -> Desk {
        Desk {
            term,
            sessions: BTreeMap::new(),
            unread: BTreeMap::new(),
            obeyed: BTreeMap::new(),
            detector: FailureDetector::default(),
            left: Vec::new(),
            rivals: BTreeSet::new(),
        }
    }

    /// Handles one session event. A session from another term is dropped, which closes its stream.
    pub fn hear(&mut self, said: Said, now: Millis) {
        match said {
            Said::Attached {
                session,
                directives,
            } if session.term == self.term => {
                let fresh = Session {
                    directives,
                    hello: None,
                    worker: None,
                    stopping: false,
                    heard: 0,
                    sent: None,
                };
                self.sessions.insert(session, fresh);
            }
            Said::Report {
                session,
                report,
                obeyed,
            } if self.sessions.contains_key(&session) => {
                self.unread.insert(session, report);
                self.obeyed.extend(obeyed.map(|obeyed| (session, obeyed)));
            }
            Said::Gone { session } => self.end(session, now),
            Said::Attached { .. } | Said::Report { .. } => {}
        }
    }

    fn end(&mut self, id: SessionId, now: Millis) {
        let unread = self.unread.remove(&id);
        self.obeyed.remove(&id);
        let Some(gone) = self.sessions.remove(&id) else {
            return;
        };
        let Some(worker) = gone.worker else { return };
        if self.sessions.values().any(|s| s.worker == Some(worker)) {
            return; // The worker has already reconnected on another stream.
        }
        if unread.map_or(gone.stopping, |last| says_goodbye(&last)) {
            self.left.push(worker);
        } else {
            self.detector.disconnected(worker, now);
        }
    }

    /// Updates the failure detector and the cluster view, and converts pending reports into
    /// commands.
    pub fn read(
        &mut self,
        state: &State,
        view: &mut ClusterView,
        now: Millis,
        limits: &Limits,
    ) -> Vec<Command> {
        view.now = now;
        let mut commands = Vec::new();
        for worker in std::mem::take(&mut self.left) {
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
            commands.extend(two_phase::intake(state, &report));
            match known {
                Some(worker) => self.note(id, worker, &report, view, now),
                // Keep the report, and process the rest of it in the tick after the worker is
                // registered.
                None => {
                    self.unread.insert(id, report);
                }
            }
        }
        self.refresh(state, view, now, limits);
        view.throttles.begin(state, self.term, now);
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
            let theirs = session.hello.as_ref()?;
            let rival = theirs.name == hello.name && theirs.incarnation != hello.incarnation;
            (*other != id && rival).then_some(session.worker?)
        });
        let detector = &mut self.detector;
        let taken = others.any(|worker| detector.health(worker, now, limits) == Health::Live);
        if taken && self.rivals.insert(hello.incarnation) {
            tracing::warn!(worker = %hello.name, "worker name is already in use; the new process waits until the existing one \
                 exits");
        }
        taken
    }

    fn note(
        &mut self,
        id: SessionId,
        worker: WorkerId,
        report: &Report,
        view: &mut ClusterView,
        now: Millis,
    ) {
        self.detector.heard(worker, now);
        if let Some(session) = self.sessions.get_mut(&id) {
            session.hello = Some(report.hello.clone());
            session.worker = Some(worker);
            session.stopping = says_goodbye(report);
            session.heard = report.seq;
        }
        if let Some(obeyed) = self.obeyed.remove(&id) {
            view.throttles.hear(now, worker, obeyed);
        }
        view.see(worker, report);
    }

    /// Updates the health of every registered worker, and removes unregistered workers from the
    /// view.
    fn refresh(&mut self, state: &State, view: &mut ClusterView, now: Millis, limits: &Limits) {
        let detector = &mut self.detector;
        view.paces
            .retain(|job, _| state.job(*job).is_some_and(|job| !job.phase.is_ended()));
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
    pub fn due(
        &mut self,
        state: &State,
        view: &mut ClusterView,
        time: Millis,
        limits: &Limits,
    ) -> Vec<Due> {
        let now = Instant::now();
        view.throttles.decide(state, self.term, time);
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
            let outline = Outline {
                units: directive::outline(state, worker),
                orders: view.throttles.orders(state, worker),
            };
            if let Some((at, sent)) = &session.sent
                && *sent == outline
                && now.duration_since(*at) < REPEAT
            {
                continue;
            }
            let directives = Directives {
                term: self.term,
                worker,
                wanted: directive::directives(state, worker),
                self_stop_ms: limits.self_stop_ms(),
                heard: session.heard,
                keep_ms: limits.keep_ms(),
            };
            let resource = |job| match state.job(job) {
                Some(job) => job.spec.target.url.clone(),
                None => String::new(),
            };
            let directives = v1::Directives::pack(directives, resource);
            due.push(Due {
                session: *id,
                directives: Arc::new(directives.with_orders(&outline.orders)),
                outline,
            });
        }
        due
    }

    /// Sends the pending directives to their sessions.
    pub fn send(&mut self, due: Vec<Due>) {
        let now = Instant::now();
        for due in due {
            if let Some(session) = self.sessions.get_mut(&due.session) {
                session.directives.send_replace(Some(due.directives));
                session.sent = Some((now, due.outline));
            }
        }
    }
}

/// Returns true if the worker can be unregistered as soon as its stream closes. A worker that still
/// runs work units keeps its leases for [`Limits::keep_ms`].
fn says_goodbye(report: &Report) -> bool {
    report.draining && report.running.is_empty()
}
