//! Takes one job or group through CDC, a cutover, reverse replication and a failback, with a
//! scenario's faults.
//!
//! The leader waits before it proposes or sends anything in a step. The drill then either injects
//! the fault, or sets the hold for the step's worker and lets the leader continue.

use std::time::Duration;

use cli::{Result, format_duration};
use common::base::error_code::{Code, Failure};
use common::base::fault_injection::{Fault, step_point};
use common::base::id::JobUid;
use common::cutover::{Hook, HookRun, Side};
use common::plan::partitioner::hash_bucket;
use common::spec::job::FollowMode;
use control::state::{CutoverStep, Phase};
use control::status::{CutoverStatus, JobStatus};
use proto::v1::CutOverRequest;
use tokio::time::{Instant, sleep};

use super::faults::{Hold, LiveInjector};
use super::history::Anomalies;
use super::layout::{GROUP_NAME, Layout, LiveDatabases};
use super::report::{LiveFaultReport, LiveReport, SwitchReport, switch_name};
use super::scenario::{self, LiveFaults, LiveScenario, REPLICATION_FAULTS, ROLLBACK_STEPS};
use super::write_load::{VISIT_TRANSACTIONS, WriteLoad};
use crate::StepLog;
use crate::databases::file_path;
use crate::local_cluster::{
    LocalCluster, POLL_INTERVAL, SETTLE_DEADLINE, WORKERS, is_unavailable, timeout_failure,
};
use crate::relay::LinkState;
use crate::scenario::Action;

/// The downtime limit. One switch must have time to recover from all its faults.
const WRITE_STOP_MS_MAX: u64 = 600_000;
/// The downtime limit that ends an attempt during an outage, for every ten members.
const OUTAGE_WRITE_STOP_MS: u64 = 30_000;
/// A switch that has lost the worker of a hook ends only after this time.
const HOOK_TIMEOUT_MS: u64 = 10_000;
/// Extends every deadline for each further database or shard.
const TIME_PER_MEMBER: Duration = Duration::from_secs(20);
/// Interval between progress messages while no switch enters another step.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

pub struct Migration<'a> {
    scenario: &'a LiveScenario,
    databases: &'a LiveDatabases,
    injector: LiveInjector<'a>,
    load: WriteLoad,
    status: JobStatus,
    /// When a switch last entered another step, which extends every deadline.
    step_since: Instant,
    status_read_at: Instant,
    progress_logged_at: Instant,
    anomalies: Anomalies,
    report: LiveReport,
    seed: u32,
    log: StepLog,
}

