//! The event loop of one seeded simulation run, with one job, coordinators, workers and a target.
//! Faults are injected and invariants are checked after every step. Then faults stop and the job
//! must finish.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use common::base::error_code::Code;
use common::protocol::lease::Lease;
use common::protocol::messages::{Directives, WorkerReport};
use control::state::{Command, Intent, Phase};

use crate::coordinators::raft_model::{ModelCluster, NODES, StreamId};
use crate::databases::faulty_connection::ConnectionFaults;
use crate::databases::source_change_log::{CdcMode, SourceLog};
use crate::databases::source_rows;
use crate::databases::target_model::{ModelTarget, TargetDialect};
use crate::decision_history::DecisionHistory;
use crate::fault_coverage::FaultCoverage;
use crate::faults::{self, Fault};
use crate::injected_bugs::BugSet;
use crate::job_stages::JobStage;
use crate::rng::Rng;
use crate::source_incidents::{Incident, IncidentPlan};
use crate::workers::process::WorkerProcess;
use crate::{invariants, job_fixture};

/// Latest time at which all faults are cleared. The job must then finish within `LIVENESS_MS`.
const FAULTS_END_MS: u64 = 90_000;
const LIVENESS_MS: u64 = 400_000;
/// Time for which the run continues after the job ends, so that zombie workers can act.
const ZOMBIE_WINDOW_MS: u64 = 20_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SimEvent {
    Raft,
    Leader(usize),
    /// An additional leader tick, triggered by a state change.
    Turn(usize),
    Process {
        worker: usize,
        incarnation: u64,
    },
    Step {
        worker: usize,
        incarnation: u64,
        lease: Lease,
    },
    Proposed {
        node: usize,
        id: u64,
    },
    Report {
        worker: usize,
        node: usize,
        message: u64,
    },
    Directives {
        message: u64,
    },
    Gone {
        stream: StreamId,
        node: usize,
    },
    Begin(usize),
    End {
        fault: usize,
        hit: usize,
    },
    Incident(Incident),
    Heal,
}

/// Faults of the network between workers and coordinators.
#[derive(Debug, Default)]
pub struct NetworkFaults {
    pub reports_cut: BTreeSet<usize>,
    pub directives_cut: BTreeSet<usize>,
    pub loss_per_mille: u64,
    pub duplicate_per_mille: u64,
    pub delay_ms: u64,
}

/// A fault that is injected when the job reaches a given stage.
#[derive(Clone, Copy, Debug)]
struct PlannedFault {
    fault: Fault,
    stage: JobStage,
    after_ms: u64,
    duration_ms: u64,
    triggered: bool,
}

/// Plans the faults of a run. Across seeds, the first fault cycles through all combinations of
/// fault and job stage. The other faults are random and often coincide with the first.
fn plan_faults(seed: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    // A prime stride gives consecutive seeds different faults and still visits every combination.
    let cell = seed as usize * 101 % (Fault::ALL.len() * JobStage::ALL.len());
    let count = rng.between(1, 5);
    let mut planned: Vec<PlannedFault> = Vec::new();
    for at in 0..count {
        let mut fault = *rng.pick(Fault::ALL).expect("the list is not empty");
        let mut stage = *rng.pick(&JobStage::ALL).expect("the list is not empty");
        let mut after_ms = match rng.below(4) {
            0 => 0,
            1 => rng.below(1_500),
            _ => rng.below(40),
        };
        let mut duration_ms = match rng.below(5) {
            0 => rng.between(15_000, 45_000),
            _ => rng.between(200, 15_000),
        };
        if at == 0 {
            fault = Fault::ALL[cell / JobStage::ALL.len()];
            stage = JobStage::ALL[cell % JobStage::ALL.len()];
            if stage.is_short() {
                after_ms = 0;
            }
        } else if rng.chance(300) {
            stage = planned[0].stage;
            after_ms = planned[0].after_ms;
        }
        if fault == Fault::PauseWorker {
            duration_ms = duration_ms.max(6_000 + rng.below(20_000));
        }
        planned.push(PlannedFault {
            fault,
            stage,
            after_ms,
            duration_ms,
            triggered: false,
        });
    }
    planned
}

