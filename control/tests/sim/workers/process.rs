//! Model of a worker process: its work units, their outcomes and its coordinator connection. The
//! production `reconcile` decides which units to start and stop.

use std::collections::{BTreeMap, BTreeSet};

use common::base::id::JobId;
use common::protocol::lease::{Epoch, Lease, WorkUnit as UnitId};
use common::protocol::messages::WorkerHello;
use common::protocol::messages::{
    Ack, Directive, Directives, WorkOrder, WorkUnitOutcome, WorkerReport, reconcile,
};
use control::state::Job;

use super::copy_unit::{CopyUnit, UnitEnd, UnitSignal};
use super::task_unit::TaskUnit;
use crate::databases::source_servers::{ServerNo, server_of};
use crate::injected_bugs::{Bug, BugSet};
use crate::job_fixture;

/// The state machine of a work unit: a partition copy or a task.
#[derive(Clone, Debug)]
pub enum UnitWork {
    Copy(CopyUnit),
    Errand(TaskUnit),
}

/// The part of a job's context that identifies its source server.
#[derive(Clone, Copy, Debug, Default)]
pub struct SourcePin {
    revision: u32,
    is_planned: bool,
    pub server: Option<ServerNo>,
    pub failovers: u32,
}

impl SourcePin {
    pub fn from_job(job: &Job) -> SourcePin {
        let server = job.expected_servers().and_then(|servers| servers.source);
        SourcePin {
            revision: job.revision,
            is_planned: job.plan.is_some(),
            server: server.map(|server| server_of(&server.runtime_id)),
            failovers: job.spec.source_failovers,
        }
    }
}

#[derive(Clone, Debug)]
pub struct UnitEntry {
    pub work: UnitWork,
    pub pin: SourcePin,
    pub signal: UnitSignal,
    pub running: bool,
    pub wanted: bool,
    pub outcome: Option<WorkUnitOutcome>,
    /// Time at which the work unit was signaled to stop.
    pub stop_since: Option<u64>,
    /// Whether the work unit's next step is in the event queue.
    pub scheduled: bool,
    /// Whether the worker released the lease without starting the work unit.
    refused: bool,
}

#[derive(Clone, Debug)]
pub struct WorkerProcess {
    pub name: String,
    pub incarnation: u64,
    pub up: bool,
    pub paused: bool,
    /// Start time of a graceful shutdown, during which the worker accepts no new work.
    pub stopping: Option<u64>,
    /// Index of the coordinator that the worker is connected to.
    pub coordinator: usize,
    pub term: u64,
    pub last_contact: u64,
    /// Send time of each report.
    sent: Vec<u64>,
    /// Time until which no leader can have reassigned the worker's leases.
    pub leases_valid_until: u64,
    pub self_stop_ms: u64,
    /// Speed of the worker's clock, in thousandths of simulated time.
    pub clock_rate: u64,
    pub units: BTreeMap<Lease, UnitEntry>,
    /// The newest revoked epoch of each work unit. A revoked lease is never restarted, because an
    /// earlier acknowledgement for it may still lead to a decision.
    revoked: BTreeMap<(JobId, UnitId), Epoch>,
    /// The cached job context, which is fetched again if it lacks the plan or a directive has a later
    /// revision.
    pin: Option<SourcePin>,
    bugs: BugSet,
}

/// Drain timeout. It is shorter than the real worker's, because simulated work units are shorter
/// too.
const DRAIN_MS: u64 = 2_000;
const SHUTDOWN_MIN_MS: u64 = 500;

/// Number of work units that a worker runs concurrently.
pub const SLOTS: u32 = 2;

impl WorkerProcess {
    pub fn new(
        name: String,
        incarnation: u64,
        coordinator: usize,
        now: u64,
        bugs: BugSet,
    ) -> WorkerProcess {
        WorkerProcess {
            bugs,
            name,
            incarnation,
            up: true,
            paused: false,
            stopping: None,
            coordinator,
            term: 0,
            last_contact: now,
            sent: Vec::new(),
            leases_valid_until: 0,
            self_stop_ms: 15_000,
            clock_rate: 1_000,
            units: BTreeMap::new(),
            revoked: BTreeMap::new(),
            pin: None,
        }
    }

    pub fn hello(&self) -> WorkerHello {
        WorkerHello {
            name: self.name.clone(),
            incarnation: self.incarnation,
            slots: if self.bugs.has(Bug::MoreSlots) {
                SLOTS + 2
            } else {
                SLOTS
            },
            version: "sim".to_owned(),
        }
    }

    pub fn report(&mut self, now: u64) -> WorkerReport {
        self.sent.push(now);
        let running = self.units.iter().filter(|(_, unit)| unit.running);
        let acks = self.units.iter().filter_map(|(lease, unit)| {
            Some(Ack {
                lease: *lease,
                outcome: unit.outcome.clone()?,
            })
        });
        let report = WorkerReport {
            hello: self.hello(),
            draining: self.stopping.is_some(),
            running: running.map(|(lease, _)| *lease).collect(),
            acks: acks.collect(),
            progress: Vec::new(),
            memory_bytes: 0,
            seq: self.sent.len() as u64,
            throttle: Default::default(),
            observations: Default::default(),
        };
        if self.bugs.has(Bug::SaysOnce) {
            self.units.values_mut().for_each(|unit| unit.outcome = None);
        }
        report
    }

