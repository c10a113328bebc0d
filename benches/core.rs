//! Benchmarks the pure core: filling and digesting a row batch, and single protocol steps of a job
//! with many partitions.
//!
//! `cargo bench --workspace --bench core [FILTER]`

mod fixture;

use std::hint::black_box;

use common::base::id::{JobId, Millis, PartitionNo, WorkerId};
use common::base::limits::Limits;
use common::plan::LoadSummary;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::messages::{Ack, WorkUnitOutcome, WorkerReport};
use common::row::batch::{DigestColumn, RowBatch};
use common::row::digest::{Digest, RowHasher};
use common::schema::{CanonicalType, CellForm};
use control::scheduling::directives::directive_summary;
use control::scheduling::directives::worker_directives;
use control::scheduling::scheduler::schedule;
use control::scheduling::two_phase_commit::commands_from_report;
use control::state::{Command, Entry, State};
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};

const WORKERS: u32 = 1_000;
const SLOTS: u32 = 4;
const PARTITION_COUNTS: [u32; 2] = [10_000, 1_000_000];

criterion_group!(core, rows, steps);
criterion_main!(core);

/// Returns a batch of one megabyte with rows of the form `(number, number, 120 characters, 60
/// characters)`.
fn full_batch() -> RowBatch {
    let (c, pad) = ("c".repeat(120), "p".repeat(60));
    let mut batch = RowBatch::new(4);
    for n in 0u32.. {
        for cell in [&n.to_string(), &(n ^ 77).to_string(), &c, &pad] {
            batch.push(cell.as_bytes());
        }
        if batch.is_full() {
            break;
        }
    }
    batch
}

fn rows(criterion: &mut Criterion) {
    let batch = full_batch();
    let mut group = criterion.benchmark_group("rows");
    group.throughput(Throughput::Elements(batch.rows() as u64));
    group.bench_function("fill", |b| b.iter(|| black_box(full_batch())));
    let text = CanonicalType::Text { max_chars: None };
    let number = CanonicalType::Int {
        bits: 32,
        unsigned: false,
    };
    for (name, form) in [
        ("native", CellForm::Native),
        ("canonical", CellForm::Canonical),
    ] {
        let types = [&number, &number, &text, &text];
        let columns = types.map(|canonical| DigestColumn::new(canonical, form));
        group.bench_function(format!("digest, {name}"), |b| {
            b.iter(|| {
                let (mut hasher, mut digest) = (RowHasher::default(), Digest::default());
                batch.digest_into(&columns, &mut hasher, &mut digest);
                black_box(digest)
            });
        });
    }
    group.finish();
}

/// Returns the lease of a partition's first epoch.
fn first_lease(no: u32) -> Lease {
    Lease {
        job: JobId(1),
        unit: WorkUnit::Partition(PartitionNo(no)),
        epoch: Epoch(1),
    }
}

fn load_result(no: u32) -> LoadSummary {
    let digest = Digest {
        rows: 300_000,
        sum: u128::from(no) << 90,
    };
    LoadSummary {
        bytes: fixture::PARTITION_BYTES,
        digest,
    }
}

/// Returns the commands that take `count` partitions, starting at `first`, from unassigned to
/// committed.
fn lifecycle_commands(first: u32, count: u32) -> Vec<Command> {
    let mut commands = Vec::new();
    for no in first..first + count {
        let (job, partition, epoch) = (JobId(1), PartitionNo(no), Epoch(1));
        let worker = WorkerId(no % WORKERS + 1);
        commands.push(Command::AssignPartition {
            job,
            partition,
            worker,
        });
        let (lease, loaded) = (first_lease(no), load_result(no));
        commands.push(Command::prepared(lease, loaded));
        let decision = common::protocol::lease::Decision::Commit;
        commands.push(Command::Decide {
            job,
            partition,
            epoch,
            decision,
        });
        commands.push(Command::RecordCommitted {
            lease,
            committed: epoch,
        });
    }
    commands
}

fn steps(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("steps");
    group.sample_size(20);
    for size in PARTITION_COUNTS {
        let (mut state, view) = fixture::copying_state(size, WORKERS, SLOTS);
        let limits = Limits {
            partitions_in_flight_max: u32::MAX,
            ..Limits::default()
        };
        group.bench_function(format!("schedule, {size} wait"), |b| {
            b.iter(|| black_box(schedule(&state, &view, &limits)));
        });
        for command in schedule(&state, &view, &limits) {
            fixture::apply(&mut state, command);
        }
        group.bench_function(format!("schedule, {size}, all slots busy"), |b| {
            b.iter(|| black_box(schedule(&state, &view, &limits)));
        });
        group.bench_function(format!("directives of all workers, {size}"), |b| {
            b.iter(|| {
                for (worker, _) in state.workers() {
                    black_box(worker_directives(&state, worker));
                }
            });
        });
        group.bench_function(format!("outlines of all workers, {size}"), |b| {
            b.iter(|| {
                for (worker, _) in state.workers() {
                    black_box(directive_summary(&state, worker));
                }
            });
        });
        let reports: Vec<WorkerReport> = (0..WORKERS).map(|n| prepared_report(n, &state)).collect();
        group.bench_function(format!("intake of all workers, {size}"), |b| {
            b.iter(|| {
                for report in &reports {
                    black_box(commands_from_report(&state, report));
                }
            });
        });
        group.throughput(Throughput::Elements(1_000));
        group.bench_function(format!("apply, {size}: assigned to committed, 1000"), |b| {
            let commands = lifecycle_commands(size - 1_001, 1_000);
            b.iter_batched(
                || (state.clone(), commands.clone()),
                |(mut state, commands)| {
                    let at = Millis(2);
                    let answers = state.apply_entry(Entry { at, commands });
                    assert!(answers.iter().all(Result::is_ok));
                    state
                },
                BatchSize::PerIteration,
            );
        });
    }
    group.finish();
}

/// Returns the report of a worker that has prepared all its assigned partitions.
fn prepared_report(n: u32, state: &State) -> WorkerReport {
    let hello = fixture::worker_hello(n, SLOTS);
    let worker = state.worker_of(&hello).expect("registered");
    let job = state.job(JobId(1)).expect("submitted");
    let held = job.units.partitions_of_worker(worker);
    let acks = held.map(|(no, _)| Ack {
        lease: first_lease(no.0),
        outcome: WorkUnitOutcome::Prepared(load_result(no.0)),
    });
    WorkerReport {
        acks: acks.collect(),
        hello,
        draining: false,
        running: Vec::new(),
        progress: Vec::new(),
        memory_bytes: 0,
        seq: 1,
        throttle: Default::default(),
        observations: Default::default(),
    }
}
