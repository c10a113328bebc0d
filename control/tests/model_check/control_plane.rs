//! The control plane of the model checker: the production `State::apply_entry`,
//! `commands_from_report`, `decide_commits_and_plans`, `schedule` and `directives`, memoized by
//! input. Replicated states are interned and identified by index.
//!
//! An interned state is stripped of everything that cannot affect later transitions: events,
//! informational counters and backoff data. Time does not advance in the Raft log, while the
//! leader's clock is so late that every wait has expired. Attempts are not counted, so a job fails
//! only on a permanent error. All tasks except Resolve complete immediately, since they take no
//! part in two-phase commit.

use std::collections::HashMap;
use std::rc::Rc;

use common::base::error_code::ErrorClass;
use common::base::id::{JobId, Millis, PartitionNo, TableNo, TaskNo, WorkerId};
use common::base::limits::Limits;
use common::protocol::lease::Decision;
use common::protocol::lease::{Epoch, Lease, WorkUnit as UnitId};
use common::protocol::messages::WorkerHello;
use common::protocol::messages::{Ack, Directive, WorkUnitOutcome, WorkerReport};
use common::protocol::task::{
    CompareResult, SchemaCheckResult, TaskKind, TaskResult, WriteDetectionResult,
};
use control::scheduling::cluster_observations::{ClusterView, WorkerView};
use control::scheduling::failure_detector::WorkerHealth;
use control::scheduling::scheduler::schedule;
use control::scheduling::two_phase_commit::{commands_from_report, decide_commits_and_plans};
use control::state::{Command, Entry, EventKind, Intent, PartitionStage, Phase, State, TaskStage};
use xxhash_rust::xxh3::xxh3_128;

use crate::job_fixture;
use crate::target_model::PARTITIONS;
use crate::work_unit::UnitOutcome;

pub const JOB: JobId = JobId(1);
/// Epoch limit, higher than any bounded run needs. Sets of epochs are stored in 16 bits.
const EPOCHS_MAX: u8 = 12;
const FAR_FUTURE: Millis = Millis(u64::MAX / 2);

/// The identity of a worker process: (name, incarnation).
pub type ProcessId = (u8, u8);

/// One acknowledgement in a worker's report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct UnitAck {
    pub is_task: bool,
    pub no: u8,
    pub epoch: u8,
    pub outcome: UnitOutcome,
}

/// The input that triggers a leader tick.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum LeaderInput {
    Tick,
    Hear(ProcessId, Vec<UnitAck>),
    /// The worker has not reported for a full lease period.
    Lose(ProcessId),
    Cancel,
    Resume,
}

/// The result of a leader tick.
#[derive(Clone, Copy, Debug)]
pub struct TickResult {
    pub next_state: u32,
    /// Bit set, per partition, of the epochs for which this tick decided Commit.
    pub decided: [u16; PARTITIONS],
}

/// The properties of a replicated state that the invariant checks need.
#[derive(Clone, Debug)]
pub struct StateSummary {
    pub phase: Phase,
    /// The committed epoch of each partition according to the Raft log, or 0 if there is none.
    pub committed: [u8; PARTITIONS],
    pub epoch_max: u8,
    pub violation: Option<(&'static str, String)>,
}

pub struct ControlPlane {
    states: Vec<State>,
    summaries: Vec<StateSummary>,
    ids: HashMap<u128, u32>,
    tick_cache: HashMap<(u32, LeaderInput), TickResult>,
    worker_cache: HashMap<(u32, ProcessId), Option<WorkerId>>,
    directive_cache: HashMap<(u32, ProcessId), Option<Rc<[Directive]>>>,
}

impl ControlPlane {
    /// Creates state 0, with registered workers and a job that is about to copy.
    pub fn new(workers: u8, partitions: u8, durable: bool) -> ControlPlane {
        let mut state = State::default();
        let (uid, spec) = (job_fixture::uid(), job_fixture::spec());
        let mut commands = vec![Command::SubmitJob {
            uid,
            spec: Box::new(spec),
        }];
        commands.extend((0..workers).map(|name| Command::RegisterWorker(worker_hello((name, 0)))));
        apply(&mut state, commands);
        let lease = assign_task(&mut state, 0);
        let catalog = job_fixture::catalog(partitions, durable);
        apply(&mut state, vec![Command::inspected(lease, catalog)]);
        let plan = decide_commits_and_plans(&state, 42);
        apply(&mut state, plan);
        let lease = assign_task(&mut state, 1);
        let result = TaskResult::Done;
        apply(&mut state, vec![Command::RecordTask { lease, result }]);
        let copying = state.job(JOB).map(|job| job.phase());
        assert_eq!(copying, Some(Phase::Copying));
        let mut control = ControlPlane {
            states: Vec::new(),
            summaries: Vec::new(),
            ids: HashMap::new(),
            tick_cache: HashMap::new(),
            worker_cache: HashMap::new(),
            directive_cache: HashMap::new(),
        };
        control.intern(state);
        control
    }

