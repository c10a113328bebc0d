//! The named invariants of the replicated state. The simulation checks them after every step, and
//! debug builds after every log entry.

use std::fmt;

use super::{Job, PartitionStage, Phase, State, TaskStage};
use common::base::id::JobId;
use common::protocol::lease::Epoch;

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}

impl State {
    /// Returns all violated invariants.
    pub fn check(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        if self.names != self.index_worker_names() {
            let what = "the worker name index does not match the registered workers".to_owned();
            found.push(violation("index", what));
        }
        for (id, job) in self.jobs() {
            self.check_owners(id, job, &mut found);
            self.check_group(id, job, &mut found);
            check_transactions(id, job, &mut found);
            check_counts(id, job, &mut found);
            check_phase(id, job, &mut found);
        }
        found
    }

    /// Checks `whole_group`: no member is missing, and each has the active side of the primary and is
    /// in the same part of a cutover.
    fn check_group(&self, id: JobId, job: &Job, found: &mut Vec<Violation>) {
        let Some(group) = job.group().filter(|_| job.is_group_member()) else {
            return;
        };
        let members = self.members_with(id);
        let position = |job: &Job| {
            let attempt = job
                .attempt()
                .filter(|attempt| attempt.step.is_before_commit());
            (
                job.active_side(),
                attempt.map(|attempt| (attempt.round, attempt.stopped_at)),
            )
        };
        if members.len() != group.members.len() || members.get(group.index) != Some(&id) {
            found.push(violation(
                "whole_group",
                format!("{id} is misnumbered among {members:?}"),
            ));
        } else if position(job) != position(&self.jobs[&members[0]]) {
            found.push(violation(
                "whole_group",
                format!("{id} does not switch with its primary"),
            ));
        }
    }

    /// Checks `single_owner`: every lease holder is a registered worker, and an ended job has no
    /// leases.
    fn check_owners(&self, id: JobId, job: &Job, found: &mut Vec<Violation>) {
        let mut owners: Vec<_> = job
            .units
            .partitions()
            .iter()
            .filter_map(|p| p.stage.worker())
            .collect();
        owners.extend(job.units.tasks().filter_map(|(_, task)| match task.stage {
            TaskStage::Leased { worker } => Some(worker),
            _ => None,
        }));
        for worker in &owners {
            if self.worker(*worker).is_none() {
                found.push(violation(
                    "single_owner",
                    format!("{id}: {worker} is not registered"),
                ));
            }
        }
        if job.phase().is_ended() && !owners.is_empty() {
            found.push(violation(
                "single_owner",
                format!("{id} has ended and {owners:?} hold leases"),
            ));
        }
    }
}

/// Checks `no_commit_without_decision` and `decision_stable`: every transaction has an epoch that
/// was issued, and an inherited commit decision is older than the current lease.
fn check_transactions(id: JobId, job: &Job, found: &mut Vec<Violation>) {
    for (no, partition) in (0u32..).zip(job.units.partitions()) {
        let txn = match &partition.stage {
            PartitionStage::Waiting => None,
            PartitionStage::Grouped { head, .. } => {
                let stage = job.units.partition(*head).map(|head| &head.stage);
                if matches!(
                    stage,
                    None | Some(PartitionStage::Committed { .. } | PartitionStage::Grouped { .. })
                ) {
                    let what = format!("{id}/p{no}: its group's head {head} will never copy it");
                    found.push(violation("no_lost_key", what));
                }
                None
            }
            PartitionStage::Prepared { .. } => Some(partition.epoch),
            PartitionStage::Leased { decided, .. } => {
                if decided.is_some_and(|decided| decided.txn >= partition.epoch) {
                    let what = format!("{id}/p{no}: its owner would resolve its own transaction");
                    found.push(violation("decision_stable", what));
                }
                Some(partition.epoch)
            }
            PartitionStage::Committing { decided, .. } => Some(decided.txn),
            PartitionStage::Committed { txn, .. } => Some(*txn),
        };
        if txn.is_some_and(|txn| txn == Epoch(0) || txn > partition.epoch) {
            let what = format!(
                "{id}/p{no}: epoch {txn:?} was never issued (current: {})",
                partition.epoch
            );
            found.push(violation("no_commit_without_decision", what));
        }
    }
}

/// Checks `ledger_matches`: the table totals and in-memory indexes agree with the partitions.
fn check_counts(id: JobId, job: &Job, found: &mut Vec<Violation>) {
    let mut rebuilt = job.clone();
    rebuilt.reindex();
    if rebuilt != *job {
        found.push(violation(
            "index",
            format!("{id}: the job's index does not match its partitions"),
        ));
    }
    let mut totals = vec![super::TableTotals::default(); job.totals.len()];
    for (no, partition) in (0u32..)
        .map(common::base::id::PartitionNo)
        .zip(job.units.partitions())
    {
        let Some(table) = job.units.table_of(no) else {
            found.push(violation(
                "no_lost_key",
                format!("{id}/{no} belongs to no table of the plan"),
            ));
            continue;
        };
        let total = &mut totals[table.0 as usize];
        total.partitions += 1;
        if let PartitionStage::Committed { loaded, .. } = &partition.stage {
            total.committed += 1;
            total.bytes += loaded.bytes;
            total.digest += loaded.digest;
        }
    }
    for (table, (counted, stored)) in totals.iter().zip(&job.totals).enumerate() {
        let same = (
            counted.partitions,
            counted.committed,
            counted.bytes,
            counted.digest,
        ) == (
            stored.partitions,
            stored.committed,
            stored.bytes,
            stored.digest,
        );
        if !same {
            let what = format!(
                "{id}/table{table}: the stored totals are {stored:?}, but the partitions add up \
                 to {counted:?}"
            );
            found.push(violation("ledger_matches", what));
        }
    }
}

/// Checks that a job past the copy has all partitions committed, and that a completed job has no
/// open task.
fn check_phase(id: JobId, job: &Job, found: &mut Vec<Violation>) {
    if job.phase().is_past_copying()
        && job.units.committed() as usize != job.units.partitions().len()
    {
        found.push(violation(
            "exactly_once",
            format!("{id} is {} with rows missing", job.phase()),
        ));
    }
    if job.phase() == Phase::Completed {
        let open = job.units.tasks().any(|(_, task)| {
            matches!(
                task.stage,
                TaskStage::Waiting { .. } | TaskStage::Leased { .. }
            )
        });
        if open || job.ending().is_some() {
            found.push(violation(
                "no_orphans",
                format!("{id} is Completed with open tasks"),
            ));
        }
    }
}

fn violation(invariant: &'static str, what: String) -> Violation {
    Violation { invariant, what }
}
