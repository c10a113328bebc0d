//! The worker's main loop: connects to the leader, sends reports, applies directives and handles
//! shutdown. Without a leader, work units keep running for a limited time.
//!
//! The protocol is level-triggered in both directions. Each report contains the worker's full state
//! and each set of directives lists all assigned work, so any single message may be lost.

use std::sync::Arc;
use std::time::Duration;

use common::directive::{Directives, Report};
use common::fault::Fault;
use common::limits;
use common::state::WorkerHello;
use common::throttle::Obeyed;
use proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until, timeout};
use tonic::transport::Channel;

use crate::connector::own;
use crate::dial::{self, Dialer, Link, Round};
use crate::faults;
use crate::fresh::{Moment, Pulse};
use crate::metrics::resident_bytes;
use crate::runner::Runner;
use crate::unit::Shared;
use crate::word::Stop;
use crate::{Figures, Wish};

/// Time without a leader after which the worker logs a warning. A normal election takes less.
const TOLD_AFTER: Duration = Duration::from_secs(3);

/// The components and settings of a worker's main loop.
pub struct Parts {
    pub hello: WorkerHello,
    pub coordinators: Vec<String>,
    pub runner: Runner,
    pub shared: Arc<Shared>,
    pub leader: watch::Sender<Option<Channel>>,
    pub wish: watch::Receiver<Wish>,
    pub figures: watch::Sender<Figures>,
    pub drain: Duration,
}

/// The state of a worker's main loop, from startup to shutdown.
pub struct Session {
    parts: Parts,
    dialer: Dialer,
    tick: Interval,
    pulse: Pulse,
    /// The highest Raft term seen. Directives with an older term come from a deposed leader.
    term: u64,
    heard_at: Instant,
    /// Time for which work units may run without a leader, or `None` until the first directives
    /// arrive.
    self_stop: Option<Duration>,
    /// Whether the work units were stopped for lack of a leader, and no leader has been heard
    /// since.
    stopped_alone: bool,
    /// Whether the warning about a leader that never sent directives has been logged.
    ignored: bool,
    /// Whether the worker's handle was dropped, which counts as a request to stop.
    orphaned: bool,
    stop_at: Option<Instant>,
    gone_at: Option<Instant>,
}

/// The reason why a connection to a coordinator ended.
enum Parting {
    /// The worker has finished shutting down.
    Done,
    /// The connection was lost. The value is a leader hint to try first.
    Lost(Option<String>),
    /// The coordinator sent directives of an older Raft term.
    Stale,
}

impl Session {
    pub fn new(parts: Parts) -> Session {
        let mut tick = interval(Duration::from_millis(limits::REPORT_INTERVAL_MS));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Session {
            dialer: Dialer::new(parts.coordinators.clone(), parts.hello.incarnation),
            parts,
            tick,
            pulse: Pulse::new(),
            term: 0,
            heard_at: Instant::now(),
            self_stop: None,
            stopped_alone: false,
            ignored: false,
            orphaned: false,
            stop_at: None,
            gone_at: None,
        }
    }

    /// Runs the worker's main loop until shutdown.
    pub async fn run(mut self) {
        let mut round = self.dialer.first();
        while let Some(link) = self.find_leader(round).await {
            let address = link.address.clone();
            tracing::info!(address, "connected to the leader");
            let parting = self.attend(link).await;
            self.parts.leader.send_replace(None);
            round = match parting {
                Parting::Done => break,
                Parting::Lost(hint) => self.dialer.failed(hint),
                Parting::Stale => {
                    self.dialer.avoid(&address);
                    self.dialer.first()
                }
            };
            tracing::info!(address, "the session with the coordinator ended");
        }
        self.parts.runner.abandon().await;
    }

