//! Simulates CDC jobs and copies that compete for a changing set of workers, with pauses, failures,
//! cutovers, worker policies and leader changes. Invariants are checked after every scheduling round.
//! Some tests also limit the connections of the servers.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::{JobId, JobUid, TaskNo, WorkerId};
use common::cdc::{CdcAvailability, FollowMode, FollowProgress};
use common::protocol::job_resources::{Obstacle, Refusal};
use common::protocol::lease::WorkUnit;
use common::protocol::messages::{UnitProgress, WaitTimes, WorkOrder, WorkerReport};
use common::protocol::observations::WorkerObservations;
use common::protocol::server_capacity::{LimitScope, ServerCapacity};
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::{InspectedTable, KeySample};
use common::spec::group::{DatabaseSelection, GroupKind, GroupMember};
use common::spec::job::{Endpoint, JobSpec};
use common::throttle::{ConnectionReport, ThrottleReport};
use control::scheduling::cluster_observations::ClusterView;
use control::scheduling::cutover_decisions::decide_cutovers;
use control::scheduling::directives::worker_directives;
use control::scheduling::parallelism::workers_desired;
use control::scheduling::scheduler::schedule;
use control::scheduling::two_phase_commit::decide_commits_and_plans;
use control::state::{
    Command, CutoverStep, Entry, Intent, Job, PartitionStage, Phase, SwitchRequest,
};
use control::status::{overcommit_status, queue_status, queue_statuses, stall};

use crate::rng::Rng;
use crate::support::cluster_model::{ClusterModel, catalog, schema};

const TICK_MS: u64 = 500;
const SLOTS: u32 = 2;
const SEEDS: u64 = 20;

/// A fault of the scheduler that one invariant must detect.
#[derive(Clone, Copy, Debug, PartialEq)]
enum InjectedBug {
    AdmitsQueuedJobs,
    StreamsWaitForSlots,
    OldestCopyTakesAll,
    IgnoresPolicy,
    NeverRebalances,
}

struct World {
    model: ClusterModel,
    rng: Rng,
    bug: Option<InjectedBug>,
    /// The CDC jobs that were given work and are neither completed nor cancelled.
    admitted: BTreeSet<JobId>,
    /// The jobs that only worker 1 may run.
    restricted: BTreeSet<JobId>,
    /// The connection budget of the source and of the target server. Without one, jobs use files.
    budget: Option<usize>,
    /// The jobs whose partitions never finish.
    stuck: BTreeSet<JobId>,
}

