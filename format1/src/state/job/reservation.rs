//! Derives from the replicated state which CDC jobs are admitted.
//!
//! The assignment of a job's inspection is its admission, so a queued job has no plan, retains no
//! log and has not changed its target. The first inspection in a group admits all its members.

use crate::base::id::JobUid;
use crate::cdc::FollowMode;
use crate::protocol::lease::Epoch;
use crate::protocol::task::TaskKind;
use crate::spec::job::JobPurpose;
use crate::state::{Job, Phase};

impl Job {
    /// Returns whether the job must be admitted before it can run anything.
    pub(crate) fn awaits_admission(&self) -> bool {
        self.phase == Phase::Checking && self.needs_reservation() && !self.is_admitted()
    }

    /// Returns the running CDC job that this job verifies.
    pub(crate) fn verified_cdc_job(&self) -> Option<&JobUid> {
        match &self.spec.purpose {
            JobPurpose::Verify(options) => options.following.as_ref(),
            _ => None,
        }
    }

    fn needs_reservation(&self) -> bool {
        self.spec.follow == FollowMode::Live
            && self.spec.purpose.is_migration()
            && self.parent().is_none()
    }

    fn is_admitted(&self) -> bool {
        self.membership.is_some_and(|it| it.is_admitted)
            || self
                .live_tasks()
                .any(|task| matches!(task.kind, TaskKind::Inspect { .. }) && task.epoch > Epoch(0))
    }
}
