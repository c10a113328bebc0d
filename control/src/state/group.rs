//! Job groups: their membership, and the commands that apply to all members or to none.
//!
//! The members of one run of a group are the jobs with the same [`Membership::run`]. They are
//! numbered without gaps, have the same active side, and leave the state together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::job::Membership;
use super::{Applied, Ending, Intent, Job, Phase, Rejected, Stage, State};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, JobUid};
use common::plan::child_job_names::child_job_uid;
use common::spec::group::{GroupKind, GroupMember};
use common::spec::job::{JobSpec, RewriteOverrides};
use common::throttle::ThrottleSettings;

type SubmittedMember = (JobUid, JobSpec);

impl Job {
    /// Returns the group of this job, or of the job that it serves.
    pub fn group(&self) -> Option<&GroupMember> {
        self.spec.group.as_ref()
    }

    /// Returns whether the job is a member of a group. A member's reloads, verifications and reverse
    /// replication are not.
    pub fn is_group_member(&self) -> bool {
        self.membership.is_some()
    }

    /// Returns the name by which users switch and complete the job.
    pub(crate) fn command_name(&self) -> &str {
        match self.group() {
            Some(group) if self.is_group_member() => &group.name,
            _ => &self.spec.name,
        }
    }

    pub(crate) fn group_run(&self) -> Option<JobId> {
        self.membership.map(|membership| membership.run)
    }

    fn is_finishing(&self) -> bool {
        self.is_finished() || self.ending().is_some_and(|ending| ending != Ending::Failed)
    }

    /// Returns whether the pattern matches a table that the job has planned or has seen created.
    pub(super) fn knows_table(&self, pattern: &str) -> bool {
        self.has_noticed_table(pattern)
            || !self
                .planned_tables_matching(&[pattern.to_owned()])
                .is_empty()
    }

    /// Returns whether the pattern matches a table that was created after the job was planned.
    fn has_noticed_table(&self, pattern: &str) -> bool {
        let spec = JobSpec {
            include: vec![pattern.to_owned()],
            ..self.spec.clone()
        };
        self.tables.new.iter().any(|table| spec.chooses(table))
    }

    fn set_group(&mut self, group: &GroupMember) {
        if self.group() != Some(group) {
            self.spec.group = Some(group.clone());
            self.revision += 1;
            if let Some(plan) = &mut self.plan {
                Arc::make_mut(plan).strategy.group = Some(group.clone());
            }
        }
    }
}

