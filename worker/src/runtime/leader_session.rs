//! The worker's main loop: connects to the leader, sends reports, applies directives and handles
//! shutdown. Without a leader, work units keep running for a limited time.
//!
//! The protocol is level-triggered in both directions. Each report contains the worker's full state
//! and each set of directives lists all assigned work, so any single message may be lost.

use std::sync::Arc;
use std::time::Duration;

use common::base::fault_injection::Fault;
use common::base::limits;
use common::protocol::messages::WorkerHello;
use common::protocol::messages::{Directives, WorkerReport};
use common::protocol::observations::WorkerObservations;
use common::throttle::ThrottleReport;
use connector_base::shared::commit_and_stop_signals::UnitStopReason;
use connector_base::shared::connection::{connection_limit, own_statement_counts};
use connector_base::shared::fault_injection;
use connector_base::shared::lease_validity::{BootInstant, ReportHistory};
use proto::discovery::KnownCoordinators;
use proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until, timeout};
use tonic::transport::Channel;

use super::leader_discovery::{self, DialRound, Dialer, LeaderConnection};
use super::metrics::resident_bytes;
use super::work_unit_context::WorkerServices;
use super::work_unit_runner::UnitRunner;
use crate::{RequestedState, WorkerStats};

/// Time without a leader after which the worker logs a warning. A normal election takes less.
const NO_LEADER_WARNING_DELAY: Duration = Duration::from_secs(3);

/// The components and settings of a worker's main loop.
pub(crate) struct SessionParts {
    pub hello: WorkerHello,
    pub coordinators: KnownCoordinators,
    pub runner: UnitRunner,
    pub shared: Arc<WorkerServices>,
    pub leader: watch::Sender<Option<Channel>>,
    pub requested: watch::Receiver<RequestedState>,
    pub stats: watch::Sender<WorkerStats>,
    pub drain_timeout: Duration,
}

/// The state of a worker's main loop, from startup to shutdown.
pub(crate) struct LeaderSession {
    parts: SessionParts,
    dialer: Dialer,
    tick: Interval,
    report_history: ReportHistory,
    /// The highest Raft term seen. Directives with an older term come from a deposed leader.
    term: u64,
    last_contact: Instant,
    /// Time for which work units may run without a leader, or `None` until the first directives
    /// arrive.
    self_stop: Option<Duration>,
    /// Whether the work units were stopped for lack of a leader, and no leader has been heard
    /// since.
    self_stopped: bool,
    /// Whether the warning about a leader that never sent directives has been logged.
    silence_warned: bool,
    /// Whether the worker's handle was dropped, which counts as a request to stop.
    handle_dropped: bool,
    stop_at: Option<Instant>,
    exit_at: Option<Instant>,
}

/// The reason why a connection to a coordinator ended.
enum DisconnectReason {
    /// The worker has finished shutting down.
    Done,
    /// The connection was lost. The value is a leader hint to try first.
    Lost(Option<String>),
    /// The coordinator sent directives of an older Raft term.
    Stale,
}

impl LeaderSession {
    pub(crate) fn new(parts: SessionParts) -> LeaderSession {
        let mut tick = interval(Duration::from_millis(limits::REPORT_INTERVAL_MS));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        LeaderSession {
            dialer: Dialer::new(parts.coordinators.clone(), parts.hello.incarnation),
            parts,
            tick,
            report_history: ReportHistory::new(),
            term: 0,
            last_contact: Instant::now(),
            self_stop: None,
            self_stopped: false,
            silence_warned: false,
            handle_dropped: false,
            stop_at: None,
            exit_at: None,
        }
    }

    /// Runs the worker's main loop until shutdown.
    pub(crate) async fn run(mut self) {
        let mut round = self.dialer.first_round();
        while let Some(link) = self.find_leader(round).await {
            let address = link.address.clone();
            tracing::info!(address, "connected to the leader");
            let parting = self.serve_connection(link).await;
            self.parts.leader.send_replace(None);
            round = match parting {
                DisconnectReason::Done => break,
                DisconnectReason::Lost(hint) => self.dialer.next_round(hint),
                DisconnectReason::Stale => {
                    self.dialer.avoid(&address);
                    self.dialer.first_round()
                }
            };
            tracing::info!(address, "the session with the coordinator ended");
        }
        self.parts.runner.abort_all().await;
    }

