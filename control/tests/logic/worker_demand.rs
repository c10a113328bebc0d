//! The demand for workers and the reported bottleneck of a copy into a modeled target.

use crate::support::cluster_model::{ClusterModel, JOB};
use common::protocol::messages::UnitProgress;
use control::scheduling::parallelism::workers_desired;
use control::state::Command;
use control::status::job_status;

const STREAM_BYTES_PER_SEC: u64 = 1_000_000;

/// Copies for 40 seconds into a target that serves `target_streams` at full speed. Returns the
/// desired workers and the bottleneck.
fn copy(model: &mut ClusterModel, target_streams: u64) -> (u32, String) {
    for _ in 0..40 {
        model.view.now = model.view.now.plus(1_000);
        model.tick();
        for (lease, kind) in model.running_tasks() {
            let result = model.task_result(&kind, true);
            let recorded = model.apply(Command::RecordTask { lease, result });
            recorded.expect("the lease is current");
        }
        let partitions = model.leased_partitions();
        let streams = partitions.len() as u64;
        for (lease, stage) in partitions {
            let worker = stage.worker().expect("the partition is assigned");
            let seen = model.view.workers.get_mut(&worker).expect("a live worker");
            let progress = seen.progress.entry(lease).or_insert(UnitProgress {
                lease,
                rows: 0,
                bytes: 0,
                busy: Default::default(),
                follow: None,
                waits_for: None,
            });
            progress.bytes += STREAM_BYTES_PER_SEC * streams.min(target_streams) / streams;
            progress.busy.target_ms += 1_000;
        }
        model.view.track_progress(&model.state);
    }
    let (state, view) = (&model.state, &model.view);
    let status = job_status(state, JOB, state.job(JOB).expect("a job"), Some(view));
    let bottleneck = status.limited_by.unwrap_or_default();
    (workers_desired(state, view), bottleneck)
}

#[test]
fn a_copy_asks_for_workers_only_while_they_raise_the_rate() {
    for (target_streams, expected, cause) in [(1, 1, "target write"), (8, 4, "too few workers")] {
        let mut model = ClusterModel::new(true);
        model.configure = |spec| spec.partition_bytes = 32 << 20;
        model.add_worker("w1", 1);
        model.submit("shop").expect("the job is valid");
        let (desired, bottleneck) = copy(&mut model, target_streams);
        assert_eq!(desired, 2);
        assert!(bottleneck.starts_with("target write"), "{bottleneck}");

        model.add_worker("w2", 1);
        let (desired, bottleneck) = copy(&mut model, target_streams);
        assert_eq!(desired, expected);
        assert!(bottleneck.starts_with(cause), "{bottleneck}");
    }
}