    /// Applies a set of directives, unless it is from an older term. `latest_pin` is what fetching
    /// the job's context would return.
    pub fn apply_directives(
        &mut self,
        directives: &Directives,
        latest_pin: SourcePin,
        now: u64,
        work_ms: impl Fn(&Lease) -> u64,
    ) {
        if directives.term < self.term && !self.bugs.has(Bug::OldTerms) {
            return;
        }
        self.term = directives.term;
        self.last_contact = now;
        self.self_stop_ms = directives.self_stop_ms;
        let commits: BTreeSet<Lease> = directives
            .wanted
            .iter()
            .filter(|directive| directive.order == WorkOrder::Commit)
            .map(|directive| directive.lease)
            .collect();
        let known = self.units.iter().filter(|(lease, unit)| {
            let left = unit.outcome.iter().any(WorkUnitOutcome::is_prepared) || unit.refused;
            !(left && !unit.running && commits.contains(lease))
        });
        let known: BTreeMap<Lease, ()> = known.map(|(lease, _)| (*lease, ())).collect();
        let steps = reconcile(&known, &directives.wanted);
        for lease in steps.stop {
            let newest = self.revoked.entry((lease.job, lease.unit)).or_default();
            *newest = lease.epoch.max(*newest);
            match self.units.get_mut(&lease) {
                Some(unit) if unit.running => {
                    unit.wanted = false;
                    unit.signal.stop = true;
                    unit.stop_since.get_or_insert(now);
                }
                _ => drop(self.units.remove(&lease)),
            }
        }
        for directive in steps.start {
            let lease = directive.lease;
            let before = self.revoked.get(&(lease.job, lease.unit));
            let over = before.is_some_and(|epoch| *epoch >= lease.epoch)
                && !self.bugs.has(Bug::BeginsAgain);
            let again = (over || self.stopping.is_some()) && directive.order != WorkOrder::Commit;
            let work = start_work(&directive, now, &work_ms);
            self.pin
                .take_if(|cached| !cached.is_planned || cached.revision < directive.revision);
            let unit = UnitEntry {
                work,
                pin: *self.pin.get_or_insert(latest_pin),
                signal: UnitSignal::default(),
                running: !again,
                wanted: true,
                outcome: again.then_some(WorkUnitOutcome::Released),
                stop_since: None,
                scheduled: false,
                refused: again,
            };
            self.units.insert(directive.lease, unit);
        }
        for lease in steps.commit {
            if let Some(unit) = self.units.get_mut(&lease).filter(|unit| unit.running) {
                unit.outcome = None;
                unit.signal.commit = true;
            }
        }
        self.extend_leases(directives);
    }

    /// Extends the validity of the leases, counting from the send time of the acknowledged report.
    fn extend_leases(&mut self, directives: &Directives) {
        let sent = directives.heard.checked_sub(1);
        if let Some(sent) = sent.and_then(|at| self.sent.get(at as usize)) {
            // Lease timing assumes that worker clocks drift by at most 10%.
            let keep = directives.keep_ms * 1_000 / self.clock_rate.clamp(900, 1_100);
            self.leases_valid_until = self.leases_valid_until.max(sent + keep);
        }
    }

    /// Advances a graceful shutdown, stopping work units after the drain timeout. Returns true when
    /// the process can exit.
    pub fn poll_shutdown(&mut self, now: u64) -> bool {
        let Some(since) = self.stopping else {
            return false;
        };
        for unit in self.units.values_mut().filter(|unit| unit.running) {
            if now > since + DRAIN_MS {
                unit.signal.stop = true;
                unit.stop_since.get_or_insert(now);
            }
        }
        now > since + SHUTDOWN_MIN_MS && self.units.values().all(|unit| !unit.running)
    }

    /// Stops all work units if the worker has had no contact with a leader for too long.
    pub fn stop_if_isolated(&mut self, now: u64) {
        let silent = now.saturating_sub(self.last_contact) * self.clock_rate / 1_000;
        if silent < self.self_stop_ms {
            return;
        }
        for unit in self.units.values_mut().filter(|unit| unit.running) {
            unit.signal.stop = true;
            unit.stop_since.get_or_insert(now);
        }
    }

    pub fn finish_unit(&mut self, lease: Lease, ended: UnitEnd) {
        let Some(unit) = self.units.get_mut(&lease) else {
            return;
        };
        if !unit.wanted {
            self.units.remove(&lease);
            return;
        }
        unit.running = false;
        if let UnitEnd::Said(outcome) = ended {
            unit.outcome = Some(outcome);
        }
    }
}

fn start_work(directive: &Directive, now: u64, work_ms: impl Fn(&Lease) -> u64) -> UnitWork {
    let lease = directive.lease;
    match (&directive.order, lease.unit) {
        (WorkOrder::Prepare { spec, decided }, _) => {
            let no = spec.partition;
            UnitWork::Copy(CopyUnit::new(
                no,
                lease.epoch,
                *decided,
                job_fixture::batch_count(no),
                now,
            ))
        }
        (WorkOrder::PrepareGroup { .. }, _) => {
            unreachable!("the job has too few tables for groups")
        }
        (WorkOrder::Commit, UnitId::Partition(no)) => {
            UnitWork::Copy(CopyUnit::finishing(no, lease.epoch, now))
        }
        (WorkOrder::Run { task }, _) => {
            UnitWork::Errand(TaskUnit::new(lease, task.clone(), work_ms(&lease), now))
        }
        (WorkOrder::Commit, UnitId::Task(_)) => unreachable!("tasks aren't committed"),
    }
}
