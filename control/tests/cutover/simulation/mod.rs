//! The simulated environment of the cutover state machine: leader, workers, applications and fault
//! injection.

mod groups;
mod option_changes;
mod server_loss;
mod worker_and_leader_loss;

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::{JobId, WorkerId};
use common::cdc::{CdcAvailability, FollowMode, FollowProgress, StartPosition};
use common::cutover::{self, CutoverOperation, HookKind, Side};
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::messages::{UnitProgress, WaitTimes, WorkOrder, WorkerReport};
use common::protocol::task::{CompareResult, TaskKind, TaskResult};
use control::scheduling::directives::worker_directives;
use control::state::{Command, CutoverStep, Phase, SwitchRequest};

use crate::database_model::ModelDatabase;
use crate::support::cluster_model::{ClusterModel, JOB, catalog, position};

const TICK_MS: u64 = 50;

/// An injected bug that removes one safeguard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    None,
    /// Write blocks ignore fencing tokens.
    NoTurn,
    /// A CDC task keeps applying changes after its target was sealed.
    NoSeal,
    /// Reverse replication starts from the outdated position at which its stream was created.
    OldPlace,
    /// The change log is not scanned for writes that bypassed the write block.
    NoLook,
}

/// A task that a worker is running.
pub struct RunningTask {
    worker: WorkerId,
    lease: Lease,
    kind: TaskKind,
    /// Whether the task keeps running although its lease was revoked.
    stale: bool,
}

pub type TaskOutcome = Result<TaskResult, (ErrorClass, Failure)>;

pub struct CutoverWorld {
    pub model: ClusterModel,
    pub bug: InjectedBug,
    pub random: u64,
    pub source: ModelDatabase,
    pub target: ModelDatabase,
    /// The job to which `source` and `target` belong at the moment.
    member: JobId,
    /// The source and target of each further member of a group.
    other_members: BTreeMap<JobId, (ModelDatabase, ModelDatabase)>,
    pub running: Vec<RunningTask>,
    /// Whether a proxy in front of the databases is holding clients.
    pub clients_held: bool,
    pub workers: u32,
    pub next_row: u64,
    /// Leader commands that were proposed but are not applied yet.
    pub delayed_commands: Vec<Command>,
    pub violations: Vec<String>,
    pub faults_disabled: bool,
    /// Replication lag that CDC tasks report.
    pub lag_ms: u64,
}

fn transient_failure(what: &str) -> TaskOutcome {
    let failure = Failure::new(Code::Unreachable, what);
    Err((ErrorClass::Transient, failure))
}

/// Returns the sides whose servers a task needs.
fn required_sides(kind: &TaskKind, from: Side, to: Side) -> Vec<Side> {
    match kind {
        TaskKind::Resolve { .. } => vec![to],
        TaskKind::Release => vec![from],
        TaskKind::Cutover(step) => match step.act {
            CutoverOperation::Look
            | CutoverOperation::CheckDefinitions
            | CutoverOperation::RejectLateDdl
            | CutoverOperation::Arm
            | CutoverOperation::Settle => {
                vec![from, to]
            }
            CutoverOperation::Probe => vec![step.to],
            CutoverOperation::Close
            | CutoverOperation::Hook {
                hook: HookKind::Hold,
                ..
            } => vec![step.to.other()],
            CutoverOperation::Hook { .. } => Vec::new(),
            CutoverOperation::TakeBack => vec![Side::Target],
            CutoverOperation::Open { side }
            | CutoverOperation::Disarm { side }
            | CutoverOperation::Lift { side } => vec![side],
        },
        _ => vec![from, to],
    }
}

impl CutoverWorld {
    pub fn new(seed: u64, bug: InjectedBug) -> CutoverWorld {
        let mut world = CutoverWorld::without_jobs(seed, bug);
        world.model.submit("shop").expect("a new job");
        world
    }