impl State {
    /// Returns the members of the group's latest run, the primary first. The result is empty if there
    /// is no such group, or if a later job has taken its name.
    pub fn group_members(&self, name: &str) -> Vec<(JobId, &Job)> {
        let mut jobs = self.jobs.iter().rev();
        match jobs.find(|(_, job)| job.command_name() == name) {
            Some((id, job)) if job.is_group_member() => {
                let members = self.members_with(*id).into_iter();
                members.map(|id| (id, &self.jobs[&id])).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns all members of the job's group, the primary first, or only the job if it is no member.
    pub(crate) fn members_with(&self, id: JobId) -> Vec<JobId> {
        let Some(run) = self.job(id).and_then(Job::group_run) else {
            return vec![id];
        };
        let mut members =
            Vec::from_iter(self.jobs().filter(|(_, job)| job.group_run() == Some(run)));
        members.sort_by_key(|(_, job)| job.group().map(|group| group.index));
        members.into_iter().map(|(id, _)| id).collect()
    }

    /// Applies a change of several jobs, and reverts it if any part is rejected. This copies the state,
    /// so it is only for users' requests.
    fn atomically(
        &mut self,
        change: impl FnOnce(&mut State) -> Result<Applied, Rejected>,
    ) -> Result<Applied, Rejected> {
        let before = self.clone();
        change(self).inspect_err(|_| *self = before)
    }

    /// Applies a request to all of these jobs or to none. A rejection names the member that caused it.
    pub(crate) fn for_all_members(
        &mut self,
        members: &[JobId],
        mut request: impl FnMut(&mut State, JobId) -> Result<Applied, Rejected>,
    ) -> Result<Applied, Rejected> {
        if let [only] = members {
            return request(self, *only);
        }
        self.atomically(|state| {
            for id in members {
                let name = state.job_mut(*id)?.spec.name.clone();
                request(state, *id).map_err(|rejected| match rejected {
                    Rejected::WrongState(what) => {
                        Rejected::WrongState(format!("job {name}: {what}"))
                    }
                    Rejected::Refused(mut failure) => {
                        failure.what = format!("job {name}: {}", failure.what);
                        Rejected::Refused(failure)
                    }
                    other => other,
                })?;
            }
            Ok(Applied::Done)
        })
    }

    /// Returns the members of the job's group that `is_done` does not skip. If it skips all, returns the
    /// job, which then answers for the group.
    fn remaining_members(&self, id: JobId, is_done: impl Fn(&Job) -> bool) -> Vec<JobId> {
        let mut members = self.members_with(id);
        members.retain(|id| !self.job(*id).is_some_and(&is_done));
        if members.is_empty() {
            vec![id]
        } else {
            members
        }
    }

    fn primary_of(&self, name: &str) -> Result<JobId, Rejected> {
        let primary = self.group_members(name).first().map(|(id, _)| *id);
        primary.ok_or_else(|| refused(Code::NoSuchJob, format!("no group named {name:?}")))
    }

    pub(super) fn set_group_intent(
        &mut self,
        name: &str,
        intent: Intent,
    ) -> Result<Applied, Rejected> {
        let members = self.remaining_members(self.primary_of(name)?, |job| {
            job.is_finishing() || (intent == Intent::Pause && job.phase() == Phase::Failed)
        });
        self.for_all_members(&members, |state, id| state.request_intent(id, intent))
    }

    pub(super) fn set_group_throttle(
        &mut self,
        name: &str,
        throttle: &ThrottleSettings,
        before: Option<&ThrottleSettings>,
    ) -> Result<Applied, Rejected> {
        let primary = self.primary_of(name)?;
        let shown = self.remaining_members(primary, Job::is_finished)[0];
        if before.is_some_and(|throttle| *throttle != *self.jobs[&shown].spec.throttle) {
            let what = "the group's options were changed concurrently; try again";
            return Err(Rejected::WrongState(what.to_owned()));
        }
        let members = self.remaining_members(primary, Job::is_finishing);
        self.for_all_members(&members, |state, id| {
            let known = state.jobs[&id].spec.clone();
            let amended = JobSpec {
                throttle: Box::new(throttle.clone()),
                ..known.clone()
            };
            state.amend(id, amended, before.and(Some(&known)))
        })
    }

    /// Resyncs the members whose targets may have rows.
    pub(super) fn resync_group(
        &mut self,
        name: &str,
        overrides: RewriteOverrides,
    ) -> Result<Applied, Rejected> {
        let members = self.remaining_members(self.primary_of(name)?, |job| {
            let is_failed_adoption =
                job.phase() == Phase::Failed && job.plan.is_some() && job.spec.has_rows();
            job.is_finishing() || (job.stage < Stage::Copying && !is_failed_adoption)
        });
        self.for_all_members(&members, |state, id| state.request_resync(id, overrides))
    }

    /// Reloads each table in the members that have it. All members look for a table that none knows.
    /// Those that can add a table also look for a new one, because they notice it at different times.
    pub(super) fn reload_group(
        &mut self,
        name: &str,
        patterns: &[String],
    ) -> Result<Applied, Rejected> {
        let members = self.remaining_members(self.primary_of(name)?, |job| {
            job.is_finishing() || job.plan.is_none()
        });
        let mut tables = BTreeMap::<JobId, Vec<String>>::new();
        for pattern in patterns {
            let stream = |id: &JobId| {
                self.stream_of(*id)
                    .map_or(&self.jobs[id], |(_, stream)| stream)
            };
            let is_new = members
                .iter()
                .any(|id| stream(id).has_noticed_table(pattern));
            let mut owners = members.clone();
            owners.retain(|id| {
                let stream = stream(id);
                let can_add = stream.phase() == Phase::Following && !stream.spec.has_fixed_tables();
                self.jobs[id].knows_table(pattern)
                    || stream.knows_table(pattern)
                    || (is_new && can_add)
            });
            if owners.is_empty() {
                owners.clone_from(&members);
            }
            // A member that is still copying cannot reload, and must not keep a failed one stopped.
            if owners
                .iter()
                .any(|id| self.jobs[id].phase() == Phase::Failed)
            {
                owners.retain(|id| self.jobs[id].phase() >= Phase::Following);
            }
            for id in owners {
                tables.entry(id).or_default().push(pattern.clone());
            }
        }
        let owners = Vec::from_iter(tables.keys().copied());
        self.for_all_members(&owners, |state, id| {
            state.request_reload(id, tables[&id].clone())
        })
    }

    /// Completes a job together with the other members of its group.
    pub(super) fn complete_members(&mut self, id: JobId, lift: bool) -> Result<Applied, Rejected> {
        let members = self.remaining_members(id, Job::is_finishing);
        self.for_all_members(&members, |state, id| state.request_completion(id, lift))
    }

    /// Submits a job that is no member of a group.
    pub(super) fn submit_single_job(
        &mut self,
        uid: JobUid,
        spec: JobSpec,
    ) -> Result<Applied, Rejected> {
        if spec.group.is_some() && spec.moves_rows() {
            return Err(Rejected::WrongState(
                "the members of a group must be submitted together".to_owned(),
            ));
        }
        let is_taken = self.jobs().any(|(id, job)| {
            job.is_group_member()
                && (job.command_name() == spec.name || job.spec.name == spec.name)
                && !self.is_group_finished(id)
        });
        if is_taken {
            return Err(Rejected::JobExists(spec.name));
        }
        self.submit_job(uid, spec)
    }

    fn is_group_finished(&self, member: JobId) -> bool {
        self.members_with(member)
            .iter()
            .all(|id| self.jobs[id].is_finished())
    }

    /// Starts a group, or gives an unfinished one these members. Returns the primary.
    pub(super) fn submit_group(
        &mut self,
        members: Vec<SubmittedMember>,
    ) -> Result<Applied, Rejected> {
        let group = described_group(&members)?;
        if self
            .job_named(&group.name)
            .is_some_and(|(_, job)| !job.is_finished())
        {
            return Err(Rejected::JobExists(group.name));
        }
        let mut known = Vec::from_iter(self.group_members(&group.name).iter().map(|(id, _)| *id));
        if let Some(&primary) = known.first()
            && self.is_group_finished(primary)
        {
            if members
                .iter()
                .any(|(uid, _)| *uid == self.jobs[&primary].uid)
            {
                // A retry of a request whose response was lost.
                return Ok(Applied::Job(primary));
            }
            known.clear();
        }
        let has_cancelled = known
            .iter()
            .any(|id| self.jobs[id].phase() == Phase::Cancelled);
        for id in &known {
            check_regrouping(&self.jobs[id], &group, &members, has_cancelled)?;
        }
        self.atomically(|state| state.replace_members(&known, group, members))
    }

    /// Keeps the listed members that are not cancelled, submits the others, and cancels the unlisted.
    /// The databases of a server keep their order, so that the primary stays the same.
    fn replace_members(
        &mut self,
        known: &[JobId],
        mut group: GroupMember,
        members: Vec<SubmittedMember>,
    ) -> Result<Applied, Rejected> {
        let run = known.first().and_then(|id| self.jobs[id].group_run());
        let run = run.unwrap_or(JobId(self.next_job + 1));
        let mut unlisted = BTreeMap::from_iter(
            known
                .iter()
                .map(|id| (self.jobs[id].spec.name.clone(), *id)),
        );
        let mut listed = Vec::new();
        for ((mut uid, spec), label) in members.into_iter().zip(group.members.clone()) {
            if let Some(&id) = unlisted.get(&spec.name)
                && self.jobs[&id].phase() != Phase::Cancelled
            {
                unlisted.remove(&spec.name);
                listed.push((id, label));
                continue;
            }
            let id = JobId(self.next_job + 1);
            if self.jobs.values().any(|job| job.uid == uid) {
                uid = child_job_uid(&uid, id.0);
            }
            self.submit_job(uid, spec)?;
            self.job_mut(id)?.membership = Some(Membership {
                run,
                is_admitted: false,
            });
            listed.push((id, label));
        }
        for id in unlisted.values() {
            let job = self.existing_job(*id);
            (job.membership, job.spec.group) = (None, None);
        }
        if matches!(group.kind, GroupKind::Server(_)) {
            listed.sort();
        }
        group.members = listed.iter().map(|(_, label)| label.clone()).collect();
        for (id, job) in self.jobs.iter_mut() {
            let owner = job.spec.parent().unwrap_or(*id);
            if let Some(index) = listed.iter().position(|(member, _)| *member == owner) {
                group.index = index;
                job.set_group(&group);
            }
        }
        for id in unlisted.into_values() {
            if self.job(id).is_some_and(|job| !job.is_finished()) {
                self.request_intent(id, Intent::Cancel)?;
            }
        }
        Ok(Applied::Job(listed[0].0))
    }

    /// Extends the admission of a job to the members of its group that await theirs.
    pub(crate) fn admit_members(&mut self, id: JobId) {
        if !self.jobs[&id].awaits_admission() {
            return;
        }
        for member in self.members_with(id) {
            let job = self.existing_job(member);
            if job.awaits_admission()
                && let Some(membership) = &mut job.membership
            {
                membership.is_admitted = true;
            }
        }
    }

    /// Forgets every run of a job or group.
    pub(super) fn delete_job_or_group(
        &mut self,
        name: &str,
        force: bool,
    ) -> Result<Applied, Rejected> {
        let mut names = BTreeSet::new();
        let retired = self.retired_groups.keys().flat_map(|group| {
            let members = self.member_summaries(group).into_iter();
            members.map(move |job| (group.as_str(), &job.spec))
        });
        let retained = self
            .jobs
            .values()
            .map(|job| (job.command_name(), &job.spec));
        for (group, spec) in retained.chain(retired) {
            if group == name {
                names.insert(spec.name.clone());
            } else if spec.name == name {
                let what = format!("job {name} is a member of group {group}; delete the group");
                return Err(refused(Code::WrongState, what));
            }
        }
        if names.is_empty() {
            names.insert(name.to_owned());
        }
        self.atomically(|state| {
            names
                .iter()
                .try_for_each(|name| state.delete_job(name, force))?;
            state.retired_groups.remove(name);
            Ok(Applied::Done)
        })
    }
}

/// Returns the primary's description of the group, if all members agree with it.
fn described_group(members: &[SubmittedMember]) -> Result<GroupMember, Rejected> {
    let primary = members.first().and_then(|(_, spec)| spec.group.clone());
    let is_shared = |group: &GroupMember| {
        group.members.len() == members.len()
            && members.iter().enumerate().all(|(index, (_, spec))| {
                spec.moves_rows()
                    && spec.name != group.name
                    && spec.group
                        == Some(GroupMember {
                            index,
                            ..group.clone()
                        })
            })
    };
    let what = "the submitted jobs are not the members of one group";
    primary
        .filter(is_shared)
        .ok_or_else(|| Rejected::WrongState(what.to_owned()))
}

/// Rejects a new description of an unfinished group that its member `job` does not allow.
fn check_regrouping(
    job: &Job,
    group: &GroupMember,
    members: &[SubmittedMember],
    has_cancelled: bool,
) -> Result<(), Rejected> {
    let Some(known) = job.group() else {
        return Ok(());
    };
    let name = &job.spec.name;
    let is_same_layout = match (&known.kind, &group.kind) {
        (GroupKind::Server(_), GroupKind::Server(_)) => true,
        (GroupKind::Split(old), GroupKind::Split(new))
        | (GroupKind::Merge(old), GroupKind::Merge(new)) => {
            known.members == group.members
                && (job.plan.is_none()
                    || (old.method, &old.key, &old.shards) == (new.method, &new.key, &new.shards))
        }
        _ => false,
    };
    let is_unchanged = !has_cancelled
        && BTreeSet::from_iter(&known.members) == BTreeSet::from_iter(&group.members);
    let is_excluded =
        matches!(&group.kind, GroupKind::Server(server) if !server.selects(known.label()));
    let what = if !is_same_layout {
        format!(
            "the shards or sources of group {} cannot change; cancel it first",
            group.name
        )
    } else if job.is_cutting_over() && (!is_unchanged || known.kind != group.kind) {
        format!("group {} cannot change during a cutover", group.name)
    } else if job.stage == Stage::CutOver && !job.is_finished() && !is_unchanged {
        format!(
            "group {} was cut over, so its members cannot change; exclude a new database, and move it with a separate job",
            group.name
        )
    } else if !job.is_finished()
        && !is_excluded
        && members.iter().all(|(_, spec)| spec.name != *name)
    {
        format!("job {name} is missing from its group; to drop it, exclude its database")
    } else {
        return Ok(());
    };
    Err(refused(Code::OptionFixed, what))
}

fn refused(code: Code, what: String) -> Rejected {
    Rejected::Refused(Failure::new(code, what))
}