impl<'a> Migration<'a> {
    /// Starts the write load, the cluster and the job.
    pub async fn start(
        scenario: &'a LiveScenario,
        databases: &'a LiveDatabases,
        cluster: &'a mut LocalCluster,
        job: &JobUid,
        seed: u32,
        log: StepLog,
    ) -> Result<Migration<'a>> {
        let load = WriteLoad::start(databases).await?;
        let relays = match scenario.faults {
            LiveFaults::Replication(_) | LiveFaults::Outage => {
                databases.first.start_relays().await?
            }
            _ => Vec::new(),
        };
        let hook_rule = format!("http {}\n", load.hook_url);
        let mut spec = databases.first.relayed_spec(&relays);
        let name = match databases.layout {
            Layout::Job => scenario.name,
            _ => GROUP_NAME,
        };
        name.clone_into(&mut spec.name);
        (spec.follow, spec.set_replica_identity) = (FollowMode::Live, true);
        let options = &mut spec.cutover;
        options.max_write_stop_ms = match scenario.faults {
            LiveFaults::Outage => {
                OUTAGE_WRITE_STOP_MS * (databases.layout.members() as u64).div_ceil(10)
            }
            _ => WRITE_STOP_MS_MAX,
        };
        for hook in [&mut options.hold, &mut options.switch, &mut options.release] {
            *hook = Some(Hook {
                run: HookRun::Http(load.hook_url.clone()),
                timeout_ms: HOOK_TIMEOUT_MS,
            });
        }
        let mut jobs = databases.jobs(spec)?;
        let specs = Vec::from_iter(&mut jobs);
        cluster.worker_setup = databases
            .first
            .for_workers(specs, &cluster.dir, hook_rule)?;
        cluster.start_coordinators().await?;
        print_addresses(cluster, name, log);
        cluster.start_workers(&WORKERS, "").await?;
        if databases.layout == Layout::Job {
            cluster.client.submit(&jobs[0], &job.0).await?;
        } else {
            Box::pin(cluster.client.submit_group(&jobs, &job.0)).await?;
        }
        let status = cluster.client.job_status(name).await?;
        Ok(Migration {
            scenario,
            databases,
            injector: LiveInjector {
                cluster,
                relays,
                frozen: Vec::new(),
            },
            load,
            status,
            step_since: Instant::now(),
            status_read_at: Instant::now(),
            progress_logged_at: Instant::now(),
            anomalies: Anomalies::default(),
            report: LiveReport::default(),
            seed,
            log,
        })
    }

    /// Runs and judges the scenario. A job that does not reach CDC is an error, because it shows nothing
    /// about recovery.
    pub async fn run(mut self) -> Result<LiveReport> {
        let deadline = Instant::now() + SETTLE_DEADLINE;
        while self.status.phase != Phase::Following {
            self.poll("CDC to start", deadline).await?;
        }
        let started = self.load.now();
        let mut result = Box::pin(self.migrate()).await;
        let ended = self.load.now();
        if result.is_ok() {
            result = Box::pin(self.drain()).await;
        }
        // Held and frozen workers may have locks for which the writers wait.
        self.injector.cluster.kill(|_| true).await?;
        self.load.stop().await;
        let active = self.active_side();
        for (side, is_current) in [(active, true), (active.other(), result.is_ok())] {
            let due = if is_current {
                Duration::MAX
            } else {
                Duration::ZERO
            };
            let problem = match self.check(side, due).await {
                Ok(false) if is_current => {
                    format!("the {side} has only parts of some transactions")
                }
                Ok(_) => continue,
                Err(failure) => format!("the {side} could not be checked: {failure}"),
            };
            self.report.problems.push(problem);
        }
        let (mut report, history) = (self.report, self.load.history());
        report.name = self.scenario.name;
        report.duration_ms = millis(self.load.now());
        report.write_downtime_ms = millis(history.write_downtime(started, ended));
        report.judge(&history, &self.anomalies, result.err());
        Ok(report)
    }

    async fn migrate(&mut self) -> Result<()> {
        for to in [Side::Target, Side::Source] {
            self.wait_for_replication().await?;
            // A group may have too many tables to verify them all while writes are blocked.
            if self.databases.layout != Layout::Job {
                self.log.step("verifying the group");
                Box::pin(self.injector.cluster.verify(GROUP_NAME)).await?;
            }
            let (mut action, mut steps): (Action, &[CutoverStep]) = (Action::KillWorker, &[]);
            match self.scenario.faults {
                LiveFaults::Replication(side) if side == to => {
                    Box::pin(self.disturb_replication(to)).await?;
                }
                LiveFaults::Rollback => {
                    Box::pin(self.switch(to, action, ROLLBACK_STEPS)).await?;
                    self.wait_for_replication().await?;
                }
                LiveFaults::Outage => {
                    Box::pin(self.attempt_during_outage(to)).await?;
                    self.wait_for_replication().await?;
                }
                LiveFaults::Steps(chosen, at) => (action, steps) = (chosen, at),
                LiveFaults::None | LiveFaults::Replication(_) => {}
            }
            Box::pin(self.switch(to, action, steps)).await?;
        }
        self.wait_for_replication().await
    }

    async fn disturb_replication(&mut self, to: Side) -> Result<()> {
        let stage = if to.is_source() { "reverse" } else { "cdc" };
        for (action, points) in REPLICATION_FAULTS {
            let hold = self.injector.hold(self.choose(points).as_str())?;
            Box::pin(self.inject(action, hold, stage, None)).await?;
            self.wait_for_replication().await?;
            let now = self.load.now();
            self.report.record_recovery(now, |_| true);
            self.wait_for_thaw().await?;
        }
        Ok(())
    }

    /// Switches to a side with a fault at each of `steps`. To reach those of a rollback, it aborts.
    async fn switch(&mut self, to: Side, action: Action, steps: &[CutoverStep]) -> Result<()> {
        let (name, aborts) = (switch_name(to), steps == ROLLBACK_STEPS);
        let (started, earlier_faults) = (self.load.now(), self.report.faults.len());
        let mut holds = Vec::new();
        for step in steps {
            holds.push((*step, self.injector.hold(&step_point(step))?));
        }
        let last_task = aborts.then(|| self.injector.hold(Fault::CutoverSettled.as_str()));
        let last_task = last_task.transpose()?;
        self.log.step(&format!("starting the {name}"));
        self.load.history().switches.push((started, to));
        Box::pin(self.request_switch(to)).await?;
        if let Some(hold) = last_task {
            self.wait_for_hold(&hold, true).await?;
            self.log.step(&format!("aborting the {name}"));
            let client = &self.injector.cluster.client;
            Box::pin(client.control_cutover(&self.status.job, "abort")).await?;
        }
        let missed = Box::pin(self.follow_switch(to, action, holds)).await?;
        let failure = self.attempt().and_then(|attempt| attempt.failure.clone());
        if let Some(failure) = failure.filter(|_| !aborts) {
            return Err(failure);
        }
        if let Some(step) = missed
            .iter()
            .find(|step| !scenario::may_be_empty(**step, to))
        {
            let what = format!("the {name} passed the step {step:?} without its fault");
            return Err(Failure::new(Code::Internal, what));
        }
        let faults = self.report.faults.len() - earlier_faults;
        Box::pin(self.record_switch(to, aborts, started, faults)).await
    }

    /// Starts a switch, and makes a database of the new side unreachable once writes are blocked. Every
    /// database of the old side must accept writes again before the outage ends.
    async fn attempt_during_outage(&mut self, to: Side) -> Result<()> {
        let (stage, step, started) = (switch_name(to), CutoverStep::Draining, self.load.now());
        let hold = self.injector.hold(&step_point(&step))?;
        self.log.step(&format!("starting the {stage}"));
        self.load.history().switches.push((started, to));
        Box::pin(self.request_switch(to)).await?;
        let process = self.wait_for_hold(&hold, true).await?;
        self.injector.set_link(to, LinkState::Cut)?;
        let database = match (self.databases.layout, to) {
            (Layout::Split(_), Side::Target) => "last shard".to_owned(),
            _ => to.to_string(),
        };
        self.record_fault(LiveFaultReport {
            action: Action::CutConnections,
            stage,
            step: Some(step),
            point: hold.point.clone(),
            process,
            description: format!("cut the connections to the {database}"),
            at_ms: millis(self.load.now()),
            recovery_ms: None,
        });
        drop(hold);
        self.confirm_active_side(to.other(), false).await?;
        self.injector.set_link(to, LinkState::Open)?;
        Box::pin(self.follow_switch(to, Action::CutConnections, Vec::new())).await?;
        Box::pin(self.record_switch(to, true, started, 1)).await
    }

    /// Checks both sides after an attempt to switch, and adds the attempt to the report.
    async fn record_switch(
        &mut self,
        to: Side,
        rolled_back: bool,
        started: Duration,
        faults: usize,
    ) -> Result<()> {
        let active = if rolled_back { to.other() } else { to };
        // The rollback of the first cutover removes the target's block.
        self.confirm_active_side(active, !rolled_back || to.is_source())
            .await?;
        let now = self.load.now();
        let downtime = self.load.history().write_downtime(started, now);
        let switch = SwitchReport {
            to,
            rolled_back,
            faults,
            write_downtime_ms: millis(downtime),
            reported_downtime_ms: self.attempt().and_then(|attempt| attempt.stopped_ms),
            steps: self
                .attempt()
                .map_or_else(Vec::new, |attempt| attempt.took.clone()),
        };
        self.report.switches.push(switch);
        let downtime = format_duration(downtime);
        self.log.step(&format!(
            "the {active} is active; write downtime {downtime}"
        ));
        // A later sync or switch could bring back a transaction that the application has missed.
        self.check(active, now).await?;
        self.wait_for_thaw().await
    }

    /// Waits until the writers commit on `active`, and each database of a blocked other side has
    /// rejected a write.
    async fn confirm_active_side(&mut self, active: Side, is_other_blocked: bool) -> Result<()> {
        let rejected = |load: &WriteLoad| load.history().rejected[active.other() as usize];
        let (before, deadline) = (rejected(&self.load), Instant::now() + SETTLE_DEADLINE);
        let ids = self.wait_for_commits().await?;
        let used = self.load.history().commits[&ids[0]].side;
        if (used, self.active_side()) != (active, active) {
            let what = format!("the {active} should be the active side, but is not");
            return Err(Failure::new(Code::WrongState, what));
        }
        let round = (self.databases.layout.members() - 1) * VISIT_TRANSACTIONS;
        while is_other_blocked && rejected(&self.load) <= before + round as u64 {
            self.poll("the inactive side to reject a write", deadline)
                .await?;
        }
        Ok(())
    }

    /// Requests a switch, as soon as the job has finished any work that rules one out.
    async fn request_switch(&mut self, to: Side) -> Result<()> {
        let request = CutOverRequest {
            job: self.status.job.clone(),
            action: "begin".to_owned(),
            to: to.to_string(),
            without_reverse: false,
        };
        let deadline = Instant::now() + SETTLE_DEADLINE;
        let previous = self.attempt().map(|attempt| attempt.round);
        while self.attempt().map(|attempt| attempt.round) == previous {
            let answer = self.injector.cluster.client.cut_over(request.clone()).await;
            match answer {
                Ok(status) => self.status = status,
                Err(failure) if failure.code == Code::WrongState || is_unavailable(&failure) => {
                    self.poll(
                        &format!("the job to allow a switch: {}", failure.what),
                        deadline,
                    )
                    .await?;
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Injects a fault at each step at which the leader is held, until the attempt is over. Returns the
    /// steps that it did not reach.
    async fn follow_switch(
        &mut self,
        to: Side,
        action: Action,
        mut holds: Vec<(CutoverStep, Hold)>,
    ) -> Result<Vec<CutoverStep>> {
        let blocks_at_once = file_path(self.databases.first.endpoint(to.other())).is_some();
        let mut deadline = Instant::now() + SETTLE_DEADLINE;
        while !self.is_attempt_over() {
            self.poll("the next step of the switch", deadline).await?;
            let reached = holds
                .iter()
                .position(|(_, hold)| self.injector.held_process(hold).is_some());
            if let Some(index) = reached {
                let (step, mut hold) = holds.remove(index);
                let points = scenario::worker_points(action, step, blocks_at_once);
                if !points.is_empty() {
                    hold = self.injector.hold(self.choose(points).as_str())?;
                }
                Box::pin(self.inject(action, hold, switch_name(to), Some(step))).await?;
                deadline = Instant::now() + SETTLE_DEADLINE;
            }
        }
        Ok(Vec::from_iter(holds.iter().map(|(step, _)| *step)))
    }

    async fn inject(
        &mut self,
        action: Action,
        hold: Hold,
        stage: &'static str,
        step: Option<CutoverStep>,
    ) -> Result<()> {
        let process = self.wait_for_hold(&hold, step.is_some()).await?;
        let (point, at_ms) = (hold.point.clone(), millis(self.load.now()));
        let description = Box::pin(self.injector.inject(action, hold, &process)).await?;
        self.record_fault(LiveFaultReport {
            action,
            stage,
            step,
            point,
            process,
            description,
            at_ms,
            recovery_ms: None,
        });
        Ok(())
    }

    fn record_fault(&mut self, fault: LiveFaultReport) {
        self.log.step(&format!(
            "{}: {} (at {})",
            fault.moment(),
            fault.description,
            fault.point
        ));
        self.report.faults.push(fault);
    }

    fn choose(&self, points: &[Fault]) -> Fault {
        let choice = hash_bucket(self.seed.into(), 0, self.report.faults.len() as u32);
        points[(choice % points.len() as u64) as usize]
    }

    /// Returns the name of the process that reaches `hold`.
    async fn wait_for_hold(&mut self, hold: &Hold, is_switching: bool) -> Result<String> {
        let what = format!("a process to reach {}", hold.point);
        let deadline = Instant::now() + SETTLE_DEADLINE;
        loop {
            if let Some(process) = self.injector.held_process(hold) {
                return Ok(process);
            }
            if is_switching && self.is_attempt_over() {
                let failure = self.attempt().and_then(|attempt| attempt.failure.clone());
                return Err(failure.unwrap_or_else(|| timeout_failure(&what)));
            }
            self.poll(&what, deadline).await?;
        }
    }

    /// Waits until a routed and a direct writer have each committed a new transaction in every database
    /// or shard. Returns the ids of the former.
    async fn wait_for_commits(&mut self) -> Result<Vec<i64>> {
        let members = self.databases.layout.members();
        let (since, deadline) = (self.load.now(), Instant::now() + SETTLE_DEADLINE);
        loop {
            let found = [true, false]
                .map(|is_routed| self.load.history().commits_after(since, is_routed, members));
            if let [Some(ids), Some(_)] = found {
                return Ok(ids);
            }
            self.poll("the active side to accept writes", deadline)
                .await?;
        }
    }

    /// Waits until a new transaction reaches the inactive side, which must then have all earlier ones.
    async fn wait_for_replication(&mut self) -> Result<()> {
        let (side, due) = (self.active_side().other(), self.load.now());
        for id in self.wait_for_commits().await? {
            self.wait_for_arrival(id).await?;
        }
        self.check(side, due).await.map(drop)
    }

    async fn wait_for_arrival(&mut self, id: i64) -> Result<()> {
        let (side, deadline) = (self.active_side().other(), Instant::now() + SETTLE_DEADLINE);
        let what = format!("transaction {id} to reach the {side}");
        while !matches!(self.load.has_transaction(side, id).await, Ok(true)) {
            self.poll(&what, deadline).await?;
        }
        Ok(())
    }

    async fn wait_for_thaw(&mut self) -> Result<()> {
        let deadline = Instant::now() + SETTLE_DEADLINE;
        while !self.injector.frozen.is_empty() {
            self.poll("the frozen workers to continue", deadline)
                .await?;
        }
        Ok(())
    }

    /// Stops the writers, and waits until the last transaction of each is replicated.
    async fn drain(&mut self) -> Result<()> {
        self.load.stop().await;
        let active = self.active_side();
        let content = self.load.read(active).await?;
        for id in content.latest {
            self.wait_for_arrival(id).await?;
        }
        if self.databases.layout != Layout::Job {
            for side in [active, active.other()] {
                self.check_generated_rows(side, &content.keyed).await?;
            }
        }
        Ok(())
    }

    async fn check_generated_rows(&mut self, side: Side, transactions: &[i64]) -> Result<()> {
        let what = format!("each row of drill_generated to be in its database on the {side}");
        let deadline = Instant::now() + SETTLE_DEADLINE;
        let mut rows = self.load.read_generated(side).await?;
        // The shard that a row has left may not have applied the last transaction yet.
        while !rows.matches(transactions) {
            self.poll(&what, deadline).await?;
            rows = self.load.read_generated(side).await?;
        }
        if let Some(key) = rows.repeated_key() {
            let problem = format!("two rows on the {side} have the generated key {key}");
            self.report.problems.push(problem);
        }
        Ok(())
    }

    /// Records the anomalies of a side, and returns whether its tables are consistent with each other.
    async fn check(&mut self, side: Side, due: Duration) -> Result<bool> {
        let content = self.load.read(side).await?;
        self.anomalies.check(&self.load.history(), &content, due);
        Ok(content.is_consistent(self.databases.layout.members()))
    }

    /// Waits for one polling interval and reads the status. Fails if the scenario cannot pass anymore.
    async fn poll(&mut self, what: &str, deadline: Instant) -> Result<()> {
        sleep(POLL_INTERVAL).await;
        self.injector.thaw_workers().await;
        // The cost of a status grows with the number of members.
        let further_members = self.databases.layout.members() as u32 - 1;
        if self.status_read_at.elapsed() < POLL_INTERVAL * further_members {
            return Ok(());
        }
        let previous_step = self.attempt().map(|attempt| attempt.step);
        let round = |status: &JobStatus| status.cutover.as_ref().map(|attempt| attempt.round);
        let answer = Box::pin(self.injector.cluster.client.job_status(&self.status.job)).await;
        self.status_read_at = Instant::now();
        match answer {
            // A restarted coordinator may be behind.
            Ok(status) if round(&status) >= round(&self.status) => self.status = status,
            Err(failure) if !is_unavailable(&failure) => return Err(failure),
            _ => {}
        }
        let step = self.attempt().map(|attempt| attempt.step);
        let now = self.load.now();
        self.report
            .record_recovery(now, |fault| fault.step.is_some() && fault.step < step);
        let reverse = self
            .attempt()
            .and_then(|attempt| attempt.reverse.as_ref()?.failure.as_ref());
        if let Some(failure) = self.status.failure.as_ref().or(reverse) {
            return Err(failure.clone());
        }
        if self.load.history().commits_on_inactive_side() > 0 {
            return Err(Failure::new(
                Code::WrongState,
                "the write block does not hold",
            ));
        }
        if step != previous_step {
            self.step_since = Instant::now();
        }
        let allowance = TIME_PER_MEMBER * further_members;
        if Instant::now() > deadline.max(self.step_since + SETTLE_DEADLINE) + allowance {
            return Err(timeout_failure(&self.describe_wait(what)));
        }
        if self.progress_logged_at.max(self.step_since).elapsed() >= PROGRESS_INTERVAL {
            self.progress_logged_at = Instant::now();
            self.log
                .step(&format!("waiting for {}", self.describe_wait(what)));
        }
        Ok(())
    }

    /// Adds the running step to `what`, and the cause of a delay if the status has one.
    fn describe_wait(&self, what: &str) -> String {
        let running = self.attempt().filter(|attempt| !attempt.step.is_over());
        let during = running.map_or_else(String::new, |attempt| {
            format!(", while {}", attempt.step.activity())
        });
        let cause = running
            .and_then(|attempt| attempt.tried_again.as_ref())
            .map(|failure| &failure.what)
            .or(self.status.waits_for.as_ref())
            .or(self.status.limited_by.as_ref());
        match cause {
            Some(cause) => format!("{what}{during} ({cause})"),
            None => format!("{what}{during}"),
        }
    }

    fn attempt(&self) -> Option<&CutoverStatus> {
        self.status.cutover.as_deref()
    }

    fn is_attempt_over(&self) -> bool {
        self.attempt().is_some_and(|attempt| attempt.step.is_over())
    }

    fn active_side(&self) -> Side {
        self.attempt()
            .map_or(Side::Source, |attempt| attempt.authority)
    }
}

/// Prints where the running scenario can be observed.
fn print_addresses(cluster: &LocalCluster, job: &str, log: StepLog) {
    for line in [
        format!("dashboard: {}", cluster.dashboard_url()),
        format!(
            "status:    sterna -C {} status -j {job}",
            cluster.addresses()
        ),
        format!("logs:      {}", cluster.dir.display()),
    ] {
        cli::print_note(log.quiet, &line);
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}