    fn without_jobs(seed: u64, bug: InjectedBug) -> CutoverWorld {
        let mut model = ClusterModel::new(true);
        model.log = Some(CdcAvailability::Usable);
        model.configure = |spec| {
            spec.follow = FollowMode::Live;
            spec.cutover.max_write_stop_ms = 5_000;
            if std::env::var_os("HOOKS").is_none() {
                return;
            }
            let hook = cutover::Hook {
                run: cutover::HookRun::Http("http://proxy.example".to_owned()),
                timeout_ms: 1_000,
            };
            spec.cutover.hold = Some(hook.clone());
            spec.cutover.switch = Some(hook.clone());
            spec.cutover.release = Some(hook);
        };
        let mut world = CutoverWorld {
            model,
            bug,
            random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            source: ModelDatabase::default(),
            target: ModelDatabase::default(),
            member: JOB,
            other_members: BTreeMap::new(),
            running: Vec::new(),
            clients_held: false,
            workers: 0,
            next_row: 0,
            delayed_commands: Vec::new(),
            violations: Vec::new(),
            faults_disabled: true,
            lag_ms: 0,
        };
        world.add_worker();
        world.add_worker();
        world
    }

    pub fn chance(&mut self, permille: u64) -> bool {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        (self.random >> 20) % 1_000 < permille
    }

    fn add_worker(&mut self) {
        self.workers += 1;
        self.model.add_worker(&format!("w{}", self.workers), 8);
    }

    pub fn database(&mut self, side: Side) -> &mut ModelDatabase {
        match side {
            Side::Source => &mut self.source,
            Side::Target => &mut self.target,
        }
    }

    /// Returns the sides of the main job that job `id` reads from and writes to.
    fn direction(&self, id: JobId) -> (Side, Side) {
        let job = self
            .model
            .state
            .job(id)
            .expect("the job of a running task exists");
        let feeds = job.spec.reverse().map(|reverse| reverse.feeds);
        let target = feeds.unwrap_or(Side::Target);
        (target.other(), target)
    }

    pub fn phase(&self) -> Phase {
        self.model.state.job(JOB).expect("the job exists").phase()
    }

    pub fn is_cutting_over(&self) -> bool {
        !self.all_members(|job| !job.is_cutting_over())
    }

    pub fn active_side(&self) -> Side {
        self.model
            .state
            .job(JOB)
            .map_or(Side::Source, |job| job.active_side())
    }

    /// Simulates applications that write to any side that accepts writes, including the inactive
    /// side.
    fn run_applications(&mut self) {
        let right = self.active_side();
        for side in [right, right.other()] {
            let guarded = self.database(side).write_block.is_some();
            if (side != right && !guarded)
                || !self.database(side).accepts_writes()
                || !self.chance(500)
            {
                continue;
            }
            self.write(side);
            if side != right {
                let what = format!(
                    "single_active_side: the {side} accepted a write, but the active side is \
                         the {right}"
                );
                self.violations.push(what);
            }
        }
    }

    fn write(&mut self, side: Side) {
        self.next_row += 1;
        let row = self.next_row;
        let database = self.database(side);
        database.rows.insert(row);
        database.log.push(row);
    }

    /// Simulates a client that bypasses a write block without triggers at the worst moment: after
    /// all changes were replicated.
    fn bypass_write_block(&mut self) {
        let job = self.model.state.job(self.member);
        let step = { job.and_then(|job| job.attempt()) }.map(|cutover| cutover.step);
        let loose = !self.write_block_method(Side::Source).is_triggers()
            && self.active_side() == Side::Source;
        if !self.faults_disabled && loose && step == Some(CutoverStep::Settling) && self.chance(100)
        {
            self.write(Side::Source);
        }
    }

    fn tick_leader(&mut self) {
        let live: Vec<WorkerId> = self.model.state.workers().map(|(id, _)| id).collect();
        for worker in live {
            let progress = self.running.iter().filter(|work| work.worker == worker);
            let progress = progress.map(|work| UnitProgress {
                lease: work.lease,
                rows: 0,
                bytes: 0,
                busy: WaitTimes::default(),
                follow: matches!(work.kind, TaskKind::Follow { .. }).then(|| {
                    Box::new(FollowProgress {
                        caught_up: true,
                        lag_ms: self.lag_ms,
                        ..FollowProgress::default()
                    })
                }),
                waits_for: None,
            });
            let report = WorkerReport {
                hello: self
                    .model
                    .state
                    .worker(worker)
                    .expect("listed")
                    .hello
                    .clone(),
                draining: false,
                running: Vec::new(),
                acks: Vec::new(),
                progress: progress.collect(),
                memory_bytes: 0,
                seq: 1,
                throttle: Default::default(),
                observations: Default::default(),
            };
            self.model.view.see(worker, &report);
        }
        self.model.tick();
        for command in control::scheduling::cutover_decisions::decide_cutovers(
            &self.model.state,
            &self.model.view,
        ) {
            if !self.faults_disabled && self.chance(100) {
                self.delayed_commands.push(command)
            } else {
                drop(self.model.apply(command))
            }
        }
        if self.chance(50) {
            for command in std::mem::take(&mut self.delayed_commands) {
                drop(self.model.apply(command));
            }
        }
    }