    /// Retries until a leader accepts the connection, while work units keep running. Returns `None`
    /// if the worker shuts down first.
    async fn find_leader(&mut self, round: Round) -> Option<Link> {
        let mut dialing = Box::pin(dial::dial(round, self.report()));
        let since = Instant::now();
        let mut told = false;
        loop {
            self.publish(None);
            if self.is_done() {
                return None;
            }
            tokio::select! {
                answer = &mut dialing => match answer {
                    Ok(link) => return Some(link),
                    Err(missed) => {
                        if !told && since.elapsed() >= TOLD_AFTER {
                            let why = missed.why.join("; ");
                            tracing::warn!(why, "cannot connect to a leader at any coordinator address; \
                                 retrying");
                            told = true;
                        }
                        let round = self.dialer.failed(missed.leader);
                        dialing.set(dial::dial(round, self.report()));
                    }
                },
                () = self.step() => {}
            }
        }
    }

    async fn attend(&mut self, link: Link) -> Parting {
        let mut directives = link.directives;
        self.parts.leader.send_replace(Some(link.channel));
        self.parts.shared.metrics.session_opened();
        let silence = Duration::from_millis(limits::LEADER_SILENCE_MS);
        let mut silent_at = Instant::now() + silence;
        loop {
            self.publish(Some(&link.address));
            if self.is_done() {
                drop(link.reports);
                hang_up(directives).await;
                return Parting::Done;
            }
            tokio::select! {
                message = directives.message() => match message {
                    Ok(Some(message)) => {
                        silent_at = Instant::now() + silence;
                        if faults::point(Fault::WorkerAfterDirectives).await.is_err() {
                            continue;
                        }
                        match self.take(message) {
                            None => return Parting::Stale,
                            Some(true) => self.say(&link.reports).await,
                            Some(false) => {}
                        }
                    }
                    Ok(None) => return Parting::Lost(None),
                    Err(status) => {
                        tracing::debug!(%status, "the coordinator ended the session");
                        return Parting::Lost(dial::leader_of(&status));
                    }
                },
                () = self.step() => self.say(&link.reports).await,
                () = sleep_until(silent_at) => {
                    self.tell_of_silence();
                    return Parting::Lost(None);
                }
            }
        }
    }

    /// Warns once if the leader has never sent directives, which usually means that another worker
    /// has the same name.
    fn tell_of_silence(&mut self) {
        if self.self_stop.is_none() && !self.ignored {
            let name = &self.parts.hello.name;
            tracing::warn!(
                name,
                "the coordinator sends no directives to this worker; check whether another \
                 worker uses the same name"
            );
            self.ignored = true;
        }
    }

    /// Applies directives from the leader. Returns `None` if they have an older term, otherwise
    /// whether a report must be sent immediately.
    fn take(&mut self, message: v1::Directives) -> Option<bool> {
        let orders = message.orders();
        let read = orders.and_then(|orders| Ok((Directives::try_from(message)?, orders)));
        let (directives, orders) = match read {
            Ok(read) => read,
            Err(error) => {
                tracing::error!(%error, "cannot decode the leader's directives; this worker's version may be too \
                     old");
                return Some(false);
            }
        };
        if directives.term < self.term {
            tracing::info!(
                term = directives.term,
                highest = self.term,
                "stale directives ignored"
            );
            self.parts.shared.metrics.stale_directives();
            return None;
        }
        self.term = directives.term;
        self.heard_at = Instant::now();
        self.self_stop = Some(Duration::from_millis(directives.self_stop_ms));
        self.stopped_alone = false;
        self.dialer.heard();
        let worker = directives.worker;
        self.parts
            .figures
            .send_if_modified(|figures| figures.worker.replace(worker) != Some(worker));
        // Update the throttles first, so that new work units start with the new limits.
        let shared = &self.parts.shared;
        shared.paces.take(directives.term, &orders.paces);
        shared.watching.take(orders.watches, &shared.secrets);
        let news = self.parts.runner.take(directives.wanted);
        // Extend lease validity last, so that a revoked unit sees its stop signal before the
        // extension.
        let fresh = &self.parts.shared.fresh;
        self.pulse
            .heard(directives.heard, directives.keep_ms, fresh);
        Some(news)
    }

