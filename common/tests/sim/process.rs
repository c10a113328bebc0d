//! Model of a worker process: its work units, their outcomes and its coordinator connection. The
//! production `reconcile` decides which units to start and stop.

use std::collections::{BTreeMap, BTreeSet};

use common::directive::{Ack, Directive, Directives, Order, Outcome, Report, reconcile};
use common::epoch::{Epoch, Lease, Unit as UnitId};
use common::id::JobId;
use common::state::WorkerHello;

use crate::errand::Errand;
use crate::plant::{Bug, Bugs};
use crate::scene;
use crate::unit::{Copy, Ended, Word};

/// The state machine of a work unit: a partition copy or a task.
#[derive(Clone, Debug)]
pub enum Work {
    Copy(Copy),
    Errand(Errand),
}

#[derive(Clone, Debug)]
pub struct Running {
    pub work: Work,
    pub word: Word,
    pub running: bool,
    pub wanted: bool,
    pub said: Option<Outcome>,
    /// Time at which the work unit was signaled to stop.
    pub stop_since: Option<u64>,
    /// Whether the work unit's next step is in the event queue.
    pub scheduled: bool,
    /// Whether the worker released the lease without starting the work unit.
    refused: bool,
}

#[derive(Clone, Debug)]
pub struct Process {
    pub name: String,
    pub incarnation: u64,
    pub up: bool,
    pub paused: bool,
    /// Start time of a graceful shutdown, during which the worker accepts no new work.
    pub stopping: Option<u64>,
    /// Index of the coordinator that the worker is connected to.
    pub attends: usize,
    pub term: u64,
    pub heard_at: u64,
    /// Send time of each report.
    sent: Vec<u64>,
    /// Time until which no leader can have reassigned the worker's leases.
    pub fresh_until: u64,
    pub self_stop_ms: u64,
    /// Speed of the worker's clock, in thousandths of simulated time.
    pub rate: u64,
    pub units: BTreeMap<Lease, Running>,
    /// The newest revoked epoch of each work unit. A revoked lease is never restarted, because an
    /// earlier acknowledgement for it may still lead to a decision.
    taken_away: BTreeMap<(JobId, UnitId), Epoch>,
    bugs: Bugs,
}

/// Drain timeout. It is shorter than the real worker's, because simulated work units are shorter
/// too.
const DRAIN_MS: u64 = 2_000;
const GOODBYE_MS: u64 = 500;

/// Number of work units that a worker runs concurrently.
pub const SLOTS: u32 = 2;