fn require(holds: bool, invariant: &'static str) -> Result<(), &'static str> {
    holds.then_some(()).ok_or(invariant)
}

fn running_units(job: &Job) -> usize {
    let tasks = job
        .units
        .leased_tasks()
        .filter(|(_, task)| !task.kind.is_background());
    job.units.in_flight() as usize + tasks.count()
}

impl World {
    fn new(seed: u64, bug: Option<InjectedBug>) -> World {
        let mut model = ClusterModel::new(true);
        model.add_worker("first", SLOTS);
        model.add_worker("second", SLOTS);
        World {
            model,
            rng: Rng::new(seed),
            bug,
            admitted: BTreeSet::new(),
            restricted: BTreeSet::new(),
            budget: None,
            stuck: BTreeSet::new(),
        }
    }

    /// Applies a command, which the state may reject.
    fn apply(&mut self, command: Command) {
        let (at, commands) = (self.model.view.now, vec![command]);
        self.model.state.apply_entry(Entry { at, commands });
    }

    fn job(&self, id: JobId) -> &Job {
        self.model.state.job(id).expect("the job exists")
    }

    fn workers(&self) -> Vec<WorkerId> {
        self.model.state.workers().map(|(id, _)| id).collect()
    }

    fn add_worker(&mut self) {
        self.model
            .add_worker(&format!("w{}", self.rng.next()), SLOTS);
    }

    fn new_job(&mut self, follow: FollowMode) -> (JobUid, Box<JobSpec>) {
        let name = format!("{:016x}{:016x}", self.rng.next(), self.rng.next());
        let endpoint = |side| match self.budget {
            Some(_) => Endpoint::new(format!("postgres://user@{side}/{name}").as_str()),
            None => Endpoint::new(format!("sqlite:{name}-{side}").as_str()),
        };
        let mut spec = Box::new(JobSpec::new(name.as_str(), endpoint("a"), endpoint("b")));
        spec.follow = follow;
        spec.throttle.governor = false;
        spec.stall_after_ms = 4 * TICK_MS;
        spec.cutover.max_write_stop_ms = 200 * TICK_MS;
        (JobUid::parse(&name).expect("32 hex digits"), spec)
    }

    fn submit_group(&mut self, size: usize) {
        let labels = Vec::from_iter((0..size).map(|index| index.to_string()));
        let members = Vec::from_iter((0..size).map(|index| {
            let (uid, mut spec) = self.new_job(FollowMode::Live);
            let kind = GroupKind::Server(DatabaseSelection::default());
            spec.group = Some(GroupMember::new(
                "all".to_owned(),
                index,
                labels.clone(),
                kind,
            ));
            (uid, *spec)
        }));
        let command = Command::SubmitGroup { members };
        self.model.state.apply_entry(Entry {
            at: self.model.view.now,
            commands: vec![command],
        });
    }

    fn submit(&mut self, follow: FollowMode) -> JobId {
        let (uid, spec) = self.new_job(follow);
        let name = spec.name.clone();
        self.apply(Command::SubmitJob { uid, spec });
        self.model.state.job_named(&name).expect("submitted").0
    }

    fn inspect(&self, id: JobId) -> TaskResult {
        let mut found = catalog(true);
        let (tables, bytes) = match self.job(id).spec.follow {
            FollowMode::Live => (1, 1 << 10),
            _ => (12, 32 << 20),
        };
        let table = |no| InspectedTable {
            schema: schema(&format!("t{no}"), bytes),
            key: KeySample::default(),
        };
        found.tables = (0..tables).map(table).collect();
        found.log = Some(CdcAvailability::Usable);
        TaskResult::Inspected(Box::new(found))
    }

    /// Lets a worker finish some of its units and report its streams as in sync.
    fn run_worker(&mut self, worker: WorkerId) {
        let mut progress = Vec::new();
        for directive in worker_directives(&self.model.state, worker) {
            let lease = directive.lease;
            match (directive.order, lease.unit) {
                (WorkOrder::Run { task }, _) if task.is_endless() => progress.push(UnitProgress {
                    lease,
                    rows: 0,
                    bytes: 0,
                    busy: WaitTimes::default(),
                    follow: Some(Box::new(FollowProgress {
                        caught_up: true,
                        ..FollowProgress::default()
                    })),
                    waits_for: None,
                }),
                (_, WorkUnit::Partition(_)) if self.stuck.contains(&lease.job) => {}
                _ if self.rng.chance(400) => {}
                (WorkOrder::Run { task }, _) => {
                    let result = match task {
                        TaskKind::RetainLog(_) => continue,
                        TaskKind::Inspect { .. } => self.inspect(lease.job),
                        task => self.model.task_result(&task, true),
                    };
                    self.apply(Command::RecordTask { lease, result });
                }
                (
                    WorkOrder::Prepare {
                        decided: Some(committed),
                        ..
                    },
                    _,
                ) => self.apply(Command::RecordCommitted { lease, committed }),
                (WorkOrder::Prepare { .. }, WorkUnit::Partition(no)) => {
                    let loaded = ClusterModel::load_result(no);
                    self.apply(Command::prepared(lease, loaded));
                }
                _ => self.apply(Command::RecordCommitted {
                    lease,
                    committed: lease.epoch,
                }),
            }
        }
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
            progress,
            memory_bytes: 0,
            seq: 1,
            throttle: Default::default(),
            observations: Default::default(),
        };
        let mut observations = WorkerObservations::default();
        for job in self.restricted.iter().filter(|_| worker != WorkerId(1)) {
            let refusal = Refusal::new(Obstacle::DeniedData, "denied".to_owned());
            observations.refused_jobs.insert(*job, refusal);
        }
        self.model.view.see(worker, &report);
        self.model.view.record_observations(worker, observations);
    }

    /// Returns the running units of each migration that runs more than its stream.
    fn working_migrations(&self) -> BTreeMap<JobId, usize> {
        let mut working = BTreeMap::new();
        for (id, job) in self.model.state.jobs() {
            let mut tasks = job.units.leased_tasks();
            if job.units.in_flight() > 0
                || tasks.any(|(_, task)| !task.kind.is_endless() && !task.kind.is_background())
            {
                let migration = job.spec.reversed_job().unwrap_or(id);
                working.insert(migration, job.units.in_flight().max(1) as usize);
            }
        }
        working
    }

    /// Reports the free connections. Measurements miss the sessions that connect intermittently: one
    /// of each stream and of each working migration.
    fn measure_connections(&mut self, budget: usize) {
        let (state, now) = (&self.model.state, self.model.view.now);
        let units: usize = state.jobs().map(|(_, job)| running_units(job)).sum();
        let spare = budget as i64 - (units + self.working_migrations().len()) as i64;
        let view = &mut self.model.view;
        let capacity = ServerCapacity {
            spare: vec![(LimitScope::Server, spare)],
            ..ServerCapacity::default()
        };
        for (worker, _) in state.workers() {
            let directives = view.throttles.orders(state, worker).connections;
            let asked = directives
                .iter()
                .filter(|directive| directive.measure_interval_ms > 0);
            if let Some(mut observations) = view.observations().get(&worker).cloned() {
                let measured = asked
                    .clone()
                    .map(|directive| (directive.endpoint.url.clone(), capacity.clone()));
                observations.server_capacities = measured.collect();
                view.record_observations(worker, observations);
            }
            let reports = asked.map(|directive| ConnectionReport {
                job: directive.job,
                side: directive.side,
                measurements: now.0,
                spare: Some(spare),
                refusals: 0,
            });
            let report = ThrottleReport {
                connections: Some(reports.collect()),
                ..ThrottleReport::default()
            };
            view.throttles.hear(now, worker, report);
        }
        view.throttles.decide(state, 1, now);
    }

    /// Returns the connections to a server if all intermittent sessions are open.
    fn peak_connections(&self) -> usize {
        // Setting a switch takes one connection, so the members of a group all do that at once.
        let sets_switch = |job: &Job| {
            job.is_group_member()
                && job.attempt().is_some_and(|attempt| {
                    matches!(attempt.step, CutoverStep::Closing | CutoverStep::Opening)
                })
        };
        let working = self.working_migrations().into_iter();
        let sessions = working.map(|(id, units)| {
            if sets_switch(self.job(id)) {
                1
            } else {
                units + 2
            }
        });
        2 * self.admitted.len() + sessions.sum::<usize>()
    }

    fn cut_over(&mut self, job: JobId) {
        self.apply(Command::Switch(SwitchRequest {
            job,
            to: self.job(job).active_side().other(),
            dry_run: false,
            without_reverse: false,
        }));
    }

    /// Returns the scheduler's commands, as changed by the injected bug.
    fn schedule(&self) -> Vec<Command> {
        let (state, view) = (&self.model.state, &self.model.view);
        let mut commands = schedule(state, view, &self.model.limits);
        let Some(bug) = self.bug else { return commands };
        let busy: usize = state.jobs().map(|(_, job)| running_units(job)).sum();
        let oldest = state.jobs().find(|(_, job)| job.phase() == Phase::Copying);
        commands.retain_mut(|command| match (bug, command) {
            (InjectedBug::NeverRebalances, Command::Release { .. }) => false,
            (InjectedBug::StreamsWaitForSlots, Command::AssignTask { job, task, .. }) => {
                let task = self.job(*job).units.task(*task).expect("the task exists");
                !task.kind.is_endless() || busy < state.slots() as usize
            }
            (InjectedBug::OldestCopyTakesAll, Command::AssignPartition { job, .. }) => {
                oldest.is_some_and(|(oldest, _)| oldest == *job)
            }
            (InjectedBug::IgnoresPolicy, Command::AssignTask { job, worker, .. }) => {
                if self.restricted.contains(job) {
                    *worker = self.workers().pop().expect("worker 1 stays");
                }
                true
            }
            _ => true,
        });
        if bug == InjectedBug::AdmitsQueuedJobs {
            let (task, worker) = (TaskNo(0), WorkerId(1));
            let queued = queue_statuses(state, view).into_keys();
            commands.extend(queued.map(|job| Command::AssignTask { job, task, worker }));
        }
        commands
    }

    fn tick(&mut self) -> Result<(), &'static str> {
        self.model.view.now = self.model.view.now.plus(TICK_MS);
        if let Some(budget) = self.budget {
            self.measure_connections(budget);
        }
        for worker in self.workers() {
            self.run_worker(worker);
        }
        let mut decisions = decide_commits_and_plans(&self.model.state, 42);
        decisions.extend(decide_cutovers(&self.model.state, &self.model.view));
        for command in decisions {
            self.apply(command);
        }
        let state = &self.model.state;
        self.model.view.update_placement(state);
        self.model.view.track_progress(state);
        self.admitted.retain(|id| {
            let job = state.job(*id);
            job.is_some_and(|job| !matches!(job.phase(), Phase::Completed | Phase::Cancelled))
        });
        self.assign(self.schedule())?;
        // A round can itself leave a stream waiting: it moves one, or restarts a cutover's drain.
        if self.has_waiting_stream() {
            self.assign(self.schedule())?;
        }
        require(!self.has_waiting_stream(), "streams_never_wait")?;
        let (state, view) = (&self.model.state, &self.model.view);
        let is_in_budget = self
            .budget
            .is_none_or(|budget| self.peak_connections() <= budget);
        require(is_in_budget, "connections_fit")?;
        for id in queue_statuses(state, view).into_keys() {
            let takes_turns = self.job(id).group().is_some();
            require(
                takes_turns || !state.is_waited_for(id),
                "started_cutovers_never_wait",
            )?;
            // The work of a started job can wait for connections.
            if self.budget.is_some() {
                continue;
            }
            require(!self.admitted.contains(&id), "admission_is_final")?;
            require(
                stall(state, id, self.job(id), view).is_none(),
                "queue_is_no_stall",
            )?;
        }
        require(state.check().is_empty(), "state_is_consistent")
    }

    /// Applies the scheduler's commands and checks each assignment.
    fn assign(&mut self, commands: Vec<Command>) -> Result<(), &'static str> {
        let queued = queue_statuses(&self.model.state, &self.model.view);
        for command in commands {
            if let Command::AssignTask {
                job: id, worker, ..
            }
            | Command::AssignPartition {
                job: id, worker, ..
            } = command
            {
                require(
                    self.model.view.may_run(worker, id),
                    "placement_follows_policy",
                )?;
                let spec = &self.job(id).spec;
                let is_cdc = spec.follow == FollowMode::Live && !spec.is_reverse();
                if is_cdc && self.admitted.insert(id) {
                    let restricted = self.admitted.intersection(&self.restricted).count();
                    let fits = self.admitted.len() <= self.model.state.slots() as usize;
                    require(fits && restricted <= SLOTS as usize, "admitted_jobs_fit")?;
                    let mut passed = queued.range(..id);
                    let is_next = passed.all(|(older, _)| self.restricted.contains(older));
                    require(
                        is_next || self.job(id).is_group_member(),
                        "admission_is_in_order",
                    )?;
                }
            }
            if let Command::AssignPartition { job, .. } = command {
                let units = running_units(self.job(job));
                let is_starved = |(_, other): (JobId, &Job)| {
                    let mut partitions = other.units.partitions().iter();
                    (other.spec.follow, other.phase()) == (FollowMode::Off, Phase::Copying)
                        && running_units(other) < units
                        && partitions
                            .any(|partition| matches!(partition.stage, PartitionStage::Waiting))
                };
                require(
                    !self.model.state.jobs().any(is_starved),
                    "copies_share_slots",
                )?;
            }
            self.apply(command);
        }
        Ok(())
    }

    fn inject_event(&mut self) {
        let (workers, jobs) = (self.workers(), Vec::from_iter(self.admitted.clone()));
        let worker = self.rng.pick(&workers[1..]).copied();
        let job = self.rng.pick(&jobs).copied();
        match (self.rng.below(60), worker, job) {
            (0..=2, _, _) => {
                let id = self.submit(FollowMode::Live);
                self.restricted.extend(self.rng.chance(200).then_some(id));
            }
            (3, _, _) => {
                self.submit(FollowMode::Off);
            }
            (4 | 5, _, _) => self.add_worker(),
            (6, Some(worker), _) => self.lose_worker(worker),
            (7, Some(worker), _) => self.apply(Command::DrainWorker {
                worker,
                drain: true,
            }),
            (8, _, Some(job)) => self.set_intent(job, Intent::Pause),
            (9..=12, _, Some(job)) => self.set_intent(job, Intent::Run),
            (13, _, Some(job)) => self.apply(Command::Complete { job, lift: false }),
            (14..=16, _, Some(job)) => self.cut_over(job),
            (17, Some(worker), _) => {
                for directive in worker_directives(&self.model.state, worker) {
                    if matches!(&directive.order, WorkOrder::Run { task } if task.is_endless()) {
                        self.apply(Command::RecordFailed {
                            lease: directive.lease,
                            class: ErrorClass::Permanent,
                            failure: Failure::new(Code::Internal, "injected"),
                        });
                    }
                }
            }
            // A new leader has no observations.
            (18, _, _) => {
                self.model.view = ClusterView {
                    now: self.model.view.now,
                    ..ClusterView::default()
                };
            }
            _ => {}
        }
    }

    fn set_intent(&mut self, job: JobId, intent: Intent) {
        self.apply(Command::SetIntent { job, intent });
    }

    fn lose_worker(&mut self, worker: WorkerId) {
        let reason = "killed".to_owned();
        self.apply(Command::LoseWorker { worker, reason });
        self.model.view.workers.remove(&worker);
    }

    fn run(&mut self, ticks: u32) -> Result<(), &'static str> {
        (0..ticks).try_for_each(|_| self.tick())
    }

    fn has_waiting_stream(&self) -> bool {
        self.model.state.active_jobs().any(|(_, job)| {
            job.intent == Intent::Run
                && job
                    .units
                    .waiting_tasks()
                    .any(|(_, task)| task.kind.is_endless())
        })
    }

    fn is_overcommitted(&self) -> bool {
        let mut jobs = self.admitted.iter();
        jobs.any(|id| overcommit_status(&self.model.state, *id).is_some())
    }
}

