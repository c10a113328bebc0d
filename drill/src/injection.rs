//! Injects the faults of a scenario into a running job, and confirms that each took effect.
//!
//! Every worker starts with the scenario's fault points enabled, and waits at one for as long as its
//! hold file exists. The first worker that waits is the victim. All are released once the fault is in
//! place.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cli::{Result, format_duration, io_failure};
use common::base::error_code::{Code, Failure};
use common::base::limits::Limits;
use rustix::process::Signal;
use tokio::time::Instant;

use super::StepLog;
use super::databases::DatabaseRelays;
use super::job_watch::JobWatch;
use super::local_cluster::{LocalCluster, SETTLE_DEADLINE, WORKERS, timeout_failure};
use super::relay::LinkState;
use super::report::FaultReport;
use super::scenario::{Action, PlannedFault};

const ADDED_WORKERS: [&str; 2] = ["w4", "w5"];
const SLOW_PERIOD: Duration = Duration::from_secs(5);

/// The faults of one job, and the files at which its workers wait for them.
pub struct Holds<'a> {
    pub faults: &'a [PlannedFault],
    pub dir: &'a Path,
}

impl Holds<'_> {
    fn file_name(step: usize) -> String {
        format!("fault-{step}.hold")
    }

    fn file(&self, step: usize) -> PathBuf {
        self.dir.join(Holds::file_name(step))
    }

    /// Creates the hold files and returns the value of `STERNA_FAULT` for the workers.
    pub fn create(&self) -> Result<String> {
        let mut points = Vec::new();
        for (step, PlannedFault { point, hit, .. }) in self.faults.iter().enumerate() {
            let file = self.file(step);
            std::fs::write(&file, "")
                .map_err(|error| io_failure(Code::Internal, file.display(), &error))?;
            points.push(format!("{point}=hold:{}@{hit}", file.display()));
        }
        Ok(points.join(","))
    }
}

pub struct Injector<'a> {
    pub cluster: &'a mut LocalCluster,
    pub watch: &'a mut JobWatch,
    pub database_relays: &'a DatabaseRelays,
    pub holds: Holds<'a>,
    pub log: StepLog,
    /// The faults injected so far.
    pub injected: Vec<FaultReport>,
}

