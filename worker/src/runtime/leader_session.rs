//! The worker's main loop: connects to the leader, sends reports, applies directives and handles
//! shutdown. Without a leader, work units keep running for a limited time.
//!
//! The protocol is level-triggered in both directions. Each report contains the worker's full state
//! and each set of directives lists all assigned work, so any single message may be lost.

use std::sync::Arc;
use std::time::Duration;

use common::base::fault_injection::Fault;
use common::base::limits;
use common::protocol::messages::{Directives, WorkerReport};
use common::protocol::session_extension::{DirectivesExtension, ReportExtension};
use common::state::WorkerHello;
use common::throttle::ThrottleReport;
use connector_base::shared::commit_and_stop_signals::UnitStopReason;
use connector_base::shared::connection::own_statement_counts;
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
pub struct SessionParts {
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
pub struct LeaderSession {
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
    pub fn new(parts: SessionParts) -> LeaderSession {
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
    pub async fn run(mut self) {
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
        let read = message.orders().and_then(|throttling| {
            let extension = message.extension()?;
            Ok((Directives::try_from(message)?, throttling, extension))
        });
        let (directives, throttling, extension) = match read {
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
        self.last_contact = Instant::now();
        self.self_stop = Some(Duration::from_millis(directives.self_stop_ms));
        self.self_stopped = false;
        self.dialer.reset_backoff();
        let worker = directives.worker;
        self.parts
            .stats
            .send_if_modified(|stats| stats.worker.replace(worker) != Some(worker));
        self.apply_extension(&extension);
        // Update the throttles first, so that new work units start with the new limits.
        let shared = &self.parts.shared;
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

    fn apply_extension(&mut self, extension: &DirectivesExtension) {
        self.dialer.learn(extension.coordinators.as_ref());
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
        };
        let jobs = runner.jobs();
        let contexts = &self.parts.shared.contexts;
        let packed = v1::Report::pack(report, |job| {
            let uid = jobs
                .get(&job)
                .expect("every acknowledgement belongs to a tracked work unit")
                .clone();
            let resource = contexts.target_url(job, &uid);
            (uid, resource)
        });
        let throttle = ThrottleReport {
            held: self
                .parts
                .shared
                .throttles
                .applied_limits(&self.parts.shared.lease_validity),
            seen: self.parts.shared.load_monitor.measurements(),
            servers: own_statement_counts::counts_by_server(),
            connections: Some(self.parts.shared.connection_monitor.reports()),
            process: own_statement_counts::process_id(),
        };
        packed.with_extension(&throttle, &self.report_extension())
    }

    fn report_extension(&self) -> ReportExtension {
        let mut extension = ReportExtension::default();
        extension.table_counts = self.parts.runner.table_counts();
        extension.policy_error = self.parts.shared.policy.load_error();
        extension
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
mod tests {
    use std::time::{Duration, Instant};

    use common::base::id::{JobId, JobUid, PartitionNo, TableNo, TaskNo};
    use common::plan::{LoadSummary, PartitionSpec};
    use common::protocol::lease::{Epoch, Lease, WorkUnit};
    use common::protocol::messages::{Directive, WorkOrder, WorkUnitOutcome};
    use common::protocol::task::{TaskKind, TaskResult};
    use connector_base::shared::commit_and_stop_signals::{UnitStopReason, wait_for_stop};
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use test_support::fake_coordinator::{FakeCoordinator, FakeRole, until};

    use crate::runtime::work_unit_context::{UnitExit, UnitInput};
    use crate::{WorkerConfig, WorkerHandle, start_with};

    /// Time limit showing that neither the silence timeout nor the shutdown timeout (2 s each) was
    /// awaited. The fastest of several attempts counts, because a busy host may be slow once.
    const PROMPT_LIMIT: Duration = Duration::from_secs(1);
    const ATTEMPTS: u64 = 5;

    const INSTANT_TASK: TaskNo = TaskNo(7);
    const PANICKING_TASK: TaskNo = TaskNo(13);

    /// Runs a stub work unit. A partition reports that it is prepared and waits for a signal; a task
    /// waits to be stopped.
    fn stub(input: UnitInput) -> BoxFuture<'static, UnitExit> {
        async move {
            let lease = input.directive.lease;
            let mut signal = input.signal;
            match (input.directive.order, lease.unit) {
                (WorkOrder::Prepare { .. } | WorkOrder::PrepareGroup { .. }, _) => {
                    let outcome = WorkUnitOutcome::Prepared(LoadSummary::default());
                    let sent = input.prepared.send((lease, outcome)).await;
                    sent.expect("the runner is receiving");
                    let received = signal
                        .wait_for(|signal| signal.commit || signal.stop.is_some())
                        .await;
                    let received = *received.expect("the runner is still running");
                    match received.stop {
                        _ if received.commit => {
                            UnitExit::Report(WorkUnitOutcome::Committed(lease.epoch))
                        }
                        Some(UnitStopReason::LeaseLost) => UnitExit::LeftPrepared,
                        _ => UnitExit::Report(WorkUnitOutcome::Released),
                    }
                }
                (WorkOrder::Commit, _) => UnitExit::Report(WorkUnitOutcome::Committed(lease.epoch)),
                (_, WorkUnit::Task(INSTANT_TASK)) => {
                    UnitExit::Report(WorkUnitOutcome::Task(TaskResult::Done))
                }
                (_, WorkUnit::Task(PANICKING_TASK)) => panic!("deliberate panic for the test"),
                (WorkOrder::Run { .. }, _) => {
                    wait_for_stop(&mut signal).await;
                    UnitExit::Report(WorkUnitOutcome::Released)
                }
            }
        }
        .boxed()
    }

    async fn worker(leaders: &[&FakeCoordinator]) -> WorkerHandle {
        let addresses = leaders.iter().map(|leader| leader.address()).collect();
        let config = WorkerConfig::new("ann", addresses, 4);
        let started = start_with(config, Default::default(), stub).await;
        started.expect("the configuration is valid")
    }

    fn lease(unit: WorkUnit) -> Lease {
        Lease {
            job: JobId(1),
            unit,
            epoch: Epoch(3),
        }
    }

    fn directive(lease: Lease, order: WorkOrder) -> Directive {
        let uid = JobUid::parse("0123456789abcdef0123456789abcdef").expect("32 hex digits");
        Directive {
            lease,
            uid,
            revision: 0,
            order,
        }
    }

    fn partition() -> (Lease, Directive, Directive) {
        let lease = lease(WorkUnit::Partition(PartitionNo(0)));
        let spec = PartitionSpec {
            partition: PartitionNo(0),
            table: TableNo(0),
            class: 0,
            columns: Vec::new(),
            ranges: Vec::new(),
            left_out: false,
        };
        let prepare = WorkOrder::Prepare {
            spec,
            decided: None,
        };
        (
            lease,
            directive(lease, prepare),
            directive(lease, WorkOrder::Commit),
        )
    }

    fn task(no: TaskNo) -> (Lease, Directive) {
        let lease = lease(WorkUnit::Task(no));
        let task = TaskKind::Create;
        (lease, directive(lease, WorkOrder::Run { task }))
    }

    const LEADS: FakeRole = FakeRole::Leads { term: 5 };

    #[tokio::test]
    async fn partition_is_prepared_committed_and_removed() {
        let leader = FakeCoordinator::start(LEADS).await;
        let worker = worker(&[&leader]).await;
        let (lease, prepare, commit) = partition();
        leader.set_directives(vec![prepare]);
        for repeat in 0..3 {
            let outcome = leader.wait_for_ack(lease).await;
            assert_eq!(
                outcome,
                WorkUnitOutcome::Prepared(LoadSummary::default()),
                "report {repeat}"
            );
        }
        assert_eq!(worker.figures().running, 1);
        leader.set_directives(vec![commit]);
        let committed = |report: &common::protocol::messages::WorkerReport| {
            report
                .acks
                .iter()
                .any(|ack| ack.outcome == WorkUnitOutcome::Committed(Epoch(3)))
        };
        let report = leader.wait_for_report("CommitAck", committed).await;
        assert!(report.running.is_empty(), "{report:?}");
        leader.set_directives(Vec::new());
        leader
            .wait_for_report("silence", |report| report.acks.is_empty())
            .await;
        assert_eq!(worker.id(), Some(common::base::id::WorkerId(1)));
        worker.stop().await;
    }

    #[tokio::test]
    async fn units_keep_running_while_the_worker_follows_a_leader_hint() {
        let (first, second) = (
            FakeCoordinator::start(LEADS).await,
            FakeCoordinator::start(FakeRole::Mute).await,
        );
        let worker = worker(&[&first]).await;
        let (lease, directive) = task(TaskNo(0));
        first.set_directives(vec![directive.clone()]);
        first
            .wait_for_report("a running task", |report| report.running == [lease])
            .await;
        let (mut old, mut new) = (&first, &second);
        for attempt in 1..=ATTEMPTS {
            new.clear_report();
            new.set_directives(vec![directive.clone()]);
            new.set_role(FakeRole::Leads { term: 5 + attempt });
            let changed = Instant::now();
            old.set_role(FakeRole::Follows(Some(new.address())));
            new.wait_for_report("a report", |report| report.running == [lease])
                .await;
            let took = changed.elapsed();
            if took < PROMPT_LIMIT {
                break;
            }
            assert!(attempt < ATTEMPTS, "{took:?}");
            (old, new) = (new, old);
        }
        let text = worker.metrics_text();
        assert!(
            !text.contains("sterna_worker_units_total{"),
            "a unit ended: {text}"
        );
        worker.stop().await;
    }

    #[tokio::test]
    async fn directives_of_an_older_term_are_ignored() {
        let (new, old) = (
            FakeCoordinator::start(LEADS).await,
            FakeCoordinator::start(FakeRole::Leads { term: 4 }).await,
        );
        let worker = worker(&[&new]).await;
        let (lease, directive) = task(TaskNo(0));
        new.set_directives(vec![directive.clone()]);
        new.wait_for_report("a running task", |report| report.running == [lease])
            .await;
        // The old leader assigns no work to this worker.
        new.set_role(FakeRole::Follows(Some(old.address())));
        until("the old leader to be tried", || {
            (old.sessions() > 0).then_some(())
        })
        .await;
        until("its directives to be ignored", || {
            let text = worker.metrics_text();
            (!text.contains("stale_directives_total 0")).then_some(())
        })
        .await;
        assert_eq!(worker.figures().running, 1);
        new.clear_report();
        new.set_role(FakeRole::Leads { term: 6 });
        new.wait_for_report("the same task", |report| report.running == [lease])
            .await;
        worker.stop().await;
    }

    #[tokio::test]
    async fn units_stop_without_a_leader_and_are_reported_later() {
        let leader = FakeCoordinator::start(LEADS).await;
        leader.set_self_stop_ms(2_000);
        let worker = worker(&[&leader]).await;
        let ((task, run), (part, prepare, commit)) = (task(TaskNo(0)), partition());
        leader.set_directives(vec![run.clone(), prepare.clone()]);
        leader
            .wait_for_report("both running", |report| report.running.len() == 2)
            .await;
        leader.set_role(FakeRole::Follows(None));
        until("the units to stop", || {
            (worker.figures().running == 0).then_some(())
        })
        .await;
        leader.clear_report();
        leader.set_role(FakeRole::Leads { term: 6 });
        assert_eq!(leader.wait_for_ack(task).await, WorkUnitOutcome::Released);
        let left = leader.wait_for_ack(part).await;
        assert_eq!(
            left,
            WorkUnitOutcome::Prepared(LoadSummary::default()),
            "the transaction must stay prepared on the target"
        );
        assert_eq!(worker.figures().running, 0, "no lease is run twice");
        leader.set_directives(vec![commit]);
        let committed = |report: &common::protocol::messages::WorkerReport| {
            report
                .acks
                .iter()
                .any(|ack| ack.outcome == WorkUnitOutcome::Committed(Epoch(3)))
        };
        leader
            .wait_for_report("the commit of the prepared transaction", committed)
            .await;
        worker.stop().await;
    }

    #[tokio::test]
    async fn commit_of_an_unknown_lease_is_executed() {
        let leader = FakeCoordinator::start(LEADS).await;
        let worker = worker(&[&leader]).await;
        let (lease, _, commit) = partition();
        leader.set_directives(vec![commit]);
        assert_eq!(
            leader.wait_for_ack(lease).await,
            WorkUnitOutcome::Committed(Epoch(3))
        );
        worker.stop().await;
    }

    #[tokio::test]
    async fn drain_runs_assigned_units_and_stop_releases_them() {
        let leader = FakeCoordinator::start(LEADS).await;
        let worker = worker(&[&leader]).await;
        let ((running, run), (late, run_late)) = (task(TaskNo(0)), task(TaskNo(1)));
        leader.set_directives(vec![run.clone()]);
        leader
            .wait_for_report("a running task", |report| report.running == [running])
            .await;
        let drained = async {
            leader
                .wait_for_report("draining", |report| report.draining)
                .await;
            leader.set_directives(vec![run, run_late]);
            let both = [running, late];
            leader
                .wait_for_report("both units to start", |report| report.running == both)
                .await;
            // Expect both in one report, because the worker may exit before sending another.
            let released = |report: &common::protocol::messages::WorkerReport| {
                both.iter().all(|lease| {
                    let mut acks = report.acks.iter();
                    acks.any(|ack| ack.lease == *lease && ack.outcome == WorkUnitOutcome::Released)
                })
            };
            let stopped = async {
                leader
                    .wait_for_report("both units to be released", released)
                    .await;
                leader.set_directives(Vec::new());
            };
            futures::future::join(worker.stop(), stopped).await;
        };
        futures::future::join(worker.drain(), drained).await;
    }

    #[tokio::test]
    async fn panic_fails_only_its_own_unit() {
        let leader = FakeCoordinator::start(LEADS).await;
        let worker = worker(&[&leader]).await;
        let ((broken, run), (fine, other)) = (task(PANICKING_TASK), task(INSTANT_TASK));
        leader.set_directives(vec![run, other]);
        let outcome = leader.wait_for_ack(broken).await;
        assert!(
            matches!(outcome, WorkUnitOutcome::Failed { .. }),
            "{outcome:?}"
        );
        assert_eq!(
            leader.wait_for_ack(fine).await,
            WorkUnitOutcome::Task(TaskResult::Done)
        );
        worker.stop().await;
    }

    #[tokio::test]
    async fn worker_switches_away_from_a_silent_leader() {
        let (mute, other) = (
            FakeCoordinator::start(LEADS).await,
            FakeCoordinator::start(FakeRole::Follows(None)).await,
        );
        let worker = worker(&[&mute, &other]).await;
        mute.wait_for_report("a report", |_| true).await;
        mute.set_role(FakeRole::Mute);
        other.set_role(FakeRole::Leads { term: 6 });
        other.wait_for_report("a report", |_| true).await;
        worker.stop().await;
    }

    #[tokio::test]
    async fn worker_without_a_leader_stops_immediately() {
        let follower = FakeCoordinator::start(FakeRole::Follows(None)).await;
        let mut fastest = Duration::MAX;
        for _ in 0..ATTEMPTS {
            let worker = worker(&[&follower]).await;
            let started = Instant::now();
            worker.stop().await;
            fastest = fastest.min(started.elapsed());
            if fastest < PROMPT_LIMIT {
                return;
            }
        }
        panic!("{fastest:?}");
    }

    #[tokio::test]
    async fn revoked_lease_is_not_restarted() {
        let leader = FakeCoordinator::start(LEADS).await;
        let worker = worker(&[&leader]).await;
        let (lease, run) = task(TaskNo(0));
        leader.set_directives(vec![run.clone()]);
        leader
            .wait_for_report("a running task", |report| report.running == [lease])
            .await;
        leader.set_directives(Vec::new());
        leader
            .wait_for_report("it ended", |report| report.running.is_empty())
            .await;
        // Send the older directives again.
        leader.set_directives(vec![run.clone()]);
        assert_eq!(leader.wait_for_ack(lease).await, WorkUnitOutcome::Released);
        assert_eq!(
            worker.figures().running,
            0,
            "the revoked lease was restarted"
        );
        // The next epoch is another lease.
        let mut next = run.clone();
        next.lease.epoch = next.lease.epoch.next();
        leader.set_directives(vec![next.clone()]);
        leader
            .wait_for_report("the next epoch", |report| report.running == [next.lease])
            .await;
        leader.set_directives(vec![run]);
        assert_eq!(leader.wait_for_ack(lease).await, WorkUnitOutcome::Released);
        worker.stop().await;
    }

    #[tokio::test]
    async fn revoked_lease_is_still_committed_on_a_commit_directive() {
        let leader = FakeCoordinator::start(LEADS).await;
        let worker = worker(&[&leader]).await;
        let (lease, prepare, commit) = partition();
        leader.set_directives(vec![prepare.clone()]);
        leader.wait_for_ack(lease).await;
        leader.set_directives(Vec::new());
        leader
            .wait_for_report("it ended", |report| report.running.is_empty())
            .await;
        leader.set_directives(vec![prepare]);
        assert_eq!(leader.wait_for_ack(lease).await, WorkUnitOutcome::Released);
        leader.set_directives(vec![commit]);
        let committed = |report: &common::protocol::messages::WorkerReport| {
            let mut acks = report.acks.iter();
            acks.any(|ack| ack.outcome == WorkUnitOutcome::Committed(Epoch(3)))
        };
        leader.wait_for_report("the commit", committed).await;
        worker.stop().await;
    }
}