pub struct Simulation {
    pub bugs: BugSet,
    /// The only checker whose violations count. Set when that checker is being tested.
    pub only_checker: Option<&'static str>,
    pub now: u64,
    pub rng: Rng,
    pub cluster: ModelCluster,
    pub processes: Vec<WorkerProcess>,
    pub target: ModelTarget,
    pub connection_faults: Vec<ConnectionFaults>,
    pub links: NetworkFaults,
    pub source_up: bool,
    pub cdc_mode: CdcMode,
    pub log: SourceLog,
    pub cancelled: bool,
    pub faults_cleared: bool,
    pub events: BinaryHeap<Reverse<(u64, u64, SimEvent)>>,
    pub event_seq: u64,
    planned: Vec<PlannedFault>,
    pub incidents: IncidentPlan,
    pub reports: Vec<WorkerReport>,
    pub directives: Vec<(StreamId, Directives)>,
    pub deferred: Vec<(usize, SimEvent)>,
    /// The table of each partition, once the job is planned.
    pub tables: Vec<u32>,
    pub rows: Vec<Vec<u32>>,
    pub history: DecisionHistory,
    pub violations: Vec<String>,
    /// Faults that are currently active.
    active_faults: Vec<Fault>,
    quiet_since: u64,
    pub steps: u64,
    ended_at: Option<u64>,
    pub coverage: FaultCoverage,
    pub traced: bool,
}

/// The invariant violations of a failed run, and the simulated time at which they occurred.
#[derive(Debug)]
pub struct RunFailure {
    pub violations: Vec<String>,
    pub at: u64,
}

impl Simulation {
    pub fn new(seed: u64, bugs: BugSet, only: Option<&'static str>) -> Simulation {
        let mut rng = Rng::new(seed);
        let dialect = *rng
            .pick(&TargetDialect::ALL)
            .expect("the list is not empty");
        let workers = rng.between(1, 4) as usize;
        let planned = plan_faults(seed, &mut rng);
        let incidents = IncidentPlan::new(seed, &mut rng);
        let processes = (0..workers)
            .map(|at| WorkerProcess::new(format!("w{at}"), at as u64 + 1, at % NODES, 0, bugs))
            .collect();
        let mut world = Simulation {
            bugs,
            only_checker: only,
            now: 0,
            rng,
            cluster: ModelCluster::new(seed, bugs),
            processes,
            target: ModelTarget::new(dialect, bugs),
            connection_faults: vec![ConnectionFaults::default(); workers],
            links: NetworkFaults::default(),
            source_up: true,
            cdc_mode: CdcMode::from_seed(seed),
            log: SourceLog::from_seed(seed, CdcMode::from_seed(seed)),
            cancelled: false,
            faults_cleared: false,
            events: BinaryHeap::new(),
            event_seq: 0,
            planned,
            incidents,
            reports: Vec::new(),
            directives: Vec::new(),
            deferred: Vec::new(),
            tables: Vec::new(),
            rows: Vec::new(),
            history: DecisionHistory::default(),
            violations: Vec::new(),
            active_faults: Vec::new(),
            quiet_since: 0,
            steps: 0,
            ended_at: None,
            coverage: FaultCoverage::default(),
            traced: std::env::var_os("TRACE").is_some(),
        };
        world.schedule_in(0, SimEvent::Raft);
        (0..NODES).for_each(|node| world.schedule_in(10 + node as u64, SimEvent::Leader(node)));
        (0..workers).for_each(|worker| {
            world.schedule_in(
                20,
                SimEvent::Process {
                    worker,
                    incarnation: worker as u64 + 1,
                },
            )
        });
        world.schedule_in(FAULTS_END_MS, SimEvent::Heal);
        world
    }

    pub fn schedule_in(&mut self, ms: u64, event: SimEvent) {
        self.event_seq += 1;
        self.events
            .push(Reverse((self.now + ms, self.event_seq, event)));
    }

    /// Runs until the job has ended and zombie workers have had time to act, or until an invariant
    /// is violated.
    pub fn run(&mut self) -> Result<(), RunFailure> {
        while let Some(Reverse((at, _, event))) = self.events.pop() {
            self.now = self.now.max(at);
            self.target.advance(self.now);
            self.steps += 1;
            let mut broken = self.handle_event(event);
            broken.append(&mut self.violations);
            broken.extend(invariants::check_after_step(self));
            if let Some(ended) = self.ended_at {
                if !self.faults_cleared && self.active_faults.is_empty() {
                    self.clear_all_faults();
                }
                let quiet = self.now > ended.max(self.quiet_since) + ZOMBIE_WINDOW_MS;
                if quiet && self.faults_cleared && !self.target.is_rolling_back() {
                    broken.extend(invariants::check_final(self));
                    return self.verdict(broken);
                }
            } else if self.now > FAULTS_END_MS + LIVENESS_MS {
                broken.extend(invariants::describe_stuck_job(self));
                return self.verdict(broken);
            }
            if !broken.is_empty() {
                self.verdict(broken)?;
            }
        }
        Ok(())
    }

