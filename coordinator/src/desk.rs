//! The leader's desk: attached sessions, their last reports, the failure detector. Kept for one
//! term and thrown away with it. Turns what was said into commands and the view; sends nothing
//! but directives, and only when they changed or are due again. Knows no gRPC.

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

/// Directives are repeated this often although nothing changed: workers live by hearing a leader.
const REPEAT: Duration = Duration::from_millis(500);

/// Newest directives of one session; the sender's end ends the session.
pub(crate) type DirectivesSender = watch::Sender<Option<Arc<v1::Directives>>>;

/// One stream of one worker, under one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId {
    pub term: u64,
    pub no: u64,
}

/// What sessions tell the leader's loop.
pub(crate) enum Said {
    Attached {
        session: SessionId,
        directives: DirectivesSender,
    },
    Report {
        session: SessionId,
        report: Box<Report>,
        /// What it says of limits; None = an older worker.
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
    /// Its process said that it is about to stop, and that nothing runs in it any more.
    stopping: bool,
    /// `seq` of the newest report that was taken in: the worker lives by hearing it again.
    heard: u64,
    sent: Option<(Instant, Outline)>,
}

/// What directives are about, without building them.
#[derive(PartialEq)]
struct Outline {
    units: Vec<(Lease, bool)>,
    orders: Orders,
}

/// What one session is to be told.
pub(crate) struct Due {
    session: SessionId,
    directives: Arc<v1::Directives>,
    outline: Outline,
}

/// See the module.
pub(crate) struct Desk {
    term: u64,
    sessions: BTreeMap<SessionId, Session>,
    /// The newest unread report of each session: reports repeat what matters, so it stands for
    /// the ones before it.
    unread: BTreeMap<SessionId, Box<Report>>,
    obeyed: BTreeMap<SessionId, Obeyed>,
    detector: FailureDetector,
    /// Workers that stopped in order: no lease to wait for.
    left: Vec<WorkerId>,
    /// Processes that wait for another of their name, by incarnation: each is told of once.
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

    /// Takes in one message. A session of another term is dropped, which ends its stream.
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
            return; // It has come back by another stream already.
        }
        if unread.map_or(gone.stopping, |last| says_goodbye(&last)) {
            self.left.push(worker);
        } else {
            self.detector.disconnected(worker, now);
        }
    }

    /// Brings detector and view up to date, and turns reports into commands.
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
                // Its other words are read in the turn after its registration.
                None => {
                    self.unread.insert(id, report);
                }
            }
        }
        self.refresh(state, view, now, limits);
        view.throttles.begin(state, self.term, now);
        commands
    }

    /// Two processes of one name would take each other's registration away for ever; the second
    /// one waits until the first is gone.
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

    /// Health of every registered worker; the unregistered ones are forgotten.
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

    /// The wanted set of each session where it changed or is due again, with what its limits are at
    /// `time`.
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
                // Lost: its next report registers it anew.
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

    /// Sends what is due.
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

/// Whether its sender may be struck off as soon as its stream ends. With units still running it
/// counts on [`Limits::keep_ms`] like any other worker.
fn says_goodbye(report: &Report) -> bool {
    report.draining && report.running.is_empty()
}
