//! Derives from the replicated state which CDC jobs are admitted.
//!
//! The assignment of a job's inspection is its admission, so a queued job has no plan, retains no
//! log and has not changed its target. The first inspection in a group admits all its members.

use crate::state::{Intent, Job, Phase, State, Task, TaskStage};
use common::base::id::{JobId, JobUid, Millis, TaskNo, WorkerId};
use common::cdc::FollowMode;
use common::protocol::lease::Epoch;
use common::protocol::task::TaskKind;
use common::spec::job::JobPurpose;

impl State {
    /// Returns whether a worker slot and connections are reserved for the job. Its reverse
    /// replication uses the same reservation. A planned job that is paused or has failed keeps it,
    /// because the source still retains the log.
    pub(crate) fn holds_reservation(&self, id: JobId) -> bool {
        let job = self.job(id).filter(|job| job.needs_reservation());
        job.is_some_and(|job| match job.phase() {
            Phase::Checking => job.is_admitted(),
            Phase::Failed => job.plan.is_some(),
            phase => !phase.is_ended(),
        })
    }

    /// Returns the jobs that hold a reservation, oldest first.
    pub(crate) fn admitted_jobs(&self) -> impl Iterator<Item = (JobId, &Job)> {
        self.jobs().filter(|(id, _)| self.holds_reservation(*id))
    }
}

impl Job {
    /// Returns whether the job must be admitted before it can run anything.
    pub(crate) fn awaits_admission(&self) -> bool {
        self.phase() == Phase::Checking && self.needs_reservation() && !self.is_admitted()
    }

    /// Returns whether the job has waiting work and is not paused.
    pub(crate) fn has_assignable_work(&self) -> bool {
        (self.intent == Intent::Run || self.ending().is_some())
            && (self.has_waiting_partitions() || self.units.waiting_tasks().next().is_some())
    }

    /// Returns whether the job waits before it tries an unreachable database again.
    pub(crate) fn is_backing_off(&self, now: Millis) -> bool {
        self.current_outage(now)
            .is_some_and(|outage| outage.retry_at > now)
    }

    /// Returns the job's continuous CDC task and the worker that runs it.
    pub(crate) fn running_stream(&self) -> Option<(TaskNo, &Task, WorkerId)> {
        self.units
            .leased_tasks()
            .find_map(|(no, task)| match task.stage {
                TaskStage::Leased { worker } if task.kind.is_endless() => Some((no, task, worker)),
                _ => None,
            })
    }

    /// Returns the running CDC job that this job verifies.
    pub(crate) fn verified_cdc_job(&self) -> Option<&JobUid> {
        match &self.spec.purpose {
            JobPurpose::Verify(options) => options.following.as_ref(),
            _ => None,
        }
    }

    fn needs_reservation(&self) -> bool {
        self.spec.follow == FollowMode::Live && self.spec.is_users_copy()
    }

    fn is_admitted(&self) -> bool {
        self.membership
            .is_some_and(|membership| membership.is_admitted)
            || self
                .units
                .live_tasks()
                .any(|task| matches!(task.kind, TaskKind::Inspect { .. }) && task.epoch > Epoch(0))
    }
}
