//! Runs the jobs of a migrated state with correct workers, healthy databases and an operator who
//! resumes and completes every job.

use std::collections::BTreeSet;

use common::base::id::{JobId, TableNo};
use common::cdc::{CdcAvailability, Checkpoint};
use common::cutover::CutoverOperation;
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::messages::WorkOrder;
use common::protocol::recovery_task::SyncStep;
use common::protocol::recovery_task::{NewSource, RecoveryResult, ResyncTask};
use common::protocol::snapshot_task::{
    OpenedSnapshot, SnapshotResult, SnapshotRowCounts, SnapshotTask, SourceActivity, TableCount,
};
use common::protocol::task::{TableSwapTask, TaskKind, TaskResult};
use common::schema::{Catalog, ExistingObjects, InspectedTable, KeySample};
use control::scheduling::directives::worker_directives;
use control::state::{Command, CutoverStep, Intent, Job, Phase, State};

use crate::support::cluster_model::{self, ClusterModel};
use crate::support::fixtures;

const ROUNDS_MAX: u32 = 400;

/// Replaces all workers, as an upgrade does, and runs every job until it ends. Panics if a job
/// stalls, or if one that had no reason to fail does not complete.
pub fn run_to_end(state: State) {
    let must_complete = state.jobs().filter(|(_, job)| must_complete(job));
    let must_complete = Vec::from_iter(must_complete.map(|(id, _)| id));
    let mut model = ClusterModel::new(true);
    model.view.now = state.now();
    model.state = state;
    for worker in Vec::from_iter(model.state.workers().map(|(id, _)| id)) {
        let reason = "upgraded".to_owned();
        let lost = model.apply(Command::LoseWorker { worker, reason });
        lost.expect("the worker is registered");
    }
    let worker = model.add_worker("upgraded", 32);
    let mut resumed = BTreeSet::new();
    for _ in 0..ROUNDS_MAX {
        act_as_operator(&mut model, &mut resumed);
        if model.state.active_jobs().next().is_none() {
            break;
        }
        let mut is_idle = model.tick().is_empty();
        for directive in worker_directives(&model.state, worker) {
            is_idle &= !run_directive(&mut model, directive.lease, directive.order);
        }
        // Waiting lets the backoff of earlier failures expire.
        model.view.now = model.view.now.plus(if is_idle { 10_000 } else { 1 });
    }
    for (id, job) in model.state.jobs() {
        let has_ended = match must_complete.contains(&id) {
            true => job.phase() == Phase::Completed,
            false => job.phase().is_ended(),
        };
        let last_events = Vec::from_iter(model.state.events_after(0).rev().take(8));
        let (phase, failure) = (job.phase(), &job.failure());
        assert!(has_ended, "{id} is {phase}: {failure:?}\n{last_events:#?}");
    }
}

/// Excludes the jobs that end with their parent, are being cancelled, have a table that cannot be
/// reloaded, or come from a snapshot file, which the modeled databases do not match.
fn must_complete(job: &Job) -> bool {
    let is_restored = job
        .units
        .tasks()
        .any(|(_, task)| task.kind == TaskKind::Reconcile);
    !job.spec.has_parent()
        && job.intent != Intent::Cancel
        && job.cdc.reloads.failed.is_empty()
        && !is_restored
}

/// Resumes each job once, lets cutovers proceed, and completes the jobs that replicate.
fn act_as_operator(model: &mut ClusterModel, resumed: &mut BTreeSet<JobId>) {
    let command_for = |(id, job): (JobId, &Job)| {
        let is_stopped = job.phase() == Phase::Failed || job.intent == Intent::Pause;
        let attempt = job.attempt().filter(|attempt| !attempt.step.is_over());
        Some(match attempt.map(|attempt| (attempt.step, attempt.round)) {
            _ if is_stopped && job.ending().is_none() && resumed.insert(id) => Command::SetIntent {
                job: id,
                intent: Intent::Run,
            },
            Some((CutoverStep::Nearing, round)) => Command::StopWrites { job: id, round },
            Some((CutoverStep::Closing, _)) => Command::StoppedByHand { job: id },
            Some((CutoverStep::Ready, round)) => Command::SwitchAuthority { job: id, round },
            None if matches!(job.phase(), Phase::Following | Phase::CutOver)
                && !job.cdc.is_completing =>
            {
                let lift = false;
                Command::Complete { job: id, lift }
            }
            _ => return None,
        })
    };
    for command in Vec::from_iter(model.state.jobs().filter_map(command_for)) {
        // A request that comes too early is repeated in the next round.
        drop(model.apply(command));
    }
}