    /// Retries until a leader accepts the connection, while work units keep running. Returns `None`
    /// if the worker shuts down first.
    async fn find_leader(&mut self, round: DialRound) -> Option<LeaderConnection> {
        let tls = self.parts.shared.tls.clone();
        let known = self.parts.coordinators.clone();
        let dial =
            |round, report| leader_discovery::dial(round, report, tls.clone(), known.clone());
        let mut dialing = Box::pin(dial(round, self.build_report()));
        let since = Instant::now();
        let mut warned = false;
        loop {
            self.publish_stats(None);
            if self.is_done() {
                return None;
            }
            tokio::select! {
                answer = &mut dialing => match answer {
                    Ok(link) => return Some(link),
                    Err(missed) => {
                        if !warned && since.elapsed() >= NO_LEADER_WARNING_DELAY {
                            let why = missed.errors.join("; ");
                            tracing::warn!(why, "cannot connect to a leader at any coordinator address; \
                                 retrying");
                            warned = true;
                        }
                        let round = self.dialer.next_round(missed.leader);
                        dialing.set(dial(round, self.build_report()));
                    }
                },
                () = self.handle_local_event() => {}
            }
        }
    }

    async fn serve_connection(&mut self, link: LeaderConnection) -> DisconnectReason {
        let mut directives = link.directives;
        self.parts.leader.send_replace(Some(link.channel));
        self.parts.shared.metrics.session_opened();
        let silence = Duration::from_millis(limits::LEADER_SILENCE_MS);
        let mut silent_at = Instant::now() + silence;
        loop {
            self.publish_stats(Some(&link.address));
            if self.is_done() {
                drop(link.reports);
                wait_for_close(directives).await;
                return DisconnectReason::Done;
            }
            tokio::select! {
                message = directives.message() => match message {
                    Ok(Some(message)) => {
                        silent_at = Instant::now() + silence;
                        if fault_injection::point(Fault::WorkerAfterDirectives).await.is_err() {
                            continue;
                        }
                        match self.apply_directives(message) {
                            None => return DisconnectReason::Stale,
                            Some(true) => self.send_report(&link.reports).await,
                            Some(false) => {}
                        }
                    }
                    Ok(None) => return DisconnectReason::Lost(None),
                    Err(status) => {
                        tracing::debug!(%status, "the coordinator ended the session");
                        return DisconnectReason::Lost(leader_discovery::leader_hint(&status));
                    }
                },
                () = self.handle_local_event() => self.send_report(&link.reports).await,
                () = sleep_until(silent_at) => {
                    self.warn_of_silence();
                    return DisconnectReason::Lost(None);
                }
            }
        }
    }

    /// Warns once if the leader has never sent directives, which usually means that another worker
    /// has the same name.
    fn warn_of_silence(&mut self) {
        if self.self_stop.is_none() && !self.silence_warned {
            let name = &self.parts.hello.name;
            tracing::warn!(
                name,
                "the coordinator sends no directives to this worker; check whether another \
                 worker uses the same name"
            );
            self.silence_warned = true;
        }
    }

