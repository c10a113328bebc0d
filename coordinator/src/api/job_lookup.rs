//! Resolves the name of a job or group to its jobs.

use common::base::id::JobId;
use control::state::{Job, State};

/// Returns the members that have not completed or been cancelled, or else all members.
pub(super) fn unfinished_members<'a>(state: &'a State, group: &str) -> Vec<(JobId, &'a Job)> {
    let mut members = state.group_members(group);
    let is_unfinished = |(_, job): &(JobId, &Job)| !job.is_finished();
    if members.iter().any(is_unfinished) {
        members.retain(is_unfinished);
    }
    members
}

/// Returns the group of a member, or of a member's reverse replication or table reload.
pub(crate) fn owning_group(job: &Job) -> Option<&str> {
    let group = job.group().filter(|_| job.spec.moves_rows())?;
    Some(&group.name)
}

/// Returns the members of the group `name`, or else the job of that name.
pub(crate) fn jobs_named(state: &State, name: &str) -> Vec<JobId> {
    let mut jobs = state.group_members(name);
    if jobs.is_empty() {
        jobs.extend(state.job_named(name));
    }
    let retired = state.retired_members(name).into_iter().map(|job| job.id);
    jobs.into_iter().map(|(id, _)| id).chain(retired).collect()
}