/// Reports the success of a work unit. Returns false if the unit keeps running.
fn run_directive(model: &mut ClusterModel, lease: Lease, order: WorkOrder) -> bool {
    let Some(job) = model
        .state
        .job(lease.job)
        .filter(|job| is_leased(job, lease))
    else {
        return false;
    };
    let prepared = |specs: &[common::plan::PartitionSpec]| Command::RecordPrepared {
        lease,
        loads: Vec::from_iter(
            specs
                .iter()
                .map(|spec| ClusterModel::load_result(spec.partition)),
        ),
        read_until: None,
    };
    let command = match order {
        WorkOrder::Prepare {
            decided: Some(committed),
            ..
        }
        | WorkOrder::PrepareGroup {
            decided: Some(committed),
            ..
        } => Command::RecordCommitted { lease, committed },
        WorkOrder::Prepare { spec, .. } => prepared(&[spec]),
        WorkOrder::PrepareGroup { specs, .. } => prepared(&specs),
        WorkOrder::Commit => Command::RecordCommitted {
            lease,
            committed: lease.epoch,
        },
        WorkOrder::Run { task } if keeps_running(job, &task) => return false,
        WorkOrder::Run { task } => Command::RecordTask {
            lease,
            result: task_result(model, job, lease, &task),
        },
    };
    let answer = model.apply(command);
    assert!(answer.is_ok(), "{lease}: {answer:?}");
    true
}

/// The result of an earlier unit in the same round may have revoked the lease.
fn is_leased(job: &Job, lease: Lease) -> bool {
    match lease.unit {
        WorkUnit::Task(no) => job.units.leased_tasks().any(|(leased, _)| leased == no),
        WorkUnit::Partition(no) => job
            .units
            .partition(no)
            .is_some_and(|partition| partition.stage.worker().is_some()),
    }
}

/// The source's rows are counted last, so that the model can report the rows that were copied.
fn keeps_running(job: &Job, task: &TaskKind) -> bool {
    let is_copying = (job.units.committed() as usize) < job.units.partitions().len();
    task.is_endless()
        || matches!(task, TaskKind::RetainLog(_))
        || matches!(task.snapshot(), Some(SnapshotTask::Hold(_)))
        || (is_copying && matches!(task.snapshot(), Some(SnapshotTask::Count { .. })))
}

fn task_result(model: &ClusterModel, job: &Job, lease: Lease, task: &TaskKind) -> TaskResult {
    let followed = |checkpoint| TaskResult::Followed(Box::new(checkpoint));
    match task {
        TaskKind::Batch(members) => {
            let results = members
                .iter()
                .map(|member| task_result(model, job, lease, member));
            TaskResult::Batch(results.collect())
        }
        TaskKind::Inspect { .. } => TaskResult::Inspected(Box::new(catalog(&model.state, job))),
        TaskKind::Follow { .. } | TaskKind::Drain(_) => followed(checkpoint(job)),
        TaskKind::Join(swap) => followed(checkpoint_after_swap(&model.state, job, swap)),
        TaskKind::Cutover(step) if step.act == CutoverOperation::Settle => {
            TaskResult::Placed(checkpoint(job).position)
        }
        TaskKind::FailOver(failover) => {
            TaskResult::Recovered(Box::new(RecoveryResult::FailedOver(NewSource {
                identity: failover.from.identity.clone(),
                server: None,
                failovers: 1,
                read_until: checkpoint(job).position,
            })))
        }
        TaskKind::Resync(step) if step.part().is_none() => sync_result(job, lease, step),
        TaskKind::Snapshot(step) => snapshot_result(job, step),
        TaskKind::Repair { .. } if job.spec.moves_rows() => TaskResult::Done,
        TaskKind::Reconcile => TaskResult::Reconciled(Box::default()),
        TaskKind::Catalogue { .. } => TaskResult::Surveyed(Default::default()),
        task => model.task_result(task, true),
    }
}