    /// Delivers directives to the workers. A revoked task may keep running for a while.
    fn deliver_directives(&mut self) {
        let workers: Vec<WorkerId> = self.model.state.workers().map(|(id, _)| id).collect();
        let mut assigned = BTreeSet::new();
        for worker in workers {
            for directive in worker_directives(&self.model.state, worker) {
                assigned.insert(directive.lease);
                let known = self
                    .running
                    .iter()
                    .any(|work| work.lease == directive.lease);
                if !known && let WorkOrder::Run { task } = directive.order {
                    self.check_lockstep(directive.lease.job, &task);
                    self.running.push(RunningTask {
                        worker,
                        lease: directive.lease,
                        kind: task,
                        stale: false,
                    });
                } else if !known {
                    self.acknowledge_partition(directive.lease, directive.order);
                }
            }
        }
        let calm = self.faults_disabled;
        for work in std::mem::take(&mut self.running) {
            let stays = assigned.contains(&work.lease);
            if stays || (!calm && self.chance(990)) {
                let stale = !stays;
                self.running.push(RunningTask { stale, ..work });
            }
        }
    }

    /// Acknowledges a partition immediately, since this simulation does not model the bulk copy.
    fn acknowledge_partition(&mut self, lease: Lease, order: WorkOrder) {
        let WorkUnit::Partition(no) = lease.unit else {
            return;
        };
        let committed = lease.epoch;
        drop(self.model.apply(match order {
            WorkOrder::Prepare { .. } => Command::prepared(lease, ClusterModel::load_result(no)),
            _ => Command::RecordCommitted { lease, committed },
        }));
    }

    fn run_tasks(&mut self) {
        for at in (0..self.running.len()).rev() {
            // A stale task may resume several cutover attempts later.
            let wakes = if self.running[at].stale { 10 } else { 400 };
            if !self.chance(wakes) {
                continue;
            }
            let (lease, kind) = (self.running[at].lease, self.running[at].kind.clone());
            let stale = self.running[at].stale;
            let job = self
                .model
                .state
                .job(lease.job)
                .filter(|job| job.group().is_some());
            let member = job.map_or(JOB, |job| job.spec.reversed_job().unwrap_or(lease.job));
            let Some(outcome) =
                self.on_member(member, |member| member.step_task(lease, &kind, stale))
            else {
                continue;
            };
            let work = self.running.remove(at);
            if !self.faults_disabled && self.chance(50) {
                // The worker crashes after the task took effect and before reporting the result.
                self.kill_worker(work.worker);
                continue;
            }
            drop(self.model.apply(match outcome {
                Ok(result) => Command::RecordTask { lease, result },
                Err((class, failure)) => Command::RecordFailed {
                    lease,
                    class,
                    failure,
                },
            }));
        }
    }

    fn kill_worker(&mut self, worker: WorkerId) {
        let reason = "killed".to_owned();
        if self
            .model
            .apply(Command::LoseWorker { worker, reason })
            .is_ok()
        {
            self.model.view.workers.remove(&worker);
            self.add_worker();
        }
    }