    pub fn len(&self) -> usize {
        self.states.len()
    }

    pub fn summary(&self, state: u32) -> &StateSummary {
        &self.summaries[state as usize]
    }

    pub fn worker_of(&mut self, state: u32, life: ProcessId) -> Option<WorkerId> {
        let states = &self.states;
        let find = || states[state as usize].worker_of(&worker_hello(life));
        *self.worker_cache.entry((state, life)).or_insert_with(find)
    }

    /// Returns the directives for a process, or `None` if it is not registered.
    pub fn directives(&mut self, state: u32, life: ProcessId) -> Option<Rc<[Directive]>> {
        let worker = self.worker_of(state, life);
        let states = &self.states;
        let derive = || {
            Some(
                control::scheduling::directives::worker_directives(
                    &states[state as usize],
                    worker?,
                )
                .into(),
            )
        };
        { self.directive_cache.entry((state, life)) }
            .or_insert_with(derive)
            .clone()
    }

    pub fn tick(&mut self, state: u32, cause: &LeaderInput) -> TickResult {
        let key = (state, cause.clone());
        if let Some(turned) = self.tick_cache.get(&key) {
            return *turned;
        }
        let mut next = self.states[state as usize].clone();
        let commands = self.commands(state, cause);
        apply(&mut next, commands);
        complete_other_tasks(&mut next);
        let mut decided = [0; PARTITIONS];
        for event in next.events_after(0) {
            if let EventKind::Decided {
                partition,
                epoch,
                decision: Decision::Commit,
            } = event.kind
            {
                decided[partition.0 as usize] |= 1 << epoch.0;
            }
        }
        let to = self.intern(next);
        let turned = TickResult {
            next_state: to,
            decided,
        };
        self.tick_cache.insert(key, turned);
        turned
    }

    /// Returns the commands that the leader proposes in response to `cause`.
    pub fn commands(&self, state: u32, cause: &LeaderInput) -> Vec<Command> {
        let state = &self.states[state as usize];
        let intent = |intent| vec![Command::SetIntent { job: JOB, intent }];
        let mut lost = None;
        let mut commands = match cause {
            LeaderInput::Cancel => return intent(Intent::Cancel),
            LeaderInput::Resume => return intent(Intent::Run),
            LeaderInput::Tick => Vec::new(),
            LeaderInput::Hear(life, words) => commands_from_report(state, &report(*life, words)),
            LeaderInput::Lose(life) => {
                lost = state.worker_of(&worker_hello(*life));
                Vec::new()
            }
        };
        commands.extend(decide_commits_and_plans(state, 42));
        commands.extend(schedule(
            state,
            &cluster_view(state, lost),
            &Limits::default(),
        ));
        commands
    }

    /// Returns the current epoch of a partition. Used to simulate a leader that confuses epochs.
    pub fn current_epoch(&self, state: u32, no: u8) -> u8 {
        let job = self.states[state as usize]
            .job(JOB)
            .expect("the job exists");
        job.units.partitions()[no as usize].epoch.0 as u8
    }

