//! The leader's side of two-phase commit: decides prepared transactions and converts worker reports
//! into commands.

use super::planning::plan_small_job;
use crate::state::{Command, Intent, Job, PartitionStage, Phase, State, TaskStage};
use common::base::id::WorkerId;
use common::base::limits::COMMANDS_PER_ENTRY_MAX;
use common::plan::LoadSummary;
use common::protocol::lease::Decision;
use common::protocol::lease::WorkUnit;
use common::protocol::messages::{Ack, WorkUnitOutcome, WorkerReport};

/// Returns a Commit decision for each prepared partition and a plan for each small inspected job.
/// `seed` is fresh entropy, used only for planning.
pub fn decide_commits_and_plans(state: &State, seed: u64) -> Vec<Command> {
    let mut commands = Vec::new();
    for (id, job) in state.active_jobs() {
        if job.ending().is_some() {
            continue;
        }
        if job.phase() == Phase::Planning && job.intent == Intent::Run {
            commands.extend(plan_small_job(state, id, job, seed));
        }
        for no in &job.units.index().prepared {
            if commands.len() >= COMMANDS_PER_ENTRY_MAX {
                return commands;
            }
            let epoch = job.units.partitions()[no.0 as usize].epoch;
            let decision = Decision::Commit;
            commands.push(Command::Decide {
                job: id,
                partition: *no,
                epoch,
                decision,
            });
        }
    }
    commands
}

/// Converts a worker's report into commands. Reports repeat their acknowledgments, so those that
/// are already recorded or stale are ignored.
pub fn commands_from_report(state: &State, report: &WorkerReport) -> Vec<Command> {
    match state.worker_of(&report.hello) {
        None => vec![Command::RegisterWorker(report.hello.clone())],
        Some(worker) => report
            .acks
            .iter()
            .filter_map(|ack| command_from_ack(state, worker, ack))
            .collect(),
    }
}

fn command_from_ack(state: &State, worker: WorkerId, ack: &Ack) -> Option<Command> {
    let lease = ack.lease;
    let job = state.job(lease.job)?;
    match lease.unit {
        WorkUnit::Partition(no) => {
            let partition = job.units.partition(no)?;
            if partition.epoch != lease.epoch || partition.stage.worker() != Some(worker) {
                return None;
            }
            let prepared = |loads: &[LoadSummary], read_until| Command::RecordPrepared {
                lease,
                loads: loads.to_vec(),
                read_until,
            };
            match (&ack.outcome, &partition.stage) {
                (WorkUnitOutcome::Prepared(loaded), PartitionStage::Leased { .. }) => {
                    Some(prepared(&[*loaded], None))
                }
                (WorkUnitOutcome::PreparedGroup(loads), PartitionStage::Leased { .. }) => {
                    Some(prepared(loads, None))
                }
                (WorkUnitOutcome::PreparedAt(loads, position), PartitionStage::Leased { .. }) => {
                    Some(prepared(loads, Some(position.clone())))
                }
                (WorkUnitOutcome::Committed(committed), _) => Some(Command::RecordCommitted {
                    lease,
                    committed: *committed,
                }),
                (outcome, _) => failure_or_release(state, job, lease, outcome),
            }
        }
        WorkUnit::Task(no) => {
            let task = job.units.task(no)?;
            if task.epoch != lease.epoch || task.stage != (TaskStage::Leased { worker }) {
                return None;
            }
            match &ack.outcome {
                WorkUnitOutcome::Task(result) => Some(Command::RecordTask {
                    lease,
                    result: result.clone(),
                }),
                outcome => failure_or_release(state, job, lease, outcome),
            }
        }
    }
}

fn failure_or_release(
    state: &State,
    job: &Job,
    lease: common::protocol::lease::Lease,
    outcome: &WorkUnitOutcome,
) -> Option<Command> {
    match outcome {
        WorkUnitOutcome::Failed { class, failure } if job.waits_out(lease, *class, failure) => {
            let failure = failure.clone();
            Some(Command::RecordOutage { lease, failure })
        }
        WorkUnitOutcome::Failed { failure, .. } if state.starts_failover(lease, failure) => {
            let failure = failure.clone();
            Some(Command::RecordSourceChanged { lease, failure })
        }
        WorkUnitOutcome::Failed { class, failure } => Some(Command::RecordFailed {
            lease,
            class: *class,
            failure: failure.clone(),
        }),
        WorkUnitOutcome::Released => Some(Command::Release { lease }),
        WorkUnitOutcome::Prepared(_)
        | WorkUnitOutcome::PreparedGroup(_)
        | WorkUnitOutcome::PreparedAt(..)
        | WorkUnitOutcome::Committed(_)
        | WorkUnitOutcome::Task(_) => None,
    }
}