/// Runs random events, replaces all workers but one, and completes every job. Returns the number of
/// jobs that were cut over, or the violated invariant.
fn simulate(seed: u64, bug: Option<InjectedBug>) -> Result<usize, &'static str> {
    let mut world = World::new(seed, bug);
    for _ in 0..200 {
        world.inject_event();
        world.tick()?;
    }
    for worker in world.workers().split_off(1) {
        world.lose_worker(worker);
    }
    world.run(10)?;
    for _ in 0..world.model.state.jobs().count().div_ceil(2) {
        world.add_worker();
    }
    world.run(120)?;
    require(!world.is_overcommitted(), "streams_spread_out")?;
    let jobs = world.model.state.jobs();
    let cutovers = jobs.filter(|(_, job)| job.reverse_job().is_some()).count();
    for _ in 0..50 {
        for job in world.admitted.clone() {
            world.set_intent(job, Intent::Run);
            world.apply(Command::Complete { job, lift: false });
        }
        world.run(10)?;
        let mut jobs = world.model.state.jobs();
        if jobs.all(|(_, job)| job.phase() == Phase::Completed || job.spec.is_reverse()) {
            return Ok(cutovers);
        }
    }
    Err("all_jobs_complete")
}

#[test]
fn concurrent_jobs_keep_the_invariants() {
    let run = |seed| simulate(seed, None).unwrap_or_else(|name| panic!("seed {seed}: {name}"));
    assert!(
        (0..SEEDS).map(run).sum::<usize>() > 0,
        "no job was cut over"
    );
}

