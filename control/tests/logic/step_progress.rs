//! The progress and ETA of index builds, with a simulated clock.

use crate::support::cluster_model::{ClusterModel, JOB};
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::observations::{IndexProgress, WorkerObservations};
use common::protocol::task::TaskKind;
use control::state::{Command, PartitionStage};
use control::status::step_progress;

/// Runs the job until its index tasks have started, and returns their leases.
fn start_indexing(model: &mut ClusterModel) -> Vec<Lease> {
    for _ in 0..100 {
        model.tick();
        let tasks = model.running_tasks();
        let builds = tasks
            .iter()
            .filter(|(_, kind)| matches!(kind.first_member(), TaskKind::Index { .. }));
        let builds = Vec::from_iter(builds.map(|(lease, _)| *lease));
        if !builds.is_empty() {
            return builds;
        }
        for (lease, kind) in tasks {
            let result = model.task_result(&kind, true);
            model
                .apply(Command::RecordTask { lease, result })
                .expect("the lease is current");
        }
        for (lease, stage) in model.leased_partitions() {
            let command = match (lease.unit, stage) {
                (WorkUnit::Partition(no), PartitionStage::Leased { .. }) => {
                    Command::prepared(lease, ClusterModel::load_result(no))
                }
                _ => Command::RecordCommitted {
                    lease,
                    committed: lease.epoch,
                },
            };
            model.apply(command).expect("the lease is current");
        }
    }
    panic!("no index task started");
}

#[test]
fn progress_is_unknown_until_the_server_reports_it() {
    let mut model = ClusterModel::new(true);
    let worker = model.add_worker("w1", 8);
    model.submit("shop").expect("the job is valid");
    let builds = start_indexing(&mut model);
    let mut after_ten_seconds = |permille: Option<u32>| {
        let mut report = WorkerObservations::default();
        let progress = IndexProgress::new("scanning".to_owned(), permille);
        report
            .index_builds
            .extend(builds.iter().map(|lease| (*lease, progress.clone())));
        model.view.record_observations(worker, report);
        model.view.now = model.view.now.plus(10_000);
        model.view.track_progress(&model.state);
        let job = model.state.job(JOB).expect("the job exists");
        let step = step_progress(JOB, job, Some(&model.view)).remove(0);
        (step.running[0].permille, step.eta_ms)
    };
    assert_eq!(after_ten_seconds(None), (None, None));
    assert_eq!(after_ten_seconds(None), (None, None));
    assert_eq!(after_ten_seconds(Some(250)), (Some(250), Some(30_000)));
    assert_eq!(after_ten_seconds(Some(500)), (Some(500), Some(20_000)));
}
