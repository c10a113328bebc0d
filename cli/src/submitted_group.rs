//! Compares a group on a cluster with its description, for `sterna apply` and `sterna clone`.
//!
//! A member that holds a usable copy is never cancelled because a description omits it.

use common::base::error_code::{Code, Failure};
use common::cutover::Side;
use common::engine::server_url::ServerUrl;
use common::spec::group::expansion::GroupSpec;
use common::spec::group::{GroupKind, GroupMember};
use common::spec::job::JobSpec;
use control::state::{Intent, Phase};
use control::status::JobStatus;

use crate::cancellation;
use crate::cluster_client::{ClusterClient, new_uid};
use crate::output::error::Result;

/// The latest run of a group.
pub struct SubmittedGroup {
    /// The primary comes first.
    pub members: Vec<JobStatus>,
    primary: Option<GroupMember>,
}

/// Returns whether the job can never run again.
pub fn is_finished(job: &JobStatus) -> bool {
    matches!(job.phase, Phase::Completed | Phase::Cancelled)
}

impl SubmittedGroup {
    pub async fn find(client: &ClusterClient, name: &str) -> Result<Option<SubmittedGroup>> {
        let names = match Box::pin(client.member_names(name)).await {
            Err(failure) if failure.code == Code::NoSuchJob => Vec::new(),
            names => names?,
        };
        let Some(first) = names.first() else {
            return Ok(None);
        };
        let primary = Box::pin(client.spec(first)).await?.group;
        let mut members = Vec::new();
        for name in &names {
            members.push(Box::pin(client.job_status(name)).await?);
        }
        Ok(Some(SubmittedGroup { members, primary }))
    }

    pub fn is_completed(&self) -> bool {
        self.members.iter().all(|job| job.phase == Phase::Completed)
    }

    pub fn unfinished(&self) -> impl Iterator<Item = &JobStatus> {
        self.members.iter().filter(|job| !is_finished(job))
    }

    /// Returns whether the group is switching, has switched or is completing, so that it takes no new member.
    pub fn is_closed(&self) -> bool {
        self.members.iter().any(|job| {
            job.phase == Phase::CutOver
                || job.authority == Some(Side::Target)
                || job.follow.iter().any(|follow| follow.completing)
                || job
                    .cutover
                    .iter()
                    .any(|cutover| !cutover.step.is_over() || cutover.reverse.is_some())
        })
    }

    /// Returns the members that the description gives this group. The databases of existing members
    /// keep their places, and the other `listed` ones follow.
    pub fn expand(
        &self,
        template: &JobSpec,
        group: &GroupSpec,
        listed: &[String],
    ) -> Result<Vec<JobSpec>> {
        let listed = if self.is_closed() { &[] } else { listed };
        let mut databases = Vec::new();
        if let GroupKind::Server(selection) = &group.kind {
            let urls = self
                .members
                .iter()
                .filter_map(|job| ServerUrl::parse(&job.source));
            for name in urls.map(|url| url.database()).chain(listed.iter().cloned()) {
                if selection.selects(&name) && !databases.contains(&name) {
                    databases.push(name);
                }
            }
        }
        group.expand(template, &databases)
    }

    /// Returns the unfinished members with their new options. Planned members come first, because only
    /// they refuse a change, which then reaches no other member.
    pub fn pair_with<'a>(
        &'a self,
        wanted: &'a [JobSpec],
    ) -> Result<Vec<(&'a JobStatus, &'a JobSpec)>> {
        let mut pairs = Vec::new();
        for job in self.unfinished().filter(|job| job.intent != Intent::Cancel) {
            match wanted.iter().find(|spec| spec.name == job.job) {
                Some(spec) => pairs.push((job, spec)),
                None if job.phase == Phase::Failed && self.can_remove_members(wanted) => {}
                None => return Err(self.omitted_member(&job.job, wanted)),
            }
        }
        pairs.sort_by_key(|(job, _)| job.tables.is_empty());
        Ok(pairs)
    }

    /// Returns whether the group moves a server, and `wanted` keeps one of its members.
    fn can_remove_members(&self, wanted: &[JobSpec]) -> bool {
        self.primary
            .iter()
            .any(|primary| matches!(primary.kind, GroupKind::Server(_)))
            && self.members.iter().any(|job| is_wanted(job, wanted))
    }

    fn omitted_member(&self, job: &str, wanted: &[JobSpec]) -> Failure {
        let what = format!("the group has the unfinished member {job}, which these options omit");
        let mut failure = Failure::new(Code::OptionFixed, what);
        if self.can_remove_members(wanted) {
            failure = failure.fix(format!(
                "to remove the member, first cancel job {job} while the group runs"
            ));
        }
        failure.fix(
            "to start a separate group, choose another name on a cluster, or another --state-dir",
        )
    }

    /// Adds, replaces and removes members, and stores changed patterns. [`Self::pair_with`] must have
    /// accepted `wanted`. `report` receives progress messages. Returns whether the group changed.
    pub async fn update_members(
        &self,
        client: &ClusterClient,
        wanted: &[JobSpec],
        report: impl Fn(&str),
    ) -> Result<bool> {
        let primary = wanted.first().and_then(|spec| spec.group.as_ref());
        let is_cancelled =
            |job: &JobStatus| job.intent == Intent::Cancel || job.phase == Phase::Cancelled;
        if primary == self.primary.as_ref() && !self.members.iter().any(is_cancelled) {
            return Ok(false);
        }
        for job in self
            .unfinished()
            .filter(|job| is_cancelled(job) || !is_wanted(job, wanted))
        {
            Box::pin(cancellation::cancel(client, &job.job, &report)).await?;
        }
        Box::pin(client.submit_group(wanted, &new_uid())).await?;
        Ok(true)
    }
}

fn is_wanted(job: &JobStatus, wanted: &[JobSpec]) -> bool {
    wanted.iter().any(|spec| spec.name == job.job)
}
