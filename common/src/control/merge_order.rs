//! Orders the DDL of a merge's members, which load the same tables.
//!
//! A member defines objects only when all members have reached the same stage, and after the earlier
//! ones. So each object is created once, keys are built and validated on consistent rows, and no
//! trigger fires on a copied row. A cutover has its own barriers.

use crate::protocol::task::TaskKind;
use crate::spec::group::GroupKind;
use crate::state::{Job, Phase, State};

/// Returns the member that must make progress before `job` may start a task.
pub(super) fn awaited_member<'a>(state: &'a State, job: &Job) -> Option<&'a Job> {
    let group = job
        .group()
        .filter(|it| matches!(it.kind, GroupKind::Merge(_)))?;
    let own = stage(job);
    let defines = matches!(
        own,
        (Phase::Creating | Phase::Indexing, _) | (Phase::Following, true)
    );
    if !defines || !job.is_group_member() || job.ending.is_some() || job.is_cutting_over() {
        return None;
    }
    // A sync makes the rows consistent, for which the others wait.
    if job.is_resyncing() {
        return None;
    }
    let mut members = state
        .group_members(&group.name)
        .into_iter()
        .map(|(_, it)| it);
    members
        .find(|other| (stage(other), other.group().map(|it| it.index)) < (own, Some(group.index)))
}

/// Returns the job's phase, and whether it has applied its last change and only DDL remains.
fn stage(job: &Job) -> (Phase, bool) {
    let phase = job
        .failed_in
        .filter(|_| job.phase == Phase::Failed)
        .unwrap_or(job.phase);
    if phase == Phase::Indexing && job.is_resyncing() {
        return (Phase::Copying, false);
    }
    let mut open = job.waiting_tasks().chain(job.leased_tasks());
    let is_finishing = phase == Phase::Following
        && job.should_finish()
        && open.any(|(_, task)| {
            matches!(
                task.kind.first_member(),
                TaskKind::Index { .. } | TaskKind::ForeignKeys { .. } | TaskKind::Objects
            )
        });
    (phase, is_finishing)
}
