//! Retention of ended jobs.
//!
//! Only [`ENDED_JOBS_MAX`] of them are kept in full. A completed migration leaves a summary, one per job name, that
//! never expires: without it, `sterna apply` would run an unchanged file again and could drop a target in use.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::state::{CopyConsistency, Job, Phase, Rejected, State};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, JobUid, Millis, TableNo};
use common::base::limits::ENDED_JOBS_MAX;
use common::cutover::Side;
use common::spec::job::JobSpec;

/// Number of most recently ended jobs that are never evicted, because a client may be waiting for
/// their result.
const RECENT_JOBS_KEPT: usize = 20;

/// The summary of a completed migration whose plan, tasks and partitions were evicted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RetiredJob {
    pub id: JobId,
    pub uid: JobUid,
    pub spec: JobSpec,
    pub submitted_at: Millis,
    pub ended_at: Millis,
    pub rows_copied: u64,
    pub bytes_copied: u64,
    pub verified: bool,
    pub source_proof: CopyConsistency,
    /// The active side at completion; `None` if the job did not use CDC.
    pub authority: Option<Side>,
}

impl RetiredJob {
    fn from_job(id: JobId, job: Job) -> RetiredJob {
        let is_dropped = |no| job.tables.state(TableNo(no)).is_gone();
        RetiredJob {
            id,
            submitted_at: job.submitted_at,
            ended_at: job.phase_since,
            rows_copied: job.totals.iter().map(|table| table.digest.rows).sum(),
            bytes_copied: job.totals.iter().map(|table| table.bytes).sum(),
            verified: (0..)
                .zip(&job.totals)
                .all(|(no, table)| table.verified || is_dropped(no)),
            source_proof: job.copy.consistency,
            authority: job.is_followed().then_some(job.active_side()),
            uid: job.uid,
            spec: job.spec.options(),
        }
    }
}

impl State {
    /// The summary of the last job of this name, if that job was evicted.
    pub fn retired_job(&self, name: &str) -> Option<&RetiredJob> {
        self.retired
            .get(name)
            .filter(|_| self.job_named(name).is_none())
    }

    /// The summaries of a group's members, the primary first, if its last run was evicted.
    pub fn retired_members(&self, name: &str) -> Vec<&RetiredJob> {
        if self.jobs.values().any(|job| job.command_name() == name) {
            return Vec::new();
        }
        self.member_summaries(name)
    }

    pub(crate) fn member_summaries(&self, group: &str) -> Vec<&RetiredJob> {
        let members = self.retired_groups.get(group).into_iter().flatten();
        members
            .filter_map(|id| self.retired.values().find(|job| job.id == *id))
            .collect()
    }

    /// Gives the name of a group that is about to be evicted to its summary, if all members completed.
    fn retire_group(&mut self, member: JobId) {
        let name = self.jobs[&member].command_name().to_owned();
        let members = self.members_with(member);
        self.retired.remove(&name);
        if members
            .iter()
            .all(|id| self.jobs[id].phase() == Phase::Completed)
        {
            self.retired_groups.insert(name, members);
        } else {
            self.retired_groups.remove(&name);
        }
    }

    /// Forgets every run of a finished job, with its reload and reverse replication jobs.
    pub(crate) fn delete_job(&mut self, name: &str, force: bool) -> Result<(), Rejected> {
        let refuse = |code: Code, what: String| Err(Rejected::Refused(Failure::new(code, what)));
        let parent = |job: &Job| job.spec.parent().and_then(|parent| self.job(parent));
        let is_named = |job: &Job| job.spec.name == name;
        let mut deleted = Vec::new();
        for (id, job) in self
            .jobs()
            .filter(|(_, job)| is_named(job) || parent(job).is_some_and(is_named))
        {
            let own = &job.spec.name;
            if let Some(parent) = parent(job).filter(|parent| !is_named(parent)) {
                return refuse(
                    Code::WrongState,
                    format!(
                        "job {own} is part of job {}; delete that job",
                        parent.command_name()
                    ),
                );
            }
            if !job.phase().is_ended() {
                return refuse(
                    Code::WrongState,
                    format!("job {own} is {}; complete or cancel it first", job.phase()),
                );
            }
            if job.phase() == Phase::Failed && !force {
                let what = format!(
                    "job {own} has failed and may still hold a replication slot or metadata tables; cancel it first, or \
                     add --force to leave them behind"
                );
                return refuse(Code::WrongState, what);
            }
            deleted.push(id);
        }
        if self.retired.remove(name).is_none() && deleted.is_empty() {
            return refuse(Code::NoSuchJob, format!("no job named {name:?}"));
        }
        self.jobs.retain(|id, _| !deleted.contains(id));
        Ok(())
    }

    /// Returns about `count` of the candidates, oldest first. The members of a group are evicted
    /// together, and the verification that a member's cutover needs is kept.
    fn choose_evicted(&self, candidates: &[JobId], count: usize) -> BTreeSet<JobId> {
        let is_needed = |job: &Job| {
            let stream = self.active_jobs().find(|(_, other)| {
                other.group().is_some() && job.verified_cdc_job() == Some(&other.uid)
            });
            let last = stream.and_then(|(id, stream)| {
                self.last_full_verification(stream.spec.parent().unwrap_or(id))
            });
            last.is_some_and(|last| last.uid == job.uid)
        };
        let mut evicted = BTreeSet::new();
        for id in candidates {
            if evicted.len() >= count {
                break;
            }
            let members = self.members_with(*id);
            if members.iter().all(|member| candidates.contains(member))
                && !is_needed(&self.jobs[id])
            {
                evicted.extend(members);
            }
        }
        evicted
    }

    /// Evicts the oldest completed and cancelled jobs, the last run of each migration last. Failed jobs stay,
    /// because they can be resumed.
    pub(super) fn evict_ended_jobs(&mut self) {
        let is_last_run = |id: JobId, job: &Job| {
            let newest = self.job_named(&job.spec.name).map(|(id, _)| id);
            job.spec.moves_rows() && newest == Some(id)
        };
        let mut ended: Vec<(JobId, &Job)> = self.jobs().collect();
        ended.retain(|(_, job)| job.is_finished());
        let excess = ended.len().saturating_sub(ENDED_JOBS_MAX);
        ended.sort_by_key(|(_, job)| job.ended_at());
        ended.truncate(ended.len().saturating_sub(RECENT_JOBS_KEPT));
        let mut candidates: Vec<_> = ended
            .iter()
            .map(|(id, job)| (is_last_run(*id, job), *id))
            .collect();
        candidates.sort_unstable();
        let candidates = Vec::from_iter(candidates.into_iter().map(|(_, id)| id));
        let mut group_runs = BTreeSet::new();
        for id in self.choose_evicted(&candidates, excess) {
            if self.jobs[&id]
                .group_run()
                .is_some_and(|run| group_runs.insert(run))
            {
                self.retire_group(id);
            }
            let job = self.jobs.remove(&id).expect("the job was just listed");
            let spec = &job.spec;
            if !job.spec.is_users_copy() {
                continue;
            }
            // Runs of one name are evicted in order, so the last run decides.
            self.retired_groups.remove(&spec.name);
            if job.phase() == Phase::Completed {
                self.retired
                    .insert(spec.name.clone(), RetiredJob::from_job(id, job));
            } else {
                self.retired.remove(&spec.name);
            }
        }
    }
}
