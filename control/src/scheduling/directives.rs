//! Derives the work units that each worker should be running from the replicated state.

use crate::state::{Job, PartitionStage, State};
use common::base::id::{PartitionNo, WorkerId};
use common::plan::PartitionSpec;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::messages::{Directive, WorkOrder};
use common::protocol::task::TaskKind;

/// Returns the work units that `worker` should be running.
pub fn worker_directives(state: &State, worker: WorkerId) -> Vec<Directive> {
    let mut directives = Vec::new();
    for (job_id, job) in state.active_jobs() {
        for (no, epoch) in job.units.partitions_of_worker(worker) {
            let partition = job.units.partition(no).expect("indexed partitions exist");
            let lease = Lease {
                job: job_id,
                unit: WorkUnit::Partition(no),
                epoch,
            };
            let order = match &partition.stage {
                PartitionStage::Leased { decided, .. } => {
                    prepare_order(job, no, decided.map(|decided| decided.txn))
                }
                // The worker keeps the prepared transaction until the decision is in the Raft log.
                PartitionStage::Prepared { .. } => prepare_order(job, no, None),
                PartitionStage::Committing { .. } => WorkOrder::Commit,
                PartitionStage::Waiting
                | PartitionStage::Committed { .. }
                | PartitionStage::Grouped { .. } => continue,
            };
            directives.push(Directive {
                lease,
                uid: job.uid.clone(),
                revision: job.revision,
                order,
            });
        }
        for (no, epoch) in job.units.tasks_of_worker(worker) {
            let lease = Lease {
                job: job_id,
                unit: WorkUnit::Task(no),
                epoch,
            };
            let mut task = job
                .units
                .task(no)
                .expect("indexed tasks exist")
                .kind
                .clone();
            for member in task.members_mut() {
                fill_in_parameters(member, state, job, worker);
            }
            directives.push(Directive {
                lease,
                uid: job.uid.clone(),
                revision: job.revision,
                order: WorkOrder::Run { task },
            });
        }
    }
    directives
}

fn prepare_order(job: &Job, head: PartitionNo, decided: Option<Epoch>) -> WorkOrder {
    let spec_of = |no| {
        job.partition_spec(no)
            .expect("a leased partition has a plan")
    };
    let specs: Vec<PartitionSpec> = job.units.group_of(head).into_iter().map(spec_of).collect();
    match <[PartitionSpec; 1]>::try_from(specs) {
        Ok([spec]) => WorkOrder::Prepare { spec, decided },
        Err(specs) => WorkOrder::PrepareGroup { specs, decided },
    }
}

/// Fills in the task parameters that the Raft log does not store.
fn fill_in_parameters(task: &mut TaskKind, state: &State, job: &Job, worker: WorkerId) {
    match task {
        TaskKind::Inspect { slots } => *slots = state.slots(),
        TaskKind::Examine { range, spec, pace } => {
            *spec = job.range_spec(*range);
            *pace = job.pace(state.slots());
        }
        TaskKind::CountRows(count) => count.spec = job.compared_ranges(count.table),
        TaskKind::Snapshot(task) => {
            let slots = state.worker(worker).map_or(1, |record| record.hello.slots);
            job.complete_snapshot_task(task, slots);
        }
        TaskKind::Repair { range, spec } if job.spec.moves_rows() => {
            *spec = job.rewritten_range(PartitionNo(*range)).map(Box::new);
        }
        TaskKind::Repair { range, spec } => *spec = job.range(*range).map(Box::new),
        TaskKind::Verify { part, spec, .. } | TaskKind::Compare { part, spec, .. }
            if part.is_some() =>
        {
            *spec = part.and_then(|part| job.spec_of(part)).map(Box::new);
        }
        _ => {}
    }
}

/// Returns a cheap summary of a worker's directives: each lease, and whether it is to be committed.
/// Equal summaries imply equal directives, apart from fields that a running unit ignores.
pub fn directive_summary(state: &State, worker: WorkerId) -> Vec<(Lease, bool)> {
    let mut outline = Vec::new();
    for (job_id, job) in state.active_jobs() {
        for (no, epoch) in job.units.partitions_of_worker(worker) {
            let partition = job.units.partition(no).expect("indexed partitions exist");
            let lease = Lease {
                job: job_id,
                unit: WorkUnit::Partition(no),
                epoch,
            };
            outline.push((
                lease,
                matches!(partition.stage, PartitionStage::Committing { .. }),
            ));
        }
        for (no, epoch) in job.units.tasks_of_worker(worker) {
            let lease = Lease {
                job: job_id,
                unit: WorkUnit::Task(no),
                epoch,
            };
            outline.push((lease, false));
        }
    }
    outline
}