/// A child job finds the tables of its parent, and any that the parent has not planned yet.
fn catalog(state: &State, job: &Job) -> Catalog {
    let mut catalog = cluster_model::catalog(true);
    let parent = job.spec.parent();
    if let Some(plan) = parent.and_then(|id| state.job(id)?.plan.as_ref()) {
        let mut tables = Vec::from_iter(plan.tables.iter().map(|table| table.source.clone()));
        for name in job.spec.include.iter().filter(|_| job.spec.is_reload()) {
            if tables.iter().all(|table| table.name != *name) {
                tables.push(cluster_model::schema(name, 1 << 10));
            }
        }
        tables.retain(|table| job.spec.chooses(&table.full_name()));
        let inspected = tables.into_iter().map(|schema| InspectedTable {
            schema,
            key: KeySample::default(),
        });
        catalog = fixtures::catalog(
            plan.source.clone(),
            plan.target.clone(),
            inspected.collect(),
        );
    }
    catalog.log = Some(CdcAvailability::Usable);
    catalog.there = (!job.spec.moves_rows()).then(|| {
        Box::new(ExistingObjects {
            tables: Vec::from_iter(catalog.tables.iter().map(|table| table.schema.clone())),
            objects: Vec::new(),
        })
    });
    catalog
}

/// The source is idle, so the target stays at the last position that the job knows.
fn checkpoint(job: &Job) -> Checkpoint {
    let mut checkpoint = job.cdc.checkpoint.clone().unwrap_or_else(|| Checkpoint {
        position: job
            .cdc
            .start
            .clone()
            .map(|secured| secured.position)
            .unwrap_or_default(),
        ..Checkpoint::default()
    });
    checkpoint.apart = job.tables.unreplicated();
    checkpoint
}

/// A sync resumes the stale tables.
fn checkpoint_for_sync(job: &Job) -> Box<Checkpoint> {
    let mut checkpoint = checkpoint(job);
    let suspended = &mut checkpoint.apart.aside;
    suspended.retain(|_, suspension| suspension.stale_cause().is_none());
    Box::new(checkpoint)
}

fn checkpoint_after_swap(state: &State, job: &Job, swap: &TableSwapTask) -> Checkpoint {
    let tables = |job: &Job| job.plan.as_ref().expect("planned").tables.clone();
    let mut names = Vec::from_iter(tables(job).into_iter().map(|table| table.source.name));
    let mut checkpoint = checkpoint(job);
    for table in tables(state.job(swap.job).expect("the reload job")) {
        let name = &table.source.name;
        let known = names.iter().position(|known| known == name);
        let no = TableNo(known.unwrap_or(names.len()) as u32);
        names.extend(known.is_none().then(|| name.clone()));
        checkpoint.apart.aside.remove(&no);
        checkpoint.apart.newcomers.remove(name);
        checkpoint.altered.insert(no, table);
    }
    checkpoint
}

fn sync_result(job: &Job, lease: Lease, task: &ResyncTask) -> TaskResult {
    if matches!(task, ResyncTask::Start { .. }) {
        return TaskResult::Recovered(Box::new(RecoveryResult::Started {
            identity: "source".to_owned(),
            servers: Default::default(),
            checkpoint: checkpoint_for_sync(job),
            outdated: BTreeSet::new(),
        }));
    }
    // A real worker retries forever unless the job names the step of its task.
    let (no, step) = job.sync_step().expect("the job has a sync step");
    assert_eq!(lease.unit, WorkUnit::Task(no));
    match step {
        SyncStep::Hold => TaskResult::Followed(checkpoint_for_sync(job)),
        SyncStep::Prepare => TaskResult::Prepared(BTreeSet::new()),
        _ => TaskResult::Done,
    }
}

fn snapshot_result(job: &Job, task: &SnapshotTask) -> TaskResult {
    TaskResult::Snapshot(match task {
        SnapshotTask::Take(_) | SnapshotTask::Import(_) | SnapshotTask::Hold(_) => {
            SnapshotResult::Opened(
                OpenedSnapshot {
                    sessions: 4,
                    export: Some("exported".to_owned()),
                    mark: None,
                },
                None,
            )
        }
        SnapshotTask::Count { .. } => SnapshotResult::Counted(SnapshotRowCounts {
            tables: Vec::from_iter(job.totals.iter().map(|totals| TableCount {
                rows: totals.digest.rows,
                in_snapshot: true,
            })),
            schema_as_planned: true,
        }),
        SnapshotTask::Probe { .. } => SnapshotResult::Probed(SourceActivity::Unchanged),
        SnapshotTask::Recheck { partition, .. } => {
            return TaskResult::Digested(
                job.units.partition(*partition).expect("planned").digest(),
            );
        }
        SnapshotTask::Discard { .. } => return TaskResult::Done,
    })
}