    fn intern(&mut self, state: State) -> u32 {
        let (state, key) = normalize_state(&state);
        if let Some(id) = self.ids.get(&key) {
            return *id;
        }
        let id = self.states.len() as u32;
        let facts = summarize_state(&state);
        self.ids.insert(key, id);
        self.summaries.push(facts);
        self.states.push(state);
        id
    }
}

pub fn worker_hello(life: ProcessId) -> WorkerHello {
    WorkerHello {
        name: format!("w{}", life.0),
        incarnation: u64::from(life.1),
        slots: 4,
        version: "explored".to_owned(),
    }
}

fn apply(state: &mut State, commands: Vec<Command>) {
    let at = Millis(0);
    state.apply_entry(Entry { at, commands });
}

fn assign_task(state: &mut State, no: u32) -> Lease {
    let (worker, _) = state.workers().next().expect("workers were registered");
    let task = TaskNo(no);
    let job = JOB;
    apply(state, vec![Command::AssignTask { job, task, worker }]);
    let found = state.job(JOB).and_then(|job| job.units.task(task));
    let epoch = found.expect("the task exists").epoch;
    Lease {
        job,
        unit: UnitId::Task(task),
        epoch,
    }
}

/// Returns a cluster view in which all workers except `lost` are live.
fn cluster_view(state: &State, lost: Option<WorkerId>) -> ClusterView {
    let seen = |worker| {
        WorkerView::new(if Some(worker) == lost {
            WorkerHealth::Lost
        } else {
            WorkerHealth::Live
        })
    };
    ClusterView {
        now: FAR_FUTURE,
        workers: state.workers().map(|(id, _)| (id, seen(id))).collect(),
        ..ClusterView::default()
    }
}

fn report(life: ProcessId, words: &[UnitAck]) -> WorkerReport {
    let ack = |word: &UnitAck| {
        Some(Ack {
            lease: lease(word.is_task, word.no, word.epoch),
            outcome: outcome(word)?,
        })
    };
    WorkerReport {
        hello: worker_hello(life),
        draining: false,
        running: Vec::new(),
        acks: words.iter().filter_map(ack).collect(),
        progress: Vec::new(),
        memory_bytes: 0,
        seq: 1,
        throttle: Default::default(),
        observations: Default::default(),
    }
}

pub fn lease(is_task: bool, no: u8, epoch: u8) -> Lease {
    let unit = if is_task {
        UnitId::Task(TaskNo(u32::from(no)))
    } else {
        UnitId::Partition(PartitionNo(u32::from(no)))
    };
    let epoch = Epoch(u32::from(epoch));
    Lease {
        job: JOB,
        unit,
        epoch,
    }
}

fn outcome(word: &UnitAck) -> Option<WorkUnitOutcome> {
    let failed = |class| {
        let failure = job_fixture::failure();
        Some(WorkUnitOutcome::Failed { class, failure })
    };
    match word.outcome {
        UnitOutcome::Nothing => None,
        UnitOutcome::Prepared => {
            let loaded = job_fixture::load_result(PartitionNo(u32::from(word.no)));
            Some(WorkUnitOutcome::Prepared(loaded))
        }
        UnitOutcome::Committed(epoch) => Some(WorkUnitOutcome::Committed(Epoch(u32::from(epoch)))),
        UnitOutcome::Resolved => Some(WorkUnitOutcome::Task(TaskResult::Resolved {
            committed: 0,
            rolled_back: 0,
        })),
        UnitOutcome::Released => Some(WorkUnitOutcome::Released),
        UnitOutcome::Transient => failed(ErrorClass::Transient),
        UnitOutcome::Permanent => failed(ErrorClass::Permanent),
        UnitOutcome::Fenced => failed(ErrorClass::Fenced),
    }
}

/// Immediately completes all tasks that take no part in two-phase commit, provided that a worker is
/// registered.
fn complete_other_tasks(state: &mut State) {
    loop {
        let Some((worker, _)) = state.workers().next() else {
            return;
        };
        let job = state.job(JOB).expect("the job exists");
        let open = job.units.tasks().find_map(|(no, task)| {
            let errand = !matches!(task.kind, TaskKind::Resolve { .. });
            let open = matches!(
                task.stage,
                TaskStage::Waiting { .. } | TaskStage::Leased { .. }
            );
            (errand && open).then(|| (no, task.clone()))
        });
        let Some((no, task)) = open else { return };
        let lease = match task.stage {
            TaskStage::Waiting { .. } => {
                let (job, task) = (JOB, no);
                apply(state, vec![Command::AssignTask { job, task, worker }]);
                lease(true, no.0 as u8, task_epoch(state, no))
            }
            _ => lease(true, no.0 as u8, task.epoch.0 as u8),
        };
        let result = match task.kind {
            TaskKind::Settle { .. } => TaskResult::Settled(WriteDetectionResult::Unmoved),
            TaskKind::Batch(members) => TaskResult::Batch(vec![TaskResult::Done; members.len()]),
            TaskKind::Verify { expected, .. } => TaskResult::Digested(expected),
            TaskKind::Catalogue { .. } => TaskResult::Surveyed(SchemaCheckResult {
                unmoved: (0..PARTITIONS as u32).map(TableNo).collect(),
                ..SchemaCheckResult::default()
            }),
            TaskKind::Compare { .. } => TaskResult::Compared(CompareResult::default()),
            _ => TaskResult::Done,
        };
        let before = state.events_after(0).count();
        apply(state, vec![Command::RecordTask { lease, result }]);
        if state.events_after(0).count() == before {
            return; // The job is paused or ending, so the result was not accepted.
        }
    }
}

fn task_epoch(state: &State, no: TaskNo) -> u8 {
    let task = state.job(JOB).and_then(|job| job.units.task(no));
    task.map_or(0, |task| task.epoch.0 as u8)
}

/// Removes events, counters and backoff times from a state. Returns the normalized state and its
/// hash.
fn normalize_state(state: &State) -> (State, u128) {
    let mut value = serde_json::to_value(state).expect("a state is serializable");
    value["events"] = serde_json::json!([]);
    value["next_event"] = 0.into();
    let jobs = value["jobs"].as_object_mut().expect("jobs are a map");
    for job in jobs.values_mut() {
        job["units"]["redone"] = 0.into();
        for partition in job["units"]["partitions"].as_array_mut().expect("a list") {
            partition[1] = 0.into();
            partition[2] = 0.into();
        }
        for task in job["units"]["tasks"].as_array_mut().expect("a list") {
            task["attempts"] = 0.into();
            if let Some(waiting) = task["stage"].get_mut("Waiting") {
                waiting["not_before"] = 0.into();
            }
        }
    }
    let text = value.to_string();
    let mut state: State =
        serde_json::from_value(value).expect("the normalized state can be deserialized");
    state.reindex();
    (state, xxh3_128(text.as_bytes()))
}

fn summarize_state(state: &State) -> StateSummary {
    let job = state.job(JOB).expect("the job exists");
    let mut committed = [0; PARTITIONS];
    for (no, partition) in job.units.partitions().iter().enumerate() {
        if let PartitionStage::Committed { txn, .. } = partition.stage {
            committed[no] = txn.0 as u8;
        }
    }
    let epochs = job.units.partitions().iter().map(|p| p.epoch.0 as u8);
    let epoch_max = epochs.max().unwrap_or(0);
    let broken = state.check().into_iter().next();
    let endless = || ("liveness", "epochs increase without bound".to_owned());
    StateSummary {
        phase: job.phase(),
        committed,
        epoch_max,
        violation: broken
            .map(|broken| (broken.invariant, broken.what))
            .or_else(|| (epoch_max >= EPOCHS_MAX).then(endless)),
    }
}
