//! Builds catalogs, plans and replicated states of any size for the benchmarks, without databases.

#![allow(dead_code)]

#[path = "../control/tests/support/fixtures.rs"]
pub mod shared;

use common::base::id::{JobId, JobUid, Millis};
use common::base::limits::Limits;
use common::plan::thin_bounds;
use common::protocol::messages::WorkerHello;
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::{
    CanonicalType, Catalog, Column, EndpointFacts, Engine, InspectedTable, KeyBound, KeySample,
    TableSchema,
};
use common::spec::job::{Endpoint, JobSpec};
use control::scheduling::cluster_observations::{ClusterView, WorkerView};
use control::scheduling::failure_detector::WorkerHealth;
use control::scheduling::scheduler::schedule;
use control::scheduling::two_phase_commit::decide_commits_and_plans;
use control::state::{Applied, Command, Entry, State};

/// Returns true if the binary was started by `cargo bench` to measure. `cargo test` and `--list`
/// also start benchmark binaries.
pub fn is_bench_run() -> bool {
    let has = |flag: &str| std::env::args().any(|arg| arg == flag);
    let flag = has("--bench") && !has("--list");
    if !flag {
        eprintln!("skipped: run `cargo bench` to measure");
    }
    flag
}

/// Size of a partition, in bytes.
pub const PARTITION_BYTES: u64 = 64 << 20;

/// Returns a catalog of one table with four buckets per partition, as in real plans.
pub fn catalog(partitions: u32) -> Catalog {
    let facts = EndpointFacts {
        archive: None,
        folds_names: false,
        engine: Engine::Mysql,
        version: "bench".to_owned(),
        durable_prepare: true,
        writers_max: u32::MAX,
        has_unknown_encoding: false,
        schema: None,
    };
    let bounds = (1..partitions * 4).map(|bound| KeyBound(vec![(bound * 77).to_string()]));
    let int = CanonicalType::Int {
        bits: 32,
        unsigned: false,
    };
    let id = Column {
        nullable: false,
        ..Column::new("id", "int", int)
    };
    let schema = TableSchema {
        name: "big".to_owned(),
        columns: vec![id],
        primary_key: vec!["id".to_owned()],
        rows_estimate: 1,
        bytes_estimate: u64::from(partitions) * PARTITION_BYTES,
        ..TableSchema::default()
    };
    let key = KeySample::new(vec!["id".to_owned()], bounds.collect());
    let mut tables = vec![InspectedTable { schema, key }];
    thin_bounds(&mut tables);
    shared::catalog(facts.clone(), facts, tables)
}

/// Returns a state with a job in the Copying phase, `workers` live workers and no partition
/// assigned yet.
pub fn copying_state(partitions: u32, workers: u32, slots: u32) -> (State, ClusterView) {
    let mut state = State::default();
    let mut view = ClusterView::default();
    for n in 0..workers {
        let hello = worker_hello(n, slots);
        let worker = match apply(&mut state, Command::RegisterWorker(hello)) {
            Applied::Worker(worker) => worker,
            other => panic!("registering: {other:?}"),
        };
        let seen = WorkerView::new(WorkerHealth::Live);
        view.workers.insert(worker, seen);
    }
    let endpoint = |url: &str| Endpoint {
        url: url.to_owned(),
        password: None,
    };
    let mut spec = JobSpec::new("bench", endpoint("mysql://a/a"), endpoint("mysql://b/b"));
    spec.partition_bytes = PARTITION_BYTES;
    let spec = Box::new(spec);
    let uid = JobUid::parse("0123456789abcdef0123456789abcdef").expect("32 hex digits");
    apply(&mut state, Command::SubmitJob { uid, spec });
    // Assign and complete the inspect, plan and create steps until partitions can be assigned.
    while state
        .job(JobId(1))
        .expect("submitted")
        .units
        .partitions()
        .is_empty()
        || state.job(JobId(1)).expect("submitted").units.committed() == 0
            && next_is_task(&state, &view)
    {
        let mut commands = schedule(&state, &view, &Limits::default());
        commands.extend(decide_commits_and_plans(&state, 1));
        for command in commands {
            if let Command::AssignTask { task, .. } = &command {
                let kind = { state.job(JobId(1)).and_then(|job| job.units.task(*task)) }
                    .map(|task| task.kind.clone())
                    .expect("the task is pending");
                if let Applied::Lease(lease) = apply(&mut state, command) {
                    let result = task_result(&kind, partitions);
                    apply(&mut state, Command::RecordTask { lease, result });
                }
            } else if !matches!(command, Command::AssignPartition { .. }) {
                apply(&mut state, command);
            }
        }
    }
    (state, view)
}

fn next_is_task(state: &State, view: &ClusterView) -> bool {
    let commands = schedule(state, view, &Limits::default());
    commands
        .iter()
        .any(|command| matches!(command, Command::AssignTask { .. }))
}

fn task_result(kind: &TaskKind, partitions: u32) -> TaskResult {
    match kind {
        TaskKind::Inspect { .. } => TaskResult::Inspected(Box::new(catalog(partitions))),
        _ => TaskResult::Done,
    }
}

/// Returns the registration message of worker `n`.
pub fn worker_hello(n: u32, slots: u32) -> WorkerHello {
    WorkerHello {
        name: format!("w{n}"),
        incarnation: 1,
        slots,
        version: "bench".to_owned(),
    }
}

/// Applies a command. Panics if the command is rejected.
pub fn apply(state: &mut State, command: Command) -> Applied {
    let entry = Entry {
        at: Millis(1),
        commands: vec![command],
    };
    let answer = state.apply_entry(entry).pop().expect("one answer");
    answer.expect("the command is accepted")
}