#[test]
fn each_scheduler_bug_violates_its_invariant() {
    for (bug, invariant) in [
        (InjectedBug::AdmitsQueuedJobs, "admitted_jobs_fit"),
        (InjectedBug::StreamsWaitForSlots, "streams_never_wait"),
        (InjectedBug::OldestCopyTakesAll, "copies_share_slots"),
        (InjectedBug::IgnoresPolicy, "placement_follows_policy"),
        (InjectedBug::NeverRebalances, "streams_spread_out"),
    ] {
        let is_found = (0..SEEDS).any(|seed| simulate(seed, Some(bug)) == Err(invariant));
        assert!(is_found, "{bug:?}");
    }
}

#[test]
fn paused_jobs_keep_their_slots_and_the_autoscaler_serves_the_queue() -> Result<(), &'static str> {
    let mut world = World::new(0, None);
    let jobs = [(); 5].map(|()| world.submit(FollowMode::Live));
    // This job fits only if an older one yields its slot on worker 1.
    world.restricted.insert(jobs[3]);
    world.run(60)?;
    for job in &jobs[..4] {
        assert_eq!(world.job(*job).phase(), Phase::Following);
        world.set_intent(*job, Intent::Pause);
    }
    world.run(5)?;
    let (state, view) = (&world.model.state, &world.model.view);
    assert_eq!(
        queue_status(state, jobs[4], view).map(|queued| queued.position),
        Some(1)
    );
    assert_eq!(workers_desired(state, view), 3);
    world.add_worker();
    world.run(60)?;
    assert_eq!(world.job(jobs[4]).phase(), Phase::Following);
    Ok(())
}

