//! Stall detection for a copy, with a simulated clock.

use crate::support::cluster_model::{ClusterModel, JOB};
use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::limits::STALL_AFTER_MS;
use common::protocol::messages::UnitProgress;
use control::state::{Command, Phase};
use control::status::{self, Stall};

const STALL_AFTER_S: u64 = STALL_AFTER_MS / 1_000;

/// Returns a cluster whose only slot is copying a partition.
fn copying_cluster() -> ClusterModel {
    let mut model = ClusterModel::new(true);
    model.add_worker("w1", 1);
    model.submit("shop").expect("the job is valid");
    for _ in 0..20 {
        model.tick();
        for (lease, kind) in model.running_tasks() {
            let result = model.task_result(&kind, true);
            let recorded = model.apply(Command::RecordTask { lease, result });
            recorded.expect("the lease is current");
        }
    }
    assert_eq!(
        model.state.job(JOB).map(|job| job.phase()),
        Some(Phase::Copying)
    );
    model
}

/// Runs for `seconds`, in each of which the running partition loads `rows` rows.
fn run(model: &mut ClusterModel, seconds: u64, rows: u64) -> Option<Stall> {
    for _ in 0..seconds {
        model.view.now = model.view.now.plus(1_000);
        model.tick();
        let report = |(lease, _)| {
            let progress = UnitProgress {
                lease,
                rows: model.view.now.0 / 1_000 * rows,
                bytes: 0,
                busy: Default::default(),
                follow: None,
                waits_for: None,
            };
            (lease, progress)
        };
        let reports = model.leased_partitions().into_iter().map(report).collect();
        let worker = model.view.workers.values_mut().next();
        worker.expect("a worker").progress = reports;
        model.view.track_progress(&model.state);
    }
    let job = model.state.job(JOB).expect("the job exists");
    status::stall(&model.state, JOB, job, &model.view)
}

fn fail_running_partition(model: &mut ClusterModel) {
    let failed = Command::RecordFailed {
        lease: model.leased_partitions()[0].0,
        class: ErrorClass::Transient,
        failure: Failure::new(Code::Internal, "a row value"),
    };
    model.apply(failed).expect("the lease is current");
}

#[test]
fn a_slow_partition_is_stalled_only_while_it_loads_no_rows() {
    let mut model = copying_cluster();
    assert_eq!(run(&mut model, 3 * STALL_AFTER_S, 1), None);
    assert_eq!(run(&mut model, STALL_AFTER_S, 0), None);
    assert!(run(&mut model, 1, 0).is_some());
    assert_eq!(run(&mut model, 1, 1), None);
}

#[test]
fn rows_that_retries_load_again_are_not_progress() {
    let mut model = copying_cluster();
    let partitions = model
        .state
        .job(JOB)
        .expect("a job")
        .units
        .partitions()
        .len();
    let mut stall = None;
    // Each partition's first attempt counts as progress.
    for _ in 0..partitions + 3 {
        fail_running_partition(&mut model);
        stall = run(&mut model, STALL_AFTER_S / 2 - 1, 1);
    }
    let reason = stall.expect("the job is stalled").reason;
    assert!(reason.contains(&Code::Internal.to_string()), "{reason}");
    assert!(!reason.contains("a row value"), "{reason}");
    // A retry that keeps loading has passed the point of failure.
    assert_eq!(run(&mut model, STALL_AFTER_S, 1), None);
}

#[test]
fn a_new_leader_starts_the_clock_again() {
    let mut model = copying_cluster();
    assert!(run(&mut model, STALL_AFTER_S + 1, 0).is_some());
    model.view.progress.clear();
    assert_eq!(run(&mut model, STALL_AFTER_S, 0), None);
    assert!(run(&mut model, 1, 0).is_some());
}