    /// Runs one step of a task. Returns `None` if the task has not finished.
    fn step_task(&mut self, lease: Lease, kind: &TaskKind, stale: bool) -> Option<TaskOutcome> {
        let WorkUnit::Task(no) = lease.unit else {
            return None;
        };
        let (from, to) = self.direction(lease.job);
        let uid = self.model.state.job(lease.job)?.uid.clone();
        let token = u64::from(no.0) << 32 | u64::from(lease.epoch.0);
        for side in required_sides(kind, from, to) {
            if self.database(side).unreachable {
                return Some(transient_failure("a server is unreachable"));
            }
        }
        Some(match kind {
            TaskKind::Inspect { .. } => {
                let mut found = catalog(true);
                found
                    .tables
                    .iter_mut()
                    .for_each(|table| table.schema.bytes_estimate = 1 << 10);
                found.log = Some(CdcAvailability::Usable);
                Ok(TaskResult::Inspected(Box::new(found)))
            }
            TaskKind::Secure => {
                // The bulk copy is not modeled: the first stream replays the source's entire change
                // log.
                let offset = if lease.job == self.member {
                    0
                } else {
                    self.database(from).log.len() as u64
                };
                Ok(TaskResult::secured(
                    StartPosition {
                        position: position(offset),
                        identity: "here".to_owned(),
                    },
                    None,
                ))
            }
            TaskKind::Follow { from: start, .. } => {
                let endless = kind.is_endless();
                match self.replicate(&uid, (from, to), token, start) {
                    Ok(checkpoint) if !endless => Ok(TaskResult::Followed(Box::new(checkpoint))),
                    Ok(_) => return None,
                    Err(error) => Err(error),
                }
            }
            TaskKind::Drain(drain) => return self.drain(&uid, (from, to), token, drain),
            TaskKind::Compare { .. } => {
                let compared = self.compare_sides(stale);
                Ok(TaskResult::Compared(compared))
            }
            TaskKind::Cutover(step) => {
                if let CutoverOperation::Hook { hook, .. } = &step.act {
                    return self.run_hook(*hook, stale);
                }
                let failed = !self.faults_disabled && self.chance(30);
                if failed {
                    transient_failure("injected transient failure")
                } else if step.drops_only_triggers() {
                    Ok(TaskResult::Done)
                } else {
                    self.run_cutover_step(step.to, &step.act, token, stale)
                }
            }
            kind => Ok(self.model.task_result(kind, true)),
        })
    }

    /// Compares both sides, which must be equal during the verification step of a cutover.
    fn compare_sides(&mut self, asleep: bool) -> CompareResult {
        let mut compared = CompareResult::default();
        let step = { self.model.state.job(self.member) }.and_then(|job| job.attempt());
        let writes_blocked =
            !asleep && step.is_some_and(|cutover| cutover.step == CutoverStep::Proving);
        if writes_blocked && self.source.rows != self.target.rows {
            self.violations
                .push("exactly_once: the sides differ while writes are blocked on both".to_owned());
            compared.at_target.sum = 1;
        }
        compared
    }

    /// Injects random cutover requests, aborts, worker crashes, server outages and clock jumps.
    pub fn inject_faults(&mut self) {
        if self.chance(10) {
            let to = self.active_side().other();
            let dry_run = self.chance(200);
            let job = JOB;
            drop(self.model.apply(Command::Switch(SwitchRequest {
                job,
                to,
                dry_run,
                without_reverse: false,
            })));
        }
        if self.chance(2) {
            drop(self.model.apply(Command::AbortCutover {
                job: JOB,
                round: None,
                failure: Failure::new(Code::CutoverAborted, "aborted by the user"),
            }));
        }
        if self.chance(5) {
            let some = self.model.state.workers().next().map(|(id, _)| id);
            some.into_iter().for_each(|worker| self.kill_worker(worker));
        }
        let outages = 3 / self.members().len() as u64;
        self.on_each_member(|world| {
            for side in [Side::Source, Side::Target] {
                let away = world.database(side).unreachable;
                let flips = world.chance(if away { 50 } else { outages });
                world.database(side).unreachable = away != flips;
            }
        });
        if self.chance(2) {
            self.model.view.now = self.model.view.now.plus(6_000);
        }
    }

    pub fn tick(&mut self) {
        self.model.view.now = self.model.view.now.plus(TICK_MS);
        self.on_each_member(CutoverWorld::run_applications);
        self.tick_leader();
        self.deliver_directives();
        self.run_tasks();
        self.simulate_manual_block();
        self.on_each_member(CutoverWorld::bypass_write_block);
        self.on_each_member(CutoverWorld::run_applications);
    }
}