#[test]
fn cutover_tasks_run_on_a_full_cluster() -> Result<(), &'static str> {
    let mut world = World::new(0, None);
    let job = world.submit(FollowMode::Live);
    world.run(60)?;
    // The copy borrows the slot of the paused stream.
    world.set_intent(job, Intent::Pause);
    let copy = world.submit(FollowMode::Off);
    world.stuck.insert(copy);
    world.run(30)?;
    world.set_intent(job, Intent::Run);
    world.run(30)?;
    assert_eq!(world.job(copy).units.in_flight(), world.model.state.slots());
    world.cut_over(job);
    world.run(150)?;
    assert_eq!(world.job(job).phase(), Phase::CutOver);
    Ok(())
}

/// Fills the servers with CDC jobs and a copy, and then cuts over or completes all of them at once.
fn finish_jobs_on_full_servers(seed: u64) -> Result<(), &'static str> {
    let mut world = World::new(seed, None);
    world.budget = Some(20);
    world.model.add_worker("large", 16);
    let jobs = [(); 5].map(|()| world.submit(FollowMode::Live));
    world.run(300)?;
    let copy = world.submit(FollowMode::Off);
    world.run(12)?;
    let mut expected = vec![(copy, Phase::Completed)];
    for job in jobs {
        require(
            world.job(job).phase() == Phase::Following,
            "jobs_are_admitted",
        )?;
        if world.rng.chance(500) {
            world.cut_over(job);
            expected.push((job, Phase::CutOver));
        } else {
            world.apply(Command::Complete { job, lift: false });
            expected.push((job, Phase::Completed));
        }
    }
    for _ in 0..200 {
        world.run(10)?;
        if expected
            .iter()
            .all(|(job, phase)| world.job(*job).phase() == *phase)
        {
            return Ok(());
        }
    }
    Err("all_jobs_complete")
}

#[test]
fn simultaneous_work_stays_within_the_connection_budget() {
    for seed in 0..SEEDS {
        assert_eq!(finish_jobs_on_full_servers(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_group_is_admitted_whole_and_switches_on_a_default_server() -> Result<(), &'static str> {
    let mut world = World::new(0, None);
    world.budget = Some(50);
    world.model.add_worker("large", 24);
    world.submit_group(20);
    world.run(20)?;
    let queued = queue_status(&world.model.state, JobId(20), &world.model.view);
    assert!(
        queued.is_some_and(|queued| queued.remedy.contains("by at least 6"))
            && world.admitted.is_empty()
    );
    world.budget = Some(90);
    for phase in [Phase::Following, Phase::CutOver] {
        for _ in 0..1_000 {
            if (1..=20).all(|id| world.job(JobId(id)).phase() == phase) {
                break;
            }
            world.tick()?;
        }
        assert_eq!(world.job(JobId(20)).phase(), phase);
        world.cut_over(JobId(1));
    }
    Ok(())
}
