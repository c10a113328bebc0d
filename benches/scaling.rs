//! Estimates the point at which adding workers stops helping, by running the real scheduler against
//! modeled databases.
//!
//! Each stream runs at the minimum of the per-connection rate and its shares of the worker, the
//! source and the target (processor sharing). The two-phase commit of each partition adds a fixed
//! delay. Prints a table.
//!
//! `cargo bench --bench scaling -- [GIB] [SOURCE_MBS] [TARGET_MBS] [STREAM_MBS] [WORKER_MBS]`
//!
//! The default rates were measured on two cores with 190-byte rows. Pass the rates of your own
//! system.

mod fixture;

use std::collections::BTreeMap;

use common::base::id::{JobId, PartitionNo, WorkerId};
use common::base::limits::Limits;
use common::plan::LoadSummary;
use common::protocol::lease::{Lease, WorkUnit};
use common::row::digest::Digest;
use control::scheduling::scheduler::schedule;
use control::scheduling::two_phase_commit::decide_commits_and_plans;
use control::state::{Applied, Command, State};

const SLOTS: u32 = 4;
/// Seconds from the last row of a partition, through its commit, to the first row of the next
/// partition: two Raft log entries, two fsyncs on the target and one round trip.
const COMMIT_SECONDS: f64 = 0.03;

/// Throughput limits, in MB/s.
struct ThroughputLimits {
    source: f64,
    target: f64,
    stream: f64,
    worker: f64,
}

/// A partition that is being copied.
struct CopyStream {
    lease: Lease,
    worker: WorkerId,
    /// Remaining megabytes while copying, or remaining seconds while committing.
    remaining: f64,
    committing: bool,
}

fn main() {
    if !fixture::is_bench_run() {
        return;
    }
    let numbers: Vec<f64> = { std::env::args() }
        .filter_map(|arg| arg.parse().ok())
        .collect();
    let given = |at: usize, otherwise: f64| numbers.get(at).copied().unwrap_or(otherwise);
    let gib = given(0, 256.0);
    let rates = ThroughputLimits {
        source: given(1, 1_000.0),
        target: given(2, 400.0),
        stream: given(3, 40.0),
        worker: given(4, 150.0),
    };
    let partitions = (gib * 16.0) as u32;
    println!(
        "{gib} GiB in {partitions} partitions; MB/s: source {}, target {}, a stream {}, a worker {}",
        rates.source, rates.target, rates.stream, rates.worker
    );
    println!("workers  seconds    MB/s  speed-up  efficiency  limited by");
    let mut alone = 0.0;
    for workers in [1, 2, 4, 8, 16, 32, 64, 128, 256] {
        let (seconds, limit) = simulate_copy(partitions, workers, &rates);
        if workers == 1 {
            alone = seconds;
        }
        let gain = alone / seconds;
        let speed = f64::from(partitions) * fixture::PARTITION_BYTES as f64 / 1e6 / seconds;
        println!(
            "{workers:7}  {seconds:7.1}  {speed:6.0}  {gain:8.2}  {:9.0}%  {limit}",
            100.0 * gain / f64::from(workers)
        );
    }
}

/// Returns the seconds needed to copy all partitions, and the bottleneck that limited the streams
/// for the longest time.
fn simulate_copy(partitions: u32, workers: u32, rates: &ThroughputLimits) -> (f64, &'static str) {
    let (mut state, view) = fixture::copying_state(partitions, workers, SLOTS);
    let (mut streams, mut now): (Vec<CopyStream>, f64) = (Vec::new(), 0.0);
    let mut waited: BTreeMap<&'static str, f64> = BTreeMap::new();
    while state.job(JobId(1)).expect("submitted").units.committed() < partitions {
        for command in schedule(&state, &view, &Limits::default()) {
            streams.extend(start_stream(&mut state, command));
        }
        let mut moving: BTreeMap<WorkerId, f64> = BTreeMap::new();
        for stream in streams.iter().filter(|stream| !stream.committing) {
            *moving.entry(stream.worker).or_default() += 1.0;
        }
        let shares = streams
            .iter()
            .map(|stream| stream_rate(stream, &moving, rates));
        let shares: Vec<(f64, &str)> = shares.collect();
        let to_go = streams
            .iter()
            .zip(&shares)
            .map(|(stream, (rate, _))| stream.remaining / rate);
        let step = to_go.fold(f64::INFINITY, f64::min);
        assert!(
            step.is_finite(),
            "no stream is running, but some partitions are not committed"
        );
        now += step;
        for (stream, (rate, limit)) in streams.iter_mut().zip(&shares) {
            stream.remaining -= step * rate;
            *waited.entry(limit).or_default() += step;
        }
        streams = streams
            .into_iter()
            .filter_map(|stream| advance_stream(&mut state, stream))
            .collect();
    }
    let bottleneck = waited.into_iter().max_by(|a, b| a.1.total_cmp(&b.1));
    (now, bottleneck.map_or("nothing", |(limit, _)| limit))
}

/// Returns the rate of a stream in MB/s and its bottleneck. A committing stream has rate 1, since
/// its remainder is in seconds. `moving` is the number of streams per worker that are transferring
/// rows.
fn stream_rate(
    stream: &CopyStream,
    moving: &BTreeMap<WorkerId, f64>,
    rates: &ThroughputLimits,
) -> (f64, &'static str) {
    if stream.committing {
        return (1.0, "two-phase commit");
    }
    let total: f64 = moving.values().sum();
    let on_worker = moving.get(&stream.worker).copied().unwrap_or(1.0);
    let bounds = [
        (rates.stream, "one stream's speed"),
        (rates.worker / on_worker, "the workers"),
        (rates.source / total, "the source"),
        (rates.target / total, "the target"),
    ];
    let least = bounds.into_iter().min_by(|a, b| a.0.total_cmp(&b.0));
    least.expect("four bounds")
}

fn start_stream(state: &mut State, command: Command) -> Option<CopyStream> {
    let Command::AssignPartition { worker, .. } = command else {
        return None;
    };
    let Applied::Lease(lease) = fixture::apply(state, command) else {
        return None;
    };
    Some(CopyStream {
        lease,
        worker,
        remaining: fixture::PARTITION_BYTES as f64 / 1e6,
        committing: false,
    })
}

/// Prepares and decides a fully loaded partition, or commits it once the commit delay has elapsed.
/// Returns `None` after the commit.
fn advance_stream(state: &mut State, mut stream: CopyStream) -> Option<CopyStream> {
    if stream.remaining > 1e-9 {
        return Some(stream);
    }
    let lease = stream.lease;
    if !stream.committing {
        let loaded = load_result(lease.unit);
        fixture::apply(state, Command::prepared(lease, loaded));
        for command in decide_commits_and_plans(state, 1) {
            fixture::apply(state, command);
        }
        (stream.remaining, stream.committing) = (COMMIT_SECONDS, true);
        return Some(stream);
    }
    let committed = lease.epoch;
    fixture::apply(state, Command::RecordCommitted { lease, committed });
    None
}

fn load_result(unit: WorkUnit) -> LoadSummary {
    let WorkUnit::Partition(PartitionNo(no)) = unit else {
        panic!("only partitions are modelled");
    };
    let digest = Digest {
        rows: 300_000,
        sum: u128::from(no),
    };
    LoadSummary {
        bytes: fixture::PARTITION_BYTES,
        digest,
    }
}