impl Process {
    pub fn new(name: String, incarnation: u64, attends: usize, now: u64, bugs: Bugs) -> Process {
        Process {
            bugs,
            name,
            incarnation,
            up: true,
            paused: false,
            stopping: None,
            attends,
            term: 0,
            heard_at: now,
            sent: Vec::new(),
            fresh_until: 0,
            self_stop_ms: 15_000,
            rate: 1_000,
            units: BTreeMap::new(),
            taken_away: BTreeMap::new(),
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

    pub fn report(&mut self, now: u64) -> Report {
        self.sent.push(now);
        let running = self.units.iter().filter(|(_, unit)| unit.running);
        let acks = self.units.iter().filter_map(|(lease, unit)| {
            Some(Ack {
                lease: *lease,
                outcome: unit.said.clone()?,
            })
        });
        let report = Report {
            hello: self.hello(),
            draining: self.stopping.is_some(),
            running: running.map(|(lease, _)| *lease).collect(),
            acks: acks.collect(),
            progress: Vec::new(),
            memory_bytes: 0,
            seq: self.sent.len() as u64,
        };
        if self.bugs.has(Bug::SaysOnce) {
            self.units.values_mut().for_each(|unit| unit.said = None);
        }
        report
    }

    /// Applies a set of directives, unless it is from an older term.
    pub fn take(&mut self, directives: &Directives, now: u64, work_ms: impl Fn(&Lease) -> u64) {
        if directives.term < self.term && !self.bugs.has(Bug::OldTerms) {
            return;
        }
        self.term = directives.term;
        self.heard_at = now;
        self.self_stop_ms = directives.self_stop_ms;
        let commits: BTreeSet<Lease> = directives
            .wanted
            .iter()
            .filter(|directive| directive.order == Order::Commit)
            .map(|directive| directive.lease)
            .collect();
        let known = self.units.iter().filter(|(lease, unit)| {
            let left = matches!(unit.said, Some(Outcome::Prepared(_))) || unit.refused;
            !(left && !unit.running && commits.contains(lease))
        });
        let known: BTreeMap<Lease, ()> = known.map(|(lease, _)| (*lease, ())).collect();
        let steps = reconcile(&known, &directives.wanted);
        for lease in steps.stop {
            let newest = self.taken_away.entry((lease.job, lease.unit)).or_default();
            *newest = lease.epoch.max(*newest);
            match self.units.get_mut(&lease) {
                Some(unit) if unit.running => {
                    unit.wanted = false;
                    unit.word.away = true;
                    unit.stop_since.get_or_insert(now);
                }
                _ => drop(self.units.remove(&lease)),
            }
        }
        for directive in steps.start {
            let lease = directive.lease;
            let before = self.taken_away.get(&(lease.job, lease.unit));
            let over = before.is_some_and(|epoch| *epoch >= lease.epoch)
                && !self.bugs.has(Bug::BeginsAgain);
            let again = (over || self.stopping.is_some()) && directive.order != Order::Commit;
            let work = begin(&directive, now, &work_ms);
            let unit = Running {
                work,
                word: Word::default(),
                running: !again,
                wanted: true,
                said: again.then_some(Outcome::Released),
                stop_since: None,
                scheduled: false,
                refused: again,
            };
            self.units.insert(directive.lease, unit);
        }
        for lease in steps.commit {
            if let Some(unit) = self.units.get_mut(&lease).filter(|unit| unit.running) {
                unit.said = None;
                unit.word.commit = true;
            }
        }
        self.heard(directives);
    }

    /// Extends the validity of the leases, counting from the send time of the acknowledged report.
    fn heard(&mut self, directives: &Directives) {
        let sent = directives.heard.checked_sub(1);
        if let Some(sent) = sent.and_then(|at| self.sent.get(at as usize)) {
            // Lease timing assumes that worker clocks drift by at most 10%.
            let keep = directives.keep_ms * 1_000 / self.rate.clamp(900, 1_100);
            self.fresh_until = self.fresh_until.max(sent + keep);
        }
    }

    /// Advances a graceful shutdown, stopping work units after the drain timeout. Returns true when
    /// the process can exit.
    pub fn stops(&mut self, now: u64) -> bool {
        let Some(since) = self.stopping else {
            return false;
        };
        for unit in self.units.values_mut().filter(|unit| unit.running) {
            if now > since + DRAIN_MS {
                unit.word.away = true;
                unit.stop_since.get_or_insert(now);
            }
        }
        now > since + GOODBYE_MS && self.units.values().all(|unit| !unit.running)
    }

    /// Stops all work units if the worker has had no contact with a leader for too long.
    pub fn stop_alone(&mut self, now: u64) {
        let silent = now.saturating_sub(self.heard_at) * self.rate / 1_000;
        if silent < self.self_stop_ms {
            return;
        }
        for unit in self.units.values_mut().filter(|unit| unit.running) {
            unit.word.away = true;
            unit.stop_since.get_or_insert(now);
        }
    }

    pub fn ended(&mut self, lease: Lease, ended: Ended) {
        let Some(unit) = self.units.get_mut(&lease) else {
            return;
        };
        if !unit.wanted {
            self.units.remove(&lease);
            return;
        }
        unit.running = false;
        if let Ended::Said(outcome) = ended {
            unit.said = Some(outcome);
        }
    }
}

fn begin(directive: &Directive, now: u64, work_ms: impl Fn(&Lease) -> u64) -> Work {
    let lease = directive.lease;
    match (&directive.order, lease.unit) {
        (Order::Prepare { spec, decided }, _) => {
            let no = spec.partition;
            Work::Copy(Copy::new(
                no,
                lease.epoch,
                *decided,
                scene::batches(no),
                now,
            ))
        }
        (Order::Commit, UnitId::Partition(no)) => Work::Copy(Copy::finishing(no, lease.epoch, now)),
        (Order::Run { task }, _) => {
            Work::Errand(Errand::new(lease, task.clone(), work_ms(&lease), now))
        }
        (Order::Commit, UnitId::Task(_)) => unreachable!("tasks aren't committed"),
    }
}