    /// Applies directives from the leader. Returns `None` if they have an older term, otherwise
    /// whether a report must be sent immediately.
    fn apply_directives(&mut self, message: v1::Directives) -> Option<bool> {
        let directives = match Directives::try_from(message) {
            Ok(directives) => directives,
            Err(error) => {
                tracing::error!(%error, "cannot decode the leader's directives");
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
        self.last_contact = Instant::now();
        self.self_stop = Some(Duration::from_millis(directives.self_stop_ms));
        self.self_stopped = false;
        self.dialer.reset_backoff();
        let worker = directives.worker;
        self.parts
            .stats
            .send_if_modified(|stats| stats.worker.replace(worker) != Some(worker));
        self.dialer.learn(&directives.coordinators);
        self.parts.runner.enforce_policy(&directives.job_resources);
        let (shared, throttling) = (&self.parts.shared, directives.throttle);
        shared
            .retained_logs
            .set_jobs(&directives.logs_to_measure, &shared.secrets);
        shared
            .deferred_checkpoints
            .send_replace(directives.deferred_checkpoints);
        connection_limit::set_shared_servers(&directives.shared_servers);
        // Update the throttles first, so that new work units start with the new limits.
        shared.throttles.update(directives.term, &throttling.paces);
        shared
            .load_monitor
            .update(throttling.watches, &shared.secrets);
        shared
            .connection_monitor
            .update(throttling.connections, &shared.secrets);
        let has_updates = self.parts.runner.apply_directives(directives.wanted);
        // Extend lease validity last, so that a revoked unit sees its stop signal before the
        // extension.
        let validity = &self.parts.shared.lease_validity;
        self.report_history
            .acknowledge(directives.heard, directives.keep_ms, validity);
        Some(has_updates)
    }

    /// Handles one event that is independent of the leader: a work unit event, a shutdown request,
    /// a load measurement or a timer tick. Cancel safe.
    async fn handle_local_event(&mut self) {
        tokio::select! {
            () = self.parts.runner.next_event() => {}
            changed = self.parts.requested.changed(), if !self.handle_dropped => {
                self.handle_dropped = changed.is_err();
                self.apply_requested_state();
            }
            () = self.parts.shared.load_monitor.wait_for_first_probe() => {}
            () = self.parts.shared.connection_monitor.wait_for_measurement() => {}
            _ = self.tick.tick() => {}
        }
        self.check_deadlines();
    }

    fn apply_requested_state(&mut self) {
        let requested = if self.handle_dropped {
            RequestedState::Stop
        } else {
            *self.parts.requested.borrow_and_update()
        };
        let now = Instant::now();
        match requested {
            RequestedState::Run => {}
            // Also finish work that the leader assigned before it learned of the drain. Released
            // work would be reassigned with a new epoch and count as a retry.
            RequestedState::Drain => self.stop_at = Some(now + self.parts.drain_timeout),
            RequestedState::Stop => {
                self.stop_at = Some(now);
                self.parts.runner.close();
            }
        }
    }

    fn check_deadlines(&mut self) {
        let now = Instant::now();
        if self.stop_at.is_some_and(|at| at <= now) {
            self.parts.runner.stop_all(UnitStopReason::Shutdown);
        } else if let Some(patience) = self.self_stop
            && !self.self_stopped
            && now.duration_since(self.last_contact) >= patience
        {
            self.self_stopped = true;
            if !self.parts.runner.is_idle() {
                tracing::warn!(
                    ?patience,
                    "lost contact with the leader; stopping all work units"
                );
                self.parts.shared.metrics.self_stopped();
                self.parts.runner.stop_all(UnitStopReason::LeaseLost);
            }
        }
        if self.stop_at.is_some() && self.exit_at.is_none() && self.parts.runner.is_idle() {
            self.exit_at = Some(now + Duration::from_millis(limits::SHUTDOWN_ACK_MS));
        }
    }

    /// Returns whether shutdown is complete: no work unit is running, and the leader has processed
    /// all outcomes or the wait for that has timed out.
    fn is_done(&self) -> bool {
        let runner = &self.parts.runner;
        let is_reported =
            || runner.is_empty() || self.exit_at.is_some_and(|at| at <= Instant::now());
        self.stop_at.is_some() && runner.is_idle() && is_reported()
    }

    async fn send_report(&mut self, reports: &watch::Sender<v1::Report>) {
        let report = self.build_report();
        if fault_injection::point(Fault::WorkerBeforeReport)
            .await
            .is_ok()
        {
            reports.send_replace(report);
        }
    }

    fn build_report(&mut self) -> v1::Report {
        let seq = self.report_history.next_seq(BootInstant::now());
        let runner = &self.parts.runner;
        let report = WorkerReport {
            hello: self.parts.hello.clone(),
            draining: self.stop_at.is_some(),
            running: runner.running(),
            acks: runner.acks(),
            progress: runner.progress(),
            memory_bytes: resident_bytes(),
            seq,
            throttle: self.throttle_report(),
            observations: self.observations(),
        };
        let jobs = runner.jobs();
        let contexts = &self.parts.shared.contexts;
        v1::Report::pack(report, |job| {
            let uid = jobs
                .get(&job)
                .expect("every acknowledgement belongs to a tracked work unit")
                .clone();
            let resource = contexts.target_url(job, &uid);
            (uid, resource)
        })
    }

    fn throttle_report(&self) -> ThrottleReport {
        let shared = &self.parts.shared;
        ThrottleReport {
            held: shared.throttles.applied_limits(&shared.lease_validity),
            seen: shared.load_monitor.measurements(),
            servers: own_statement_counts::counts_by_server(),
            connections: Some(shared.connection_monitor.reports()),
            process: own_statement_counts::process_id(),
        }
    }

    fn observations(&self) -> WorkerObservations {
        let (shared, runner) = (&self.parts.shared, &self.parts.runner);
        WorkerObservations {
            retained_logs: shared.retained_logs.sizes(),
            server_capacities: shared.connection_monitor.capacities(),
            table_counts: runner.table_counts(),
            downtimes: shared.downtimes.by_job(),
            policy_error: shared.policy.load_error(),
            refused_jobs: shared.policy.refused_jobs(),
            index_builds: runner.index_builds(),
            shard_warnings: runner.shard_warnings(),
        }
    }

    fn publish_stats(&self, leader: Option<&str>) {
        let running = self.parts.runner.running().len() as u32;
        let term = self.term;
        self.parts.stats.send_if_modified(|figures| {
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
async fn wait_for_close(mut directives: tonic::Streaming<v1::Directives>) {
    let deadline = Duration::from_millis(limits::SHUTDOWN_ACK_MS);
    let closed = timeout(deadline, async {
        while let Ok(Some(_)) = directives.message().await {}
    });
    if closed.await.is_err() {
        tracing::debug!("the coordinator did not end the session in time");
    }
}

#[cfg(test)]
mod tests;