    fn verdict(&self, mut what: Vec<String>) -> Result<(), RunFailure> {
        let is_selected = |line: &String| match self.only_checker {
            Some(only) => line.split(':').next() == Some(only),
            None => true,
        };
        what.retain(is_selected);
        if what.is_empty() {
            Ok(())
        } else {
            Err(RunFailure {
                violations: what,
                at: self.now,
            })
        }
    }

    fn handle_event(&mut self, event: SimEvent) -> Vec<String> {
        match event {
            SimEvent::Raft => return self.tick_raft(),
            SimEvent::Turn(node) => self.tick_leader(node),
            SimEvent::Leader(node) => {
                self.tick_leader(node);
                self.schedule_in(100, SimEvent::Leader(node));
            }
            SimEvent::Proposed { node, id } => return self.finish_proposal(node, id),
            SimEvent::Process {
                worker,
                incarnation,
            } => self.tick_worker(worker, incarnation),
            SimEvent::Step {
                worker,
                incarnation,
                lease,
            } => self.step_unit(worker, incarnation, lease),
            SimEvent::Report {
                worker,
                node,
                message,
            } => self.deliver_report(worker, node, message),
            SimEvent::Directives { message } => self.deliver_directives(message),
            SimEvent::Gone { stream, node } => {
                let now = self.now;
                if self.cluster.nodes[node].is_running() {
                    self.cluster.nodes[node].close_stream(stream, now);
                }
            }
            SimEvent::Begin(at) => self.start_fault(at),
            SimEvent::End { fault, hit } => {
                if !self.faults_cleared {
                    faults::clear_fault(self, self.planned[fault].fault, hit);
                    let fault = self.planned[fault].fault;
                    if let Some(at) = self.active_faults.iter().position(|other| *other == fault) {
                        self.active_faults.remove(at);
                    }
                    self.quiet_since = self.now;
                }
            }
            SimEvent::Incident(incident) => self.start_incident(incident),
            SimEvent::Heal => self.clear_all_faults(),
        }
        Vec::new()
    }

    fn tick_raft(&mut self) -> Vec<String> {
        let chance = self.rng.next();
        let before = self.cluster.log.len();
        let mut broken = self.cluster.raft_tick(self.now, chance);
        if self.cluster.log.len() != before {
            broken.extend(self.on_state_change());
        }
        if self.cluster.log.is_empty() && self.cluster.leader.is_some() {
            let auto_resync = self.log.has_incidents && self.rng.chance(500);
            let command = Command::SubmitJob {
                uid: job_fixture::uid(),
                spec: Box::new(job_fixture::spec(self.cdc_mode, auto_resync)),
            };
            broken.extend(self.append(vec![command]));
        }
        // Resume a job that failed because of a fault, as an operator would.
        let phase = self.cluster.state.jobs().next().map(|(_, job)| job.phase());
        if phase == Some(Phase::Failed) && self.rng.chance(30) && !self.resync_failed_job() {
            self.repair_differences();
            self.set_intent(self.final_intent());
        }
        if phase == Some(Phase::Following) && self.rng.chance(20) {
            self.complete();
        }
        self.schedule_in(100, SimEvent::Raft);
        broken
    }

    pub fn append(&mut self, commands: Vec<Command>) -> Vec<String> {
        let at = self.cluster.leader.map_or(0, |leader| leader);
        let at = self.cluster.nodes[at].clock(self.now);
        let mut broken = self.cluster.append(control::state::Entry { at, commands });
        broken.extend(self.on_state_change());
        broken
    }

    /// Returns the user's final intent for the job.
    fn final_intent(&self) -> Intent {
        if self.cancelled {
            Intent::Cancel
        } else {
            Intent::Run
        }
    }