    /// Handles one event that is independent of the leader: a work unit event, a shutdown request,
    /// a load measurement or a timer tick. Cancel safe.
    async fn step(&mut self) {
        tokio::select! {
            () = self.parts.runner.event() => {}
            changed = self.parts.wish.changed(), if !self.orphaned => {
                self.orphaned = changed.is_err();
                self.take_wish();
            }
            () = self.parts.shared.watching.news() => {}
            _ = self.tick.tick() => {}
        }
        self.check_time();
    }

    fn take_wish(&mut self) {
        let wish = if self.orphaned {
            Wish::Stop
        } else {
            *self.parts.wish.borrow_and_update()
        };
        let now = Instant::now();
        match wish {
            Wish::Run => {}
            // Also finish work that the leader assigned before it learned of the drain. Released
            // work would be reassigned with a new epoch and count as a retry.
            Wish::Drain => self.stop_at = Some(now + self.parts.drain),
            Wish::Stop => {
                self.stop_at = Some(now);
                self.parts.runner.close();
            }
        }
    }

    fn check_time(&mut self) {
        let now = Instant::now();
        if self.stop_at.is_some_and(|at| at <= now) {
            self.parts.runner.stop_all(Stop::Shutdown);
        } else if let Some(patience) = self.self_stop
            && !self.stopped_alone
            && now.duration_since(self.heard_at) >= patience
        {
            self.stopped_alone = true;
            if !self.parts.runner.is_idle() {
                tracing::warn!(?patience, "lost contact with the leader; stopping all work units");
                self.parts.shared.metrics.self_stopped();
                self.parts.runner.stop_all(Stop::Away);
            }
        }
        if self.stop_at.is_some() && self.gone_at.is_none() && self.parts.runner.is_idle() {
            self.gone_at = Some(now + Duration::from_millis(limits::GOODBYE_MS));
        }
    }

    /// Returns whether shutdown is complete: no work unit is running, and the leader has processed
    /// all outcomes or the wait for that has timed out.
    fn is_done(&self) -> bool {
        let runner = &self.parts.runner;
        let said = || runner.is_empty() || self.gone_at.is_some_and(|at| at <= Instant::now());
        self.stop_at.is_some() && runner.is_idle() && said()
    }

    async fn say(&mut self, reports: &watch::Sender<v1::Report>) {
        let report = self.report();
        if faults::point(Fault::WorkerBeforeReport).await.is_ok() {
            reports.send_replace(report);
        }
    }

    fn report(&mut self) -> v1::Report {
        let seq = self.pulse.next(Moment::now());
        let runner = &self.parts.runner;
        let report = Report {
            hello: self.parts.hello.clone(),
            draining: self.stop_at.is_some(),
            running: runner.running(),
            acks: runner.acks(),
            progress: runner.progress(),
            memory_bytes: resident_bytes(),
            seq,
        };
        let jobs = runner.jobs();
        let contexts = &self.parts.shared.contexts;
        let packed = v1::Report::pack(report, |job| {
            let uid = jobs
                .get(&job)
                .expect("every acknowledgement belongs to a tracked work unit")
                .clone();
            let resource = contexts.resource(job, &uid);
            (uid, resource)
        });
        packed.with_obeyed(&Obeyed {
            held: self.parts.shared.paces.held(&self.parts.shared.fresh),
            seen: self.parts.shared.watching.seen(),
            servers: own::by_server(),
            process: own::process(),
        })
    }

    fn publish(&self, leader: Option<&str>) {
        let running = self.parts.runner.running().len() as u32;
        let term = self.term;
        self.parts.figures.send_if_modified(|figures| {
            let same = figures.leader.as_deref() == leader
                && (figures.running, figures.term) == (running, term)
                && figures.started;
            figures.started = true;
            figures.leader = leader.map(str::to_owned);
            (figures.running, figures.term) = (running, term);
            !same
        });
    }
}

/// Waits, with a timeout, for the coordinator to read the final report and close the stream.
async fn hang_up(mut directives: tonic::Streaming<v1::Directives>) {
    let deadline = Duration::from_millis(limits::GOODBYE_MS);
    let heard = timeout(deadline, async {
        while let Ok(Some(_)) = directives.message().await {}
    });
    if heard.await.is_err() {
        tracing::debug!("the coordinator did not end the session in time");
    }
}