impl Injector<'_> {
    /// Injects the faults one after another, and waits for the job to end.
    pub async fn run(&mut self) -> Result<()> {
        while !self.watch.has_ended() {
            let step = self.injected.len();
            let marker = Holds::file_name(step);
            // A worker logs the name of the file at which it waits.
            let mut workers = self.cluster.workers.iter();
            let held = self.holds.faults.get(step).and_then(|fault| {
                let victim = workers.find(|worker| {
                    self.watch.is_copying(&worker.name) && worker.read_log().contains(&marker)
                })?;
                Some((*fault, victim.name.clone()))
            });
            if let Some((fault, victim)) = held {
                Box::pin(self.inject(fault, &victim)).await?;
            }
            self.watch.poll(&self.cluster.client).await?;
        }
        Ok(())
    }

    async fn inject(&mut self, fault: PlannedFault, victim: &str) -> Result<()> {
        match fault.action {
            Action::KillWorker => {
                self.record(fault, victim, format!("kill -9 {victim}"));
                self.cluster.kill(|name| name == victim).await?;
                self.release()
            }
            Action::KillLeader => self.kill_leader(fault).await,
            Action::KillAll => {
                self.record(fault, "all", "kill -9 all coordinators and workers".into());
                self.cluster.kill(|_| true).await?;
                self.release()?;
                self.cluster.start_coordinators().await?;
                self.cluster.start_workers(&WORKERS, "").await
            }
            Action::FreezeWorker => self.freeze(fault, victim).await,
            Action::CutConnections => self.disturb_network(fault, victim, LinkState::Cut).await,
            Action::SlowConnections => {
                let state = LinkState::Delayed(fault.delay);
                self.disturb_network(fault, victim, state).await
            }
            Action::ReplaceWorkers => self.replace_workers(fault, victim).await,
        }
    }

    /// Records and logs a fault that is injected now. `process` is the one that it hits.
    fn record(&mut self, fault: PlannedFault, process: &str, description: String) {
        let (point, counts) = (fault.point.as_str(), self.watch.status.partitions);
        self.log.step(&format!(
            "{description} (at {point}, {} of {} committed)",
            counts.committed, counts.total
        ));
        self.watch.start_recovery();
        self.injected.push(FaultReport {
            action: fault.action,
            point,
            hit: fault.hit,
            process: process.to_owned(),
            description,
            failover_ms: None,
            recovery_ms: None,
        });
    }

    /// Lets the workers continue past the point of the last recorded fault.
    fn release(&self) -> Result<()> {
        let file = self.holds.file(self.injected.len() - 1);
        std::fs::remove_file(&file)
            .map_err(|error| io_failure(Code::Internal, file.display(), &error))
    }

    async fn kill_leader(&mut self, fault: PlannedFault) -> Result<()> {
        let old = self.cluster.expendable_leader().await?;
        self.record(fault, &old, format!("kill -9 {old}, the leader"));
        let killed = Instant::now();
        self.cluster.kill(|name| name == old).await?;
        self.release()?;
        let new = self.cluster.wait_for_leader().await?;
        let failover = killed.elapsed();
        let after = format_duration(failover);
        self.log
            .step(&format!("{new} became the leader after {after}"));
        if let Some(report) = self.injected.last_mut() {
            report.failover_ms = Some(failover.as_millis() as u64);
        }
        Ok(())
    }

    async fn freeze(&mut self, fault: PlannedFault, victim: &str) -> Result<()> {
        self.record(fault, victim, format!("kill -STOP {victim}"));
        self.cluster.signal_worker(victim, Signal::STOP);
        self.release()?;
        let has_expired = async |this: &mut Self| this.is_lost(victim).await;
        self.until("the lease to expire", has_expired).await?;
        // The stale worker should wake up after its successor has committed. That cannot happen if
        // it holds the only write lock of the target.
        let limit = Instant::now() + Duration::from_millis(Limits::default().lease_ms / 2);
        while !self.has_recovered() && Instant::now() < limit {
            self.watch.poll(&self.cluster.client).await?;
        }
        self.log
            .step(&format!("kill -CONT {victim}, whose lease has expired"));
        self.cluster.signal_worker(victim, Signal::CONT);
        let has_joined = async |this: &mut Self| Ok(!this.is_lost(victim).await?);
        self.until("the frozen worker to rejoin", has_joined).await
    }

    /// Cuts the connections until the victim has lost its leases, or slows them for a while.
    async fn disturb_network(
        &mut self,
        fault: PlannedFault,
        victim: &str,
        state: LinkState,
    ) -> Result<()> {
        let leader = self.cluster.wait_for_leader().await?;
        let roles = self.database_relays.iter().map(|(role, _)| *role);
        let peers = Vec::from_iter(["leader"].into_iter().chain(roles)).join(", ");
        let description = match state {
            LinkState::Delayed(delay) => format!("delay by {} ms", delay.as_millis()),
            _ => "cut".to_owned(),
        };
        let description = format!("{description} the connections to: {peers}");
        self.record(fault, victim, description);
        self.cluster.set_links(&leader, self.database_relays, state);
        self.release()?;
        let slow_until = Instant::now() + SLOW_PERIOD;
        let is_over = async |this: &mut Self| {
            // The fault follows the leadership, which a busy machine can move.
            let leader = this.cluster.wait_for_leader().await?;
            this.cluster.set_links(&leader, this.database_relays, state);
            match state {
                LinkState::Cut => this.is_lost(victim).await,
                _ => Ok(this.watch.has_ended() || Instant::now() > slow_until),
            }
        };
        let waited = self.until("the leases to expire", is_over).await;
        self.cluster
            .set_links(&leader, self.database_relays, LinkState::Open);
        waited?;
        self.log.step("restored the connections");
        let relays = self.cluster.relays.iter().chain(self.database_relays);
        match relays.map(|(_, relay)| relay.take_disturbances()).sum() {
            0_u64 => Err(Failure::new(Code::Internal, "the fault hit no connection")),
            _ => Ok(()),
        }
    }

    async fn replace_workers(&mut self, fault: PlannedFault, victim: &str) -> Result<()> {
        self.cluster.start_workers(&ADDED_WORKERS, "").await?;
        let (added, drained) = (ADDED_WORKERS.join(", "), WORKERS.join(", "));
        self.record(fault, victim, format!("add {added}; drain {drained}"));
        for worker in WORKERS {
            self.cluster.signal_worker(worker, Signal::TERM);
        }
        let is_draining = async |this: &mut Self| {
            let listed = this.cluster.list_workers().await?;
            Ok(listed.iter().all(|w| w.name != victim || w.draining))
        };
        self.until("the workers to drain", is_draining).await?;
        self.release()?;
        let have_exited = async |this: &mut Self| {
            let mut workers = this.cluster.workers.iter_mut();
            Ok(workers.all(|w| !WORKERS.contains(&w.name.as_str()) || !w.is_running()))
        };
        self.until("the drained workers to exit", have_exited).await
    }

    async fn is_lost(&self, worker: &str) -> Result<bool> {
        let listed = self.cluster.list_workers().await?;
        Ok(listed.iter().all(|listed| listed.name != worker))
    }

    fn has_recovered(&self) -> bool {
        let mut recoveries = self.watch.recoveries.iter();
        recoveries.all(|recovery| recovery.duration.is_some())
    }

    /// Follows the job until `condition` holds.
    async fn until(
        &mut self,
        what: &str,
        condition: impl AsyncFn(&mut Self) -> Result<bool>,
    ) -> Result<()> {
        let deadline = Instant::now() + SETTLE_DEADLINE;
        while !condition(self).await? {
            if Instant::now() > deadline {
                return Err(timeout_failure(what));
            }
            self.watch.poll(&self.cluster.client).await?;
        }
        Ok(())
    }
}
