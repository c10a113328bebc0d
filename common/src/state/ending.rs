//! Ends a job by completion, failure or cancellation, and resumes a failed job.

use crate::code::Failure;
use crate::epoch::Epoch;
use crate::id::{JobId, Millis};
use crate::job::Chain;
use crate::state::{Ending, EventKind, Intent, Job, Phase, Stage, State};
use crate::task::{ResolveUnit, TaskKind};

impl State {
    /// Stops a job with an error. If the job may have changed the target, a resolve task first ends
    /// its open transactions.
    pub(super) fn fail(&mut self, id: JobId, failure: Failure) {
        if self.takes_failure(id, &failure) {
            return;
        }
        let job = self.jobs.get_mut(&id).expect("the caller checked that the job exists");
        let failure = match job.plan {
            Some(_) => job.spec.advised(failure),
            None => failure,
        };
        if let Some(ending) = job.ending {
            // The cleanup itself failed permanently. Report that; the next resume or cancel retries
            // it.
            job.unfinished = Some(ending).filter(|ending| *ending != Ending::Failed);
            job.failure = Some(failure.clone());
            job.failed_in.get_or_insert(job.phase);
            job.drop_tasks();
            job.ending = None;
            job.intent = Intent::Run;
            self.log(Some(id), EventKind::JobFailed { failure });
            return self.enter(id, Phase::Failed);
        }
        if job.follows_again(&failure) {
            // Return to replication, as if the job had been resumed.
            job.drop_tasks();
            job.add_take_back();
            self.enter(id, Phase::Following);
            return self.advance(id);
        }
        job.failure = Some(failure.clone());
        if job.spec.reload.is_some() {
            // A reload cannot be resumed; a new one starts from scratch.
            self.note_failed_reload(id, &failure);
            self.log(Some(id), EventKind::JobFailed { failure });
            return self.end(id, Ending::Cancelled);
        }
        job.failed_in = Some(job.phase);
        self.log(Some(id), EventKind::JobFailed { failure });
        self.end(id, Ending::Failed);
    }

    /// Starts ending a job: revokes all leases, issues epochs that no stale worker holds, and
    /// schedules the target's cleanup with them.
    pub(super) fn end(&mut self, id: JobId, ending: Ending) {
        let now = self.now;
        if ending != Ending::Failed
            && let Some((reload, _)) = self.reload_of(id)
        {
            self.end(reload, Ending::Cancelled);
        }
        if ending != Ending::Failed {
            self.end_reverse(id);
        }
        let job = self.jobs.get_mut(&id).expect("the caller checked that the job exists");
        if ending == Ending::Cancelled && job.ending == Some(Ending::Cancelled) {
            return;
        }
        let touched = job.plan.is_some() && !job.only_reads();
        if ending == Ending::Cancelled && job.phase == Phase::Failed {
            job.phase = job.failed_in.unwrap_or(Phase::Checking);
        }
        job.drop_tasks();
        job.unfinished = None;
        let units = job.revoke_partitions(now);
        if touched {
            let partitions = job.partitions.len() as u32;
            job.ending = Some(ending);
            let drop_bookkeeping = ending != Ending::Failed;
            // After a completed base backup, the source keeps its change log for incremental
            // backups.
            let stays = ending == Ending::Completed && job.spec.chain == Some(Chain::Begins);
            if drop_bookkeeping && job.has_secured() && !stays {
                job.add_task(TaskKind::Release);
            }
            job.add_task(TaskKind::Resolve {
                units,
                drop_bookkeeping,
                completes: ending == Ending::Completed,
                partitions,
            });
            return;
        }
        let phase = match ending {
            Ending::Completed => Phase::Completed,
            Ending::Failed => Phase::Failed,
            Ending::Cancelled => Phase::Cancelled,
        };
        self.enter(id, phase);
    }

    /// Resumes a failed job in the phase in which it failed.
    pub(super) fn resume(&mut self, id: JobId) {
        let now = self.now;
        let job = self.jobs.get_mut(&id).expect("the caller checked that the job exists");
        job.accept_new_target();
        let phase = job.failed_in.take().unwrap_or(Phase::Checking);
        if let Some(ending) = job.unfinished.take() {
            job.failure = None;
            job.ended_at = None;
            // The phase's work is done, so only the cleanup is retried.
            job.phase_since = now;
            let from = std::mem::replace(&mut job.phase, phase);
            self.log(Some(id), EventKind::PhaseChanged { from, to: phase });
            return self.end(id, ending);
        }
        if let Some(failure) = job.failure.take() {
            job.reload_after(&failure, phase);
        }
        job.want_left();
        job.not_reloaded.clear();
        job.reloads_failed = 0;
        job.ended_at = None;
        for partition in &mut job.partitions {
            partition.attempts = 0;
        }
        job.drop_tasks();
        let phase = match phase {
            Phase::Planning => Phase::Checking,
            // Catch up first, so that any repairs are verified against the current source.
            Phase::Verifying if job.can_follow_on() || !job.to_reload.is_empty() => {
                Phase::Following
            }
            other => other,
        };
        if phase == Phase::Following {
            job.add_take_back();
        }
        self.enter(id, phase);
        self.advance(id);
    }
}

impl Job {
    /// Revokes the partitions that were started but not committed, and gives them epochs that no
    /// worker holds.
    pub(super) fn revoke_partitions(&mut self, now: Millis) -> Vec<ResolveUnit> {
        let mut units = Vec::new();
        for no in (0..self.partitions.len() as u32).map(crate::id::PartitionNo) {
            let partition = &self.partitions[no.0 as usize];
            if partition.epoch == Epoch(0) || matches!(partition.stage, Stage::Committed { .. }) {
                continue;
            }
            self.give_up(no, now);
            let partition = &mut self.partitions[no.0 as usize];
            partition.epoch = partition.epoch.next();
            let decided = match &partition.stage {
                Stage::Committing { decided, .. } => Some(decided.txn),
                _ => None,
            };
            units.push(ResolveUnit {
                partition: no,
                fence: partition.epoch,
                decided,
            });
        }
        units
    }
}