    /// Sets the job's intent, provided that the cluster has a leader.
    pub fn set_intent(&mut self, intent: Intent) {
        let Some((job, _)) = self.cluster.state.jobs().next() else {
            return;
        };
        if self.cluster.leader.is_some() {
            drop(self.append(vec![Command::SetIntent { job, intent }]));
        }
    }

    /// Repairs the target if the job failed because verification found differences.
    fn repair_differences(&mut self) {
        let job = self.cluster.state.jobs().next();
        let failure = job.and_then(|(_, job)| job.failure());
        self.log.repaired |= failure.is_some_and(|failure| failure.code == Code::Differences);
    }

    /// Requests the completion of a CDC job.
    fn complete(&mut self) {
        let Some((job, _)) = self.cluster.state.jobs().next() else {
            return;
        };
        if self.cluster.leader.is_some() {
            drop(self.append(vec![Command::Complete { job, lift: false }]));
        }
    }

    /// Handles a state change: triggers faults whose stage is reached, records the end of the job
    /// and returns any invariant violations.
    pub fn on_state_change(&mut self) -> Vec<String> {
        let Some((_, job)) = self.cluster.state.jobs().next() else {
            return Vec::new();
        };
        if self.tables.len() != job.units.partitions().len() {
            let count = job.units.partitions().len() as u32;
            let table = |no| {
                job.units
                    .table_of(common::base::id::PartitionNo(no))
                    .map_or(0, |table| table.0)
            };
            self.tables = (0..count).map(table).collect();
            let specs =
                (0..count).filter_map(|no| job.partition_spec(common::base::id::PartitionNo(no)));
            self.rows = specs
                .map(|spec| source_rows::partition_keys(&spec, self.bugs))
                .collect();
        }
        self.target.has_unique_index |= (Phase::Indexing..=Phase::Verifying).contains(&job.phase());
        let ended = matches!(job.phase(), Phase::Completed | Phase::Cancelled);
        if ended && self.ended_at.is_none() {
            self.ended_at = Some(self.now);
        }
        let moments = JobStage::current(&self.cluster.state);
        let due: Vec<usize> = (0..self.planned.len())
            .filter(|at| !self.planned[*at].triggered && moments.contains(&self.planned[*at].stage))
            .collect();
        for at in due {
            self.planned[at].triggered = true;
            self.schedule_in(self.planned[at].after_ms, SimEvent::Begin(at));
        }
        self.trigger_incidents(&moments);
        self.history.record(&self.cluster.state);
        invariants::check_after_entry(self)
    }

    /// Starts a fault that outlasts a worker's leases.
    pub fn start_unplanned_fault(&mut self, fault: Fault) {
        self.planned.push(PlannedFault {
            fault,
            stage: JobStage::Following,
            after_ms: 0,
            duration_ms: self.rng.between(6_000, 25_000),
            triggered: true,
        });
        self.start_fault(self.planned.len() - 1);
    }

    fn start_fault(&mut self, at: usize) {
        let PlannedFault {
            fault,
            duration_ms: lasts_ms,
            ..
        } = self.planned[at];
        if self.faults_cleared {
            return;
        }
        let moments = JobStage::current(&self.cluster.state);
        let Some(hit) = faults::inject_fault(self, fault) else {
            return;
        };
        self.trace(|| format!("{} begins", fault.name()));
        self.coverage.record(fault, &moments, &self.active_faults);
        self.active_faults.push(fault);
        self.schedule_in(lasts_ms, SimEvent::End { fault: at, hit });
    }

    fn clear_all_faults(&mut self) {
        self.faults_cleared = true;
        self.quiet_since = self.now;
        self.active_faults.clear();
        self.links = NetworkFaults::default();
        self.connection_faults = vec![ConnectionFaults::default(); self.processes.len()];
        self.source_up = true;
        self.target.disk_full = false;
        self.target.rollback_factor = 1;
        self.cluster.blocked_links.clear();
        if !self.target.up {
            self.target.restart();
        }
        for node in &mut self.cluster.nodes {
            (node.up, node.paused, node.disk_full) = (!node.decommissioned, false, false);
            (node.disk_ms, node.offset_ms) = (4, 0);
        }
        for worker in 0..self.processes.len() {
            self.processes[worker].clock_rate = 1_000;
            self.restart_worker(worker);
            self.resume_worker(worker);
        }
        self.set_intent(self.final_intent());
        self.complete();
    }
}
