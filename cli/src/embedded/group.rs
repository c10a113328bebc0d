//! Starts, resumes and observes a job group in this process. [`RunOptions::spec`] is its template.
//!
//! A group starts over only as a whole, under the conditions under which one job does.

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::cdc::FollowMode;
use common::plan::objects::omission_script::OmissionScript;
use common::spec::group::GroupKind;
use common::spec::group::expansion::GroupSpec;
use common::spec::job::{JobSpec, diff_specs};
use connector_base::shared::connection::secrets::Secrets;
use control::state::{Intent, Phase};
use control::status::JobStatus;
use worker::preflight;

use super::resume::{self, START_OVER, StartAction, retry_while_stopping};
use super::resumed_options::{effective_spec, resynced_spec};
use super::state_dir::{self, StateDir, SubmittedJob};
use super::{RunOptions, finished_migration};
use crate::cancellation;
use crate::cluster_client::{ClusterClient, new_uid};
use crate::config::job_group;
use crate::output::error::Result;
use crate::output::progress::ProgressDisplay;
use crate::output::{confirmation, omission_file, plural};
use crate::submitted_group::SubmittedGroup;

/// The group that a run migrates.
pub struct GroupRun {
    pub spec: GroupSpec,
    /// The selected databases of a server. A group also resumes while its source is unreachable.
    pub databases: Result<Vec<String>>,
}

impl GroupRun {
    fn start_over_advice(&self) -> &'static str {
        match self.spec.kind {
            GroupKind::Merge(_) => "to start over, add --cancel, then empty the target",
            _ => START_OVER,
        }
    }

    fn is_server(&self) -> bool {
        matches!(self.spec.kind, GroupKind::Server(_))
    }
}

/// Returns the slots of each worker. Each further CDC stream of a live group gets a slot of its own.
pub(super) fn worker_slots(options: &RunOptions<'_>, dir: &StateDir) -> u32 {
    let Some(group) = options
        .group
        .filter(|_| options.spec.follow == FollowMode::Live)
    else {
        return options.slots;
    };
    let listed = group.databases.as_deref().unwrap_or_default();
    let wanted = group
        .spec
        .expand(options.spec, listed)
        .map_or(0, |members| members.len());
    let members = wanted.max(dir.submitted().map_or(0, |job| job.members.len()));
    options.slots + (members.saturating_sub(1) as u32).div_ceil(options.workers)
}

/// The start of one run of a group.
pub(super) struct GroupStart<'a> {
    pub client: &'a ClusterClient,
    pub options: &'a RunOptions<'a>,
    pub group: &'a GroupRun,
    pub progress: &'a ProgressDisplay,
}

impl GroupStart<'_> {
    pub async fn start_or_resume(&self, dir: &mut StateDir) -> Result<()> {
        let spec = self.options.spec;
        dir.save(None)?;
        let submitted = dir.submitted().cloned();
        let name = submitted.as_ref().map_or(&spec.name, |job| &job.spec.name);
        let before = SubmittedGroup::find(self.client, name).await?;
        let Some((before, submitted)) = before.zip(submitted.as_ref()) else {
            return Box::pin(self.submit(dir, None)).await;
        };
        let template = if self.options.resync {
            resynced_spec(&submitted.spec, spec)
        } else {
            effective_spec(&submitted.spec, spec)
        };
        // The previous run was killed between completing the group and reporting it.
        let is_recorded = before
            .members
            .iter()
            .all(|job| submitted.members.iter().any(|member| member.uid == job.uid));
        if before.is_completed() && is_recorded && !submitted.reported && template == submitted.spec
        {
            return Ok(());
        }
        if is_recorded
            && finished_migration::is_repeated(self.options, submitted, &before.members).await
        {
            self.progress.print_message(finished_migration::UNCHANGED);
            return Ok(());
        }
        if before.unfinished().next().is_none() {
            return Box::pin(self.submit(dir, None)).await;
        }
        if !self.starts_over(&before, &submitted.spec) {
            match Box::pin(self.update(dir, &before, submitted, template)).await {
                Ok(()) => return Box::pin(self.resume()).await,
                Err(failure) if failure.code != Code::OptionFixed => return Err(failure),
                Err(_) if self.may_overwrite(&before) => {}
                Err(failure) => {
                    return Err(resume::advise_original_options(failure)
                        .fix(self.group.start_over_advice()));
                }
            }
        }
        Box::pin(self.submit(dir, Some(name))).await
    }

    fn may_overwrite(&self, before: &SubmittedGroup) -> bool {
        self.options.spec.is_destructive() && !self.options.resync && !before.is_closed()
    }

    fn starts_over(&self, before: &SubmittedGroup, known: &JobSpec) -> bool {
        let spec = self.options.spec;
        let is_unplanned = |job: &JobStatus| {
            job.tables.is_empty() && (job.phase < Phase::Creating || job.phase == Phase::Failed)
        };
        let needs_new_job = |job: &JobStatus| {
            !job.tables.is_empty()
                && job.intent != Intent::Cancel
                && resume::choose_start_action(Some(job), Some(known), spec) == StartAction::Replace
        };
        before.members.iter().all(is_unplanned)
            || before.unfinished().all(|job| job.intent == Intent::Cancel)
            || (self.may_overwrite(before)
                && (known.target_mode != spec.target_mode
                    || before.unfinished().any(needs_new_job)))
    }

    /// Cancels the `replaced` group, if any, and submits a new one.
    async fn submit(&self, dir: &mut StateDir, replaced: Option<&String>) -> Result<()> {
        let options = self.options;
        if !options.reload.is_empty() {
            let what = "--reload requires a group that can be resumed, but there is none";
            return Err(Failure::new(Code::Usage, what));
        }
        let mut template = options.spec.clone();
        if options.resync {
            template.adopt_target();
        }
        let mut members = self
            .group
            .spec
            .expand(&template, &self.group.databases.clone()?)?;
        let mut previews = Vec::new();
        for member in &mut members {
            previews.push(Box::pin(worker::databases::for_preview(member, &options.secrets)).await);
            if template.adopt {
                member.overrides = options.overrides;
                member.opposite_job = state_dir::find_opposite_job(member).map(JobUid);
            }
        }
        if template.is_destructive() && !options.yes {
            confirmation::confirm_overwrite(&previews, &options.secrets).await?;
        }
        if let Some(name) = replaced {
            self.progress
                .print_message("cancelling the previous run's group and starting a new one");
            cancellation::cancel(self.client, name, |text| self.progress.print_message(text))
                .await?;
        }
        if members.len() > 1 {
            self.progress.print_message(&format!(
                "checking {}",
                plural(members.len() as u64, "member")
            ));
            Box::pin(require_checks(&members, &previews, &options.secrets)).await?;
        }
        let uid = new_uid();
        let mut submitted = SubmittedJob::new(&uid, &template);
        submitted
            .members
            .extend(members.iter().map(|spec| SubmittedJob::new(&uid, spec)));
        dir.save(Some(submitted))?;
        self.client.submit_group(&members, &uid).await?;
        self.record(dir, SubmittedJob::new(&uid, &template), &members)
            .await
    }

    /// Saves the group with the uids of its members, by which other commands find the directory.
    async fn record(
        &self,
        dir: &mut StateDir,
        mut group: SubmittedJob,
        members: &[JobSpec],
    ) -> Result<()> {
        for spec in members {
            let job = Box::pin(self.client.find_job(&spec.name)).await?;
            group
                .members
                .extend(job.map(|job| SubmittedJob::new(&job.uid, spec)));
        }
        dir.save(Some(group))
    }

    /// Applies changed options to the previous run's group, and adds the server's new databases.
    async fn update(
        &self,
        dir: &mut StateDir,
        before: &SubmittedGroup,
        submitted: &SubmittedJob,
        template: JobSpec,
    ) -> Result<()> {
        let listed = self.group.databases.clone().unwrap_or_else(|failure| {
            self.progress.print_message(&format!(
                "warning: could not look for new databases: {}",
                failure.what
            ));
            Vec::new()
        });
        let wanted = before.expand(&template, &self.group.spec, &listed)?;
        for (job, spec) in before.pair_with(&wanted)? {
            if !submitted
                .members
                .iter()
                .any(|known| diff_specs(&known.spec, spec).is_empty())
            {
                retry_while_stopping(async || self.client.amend(&job.job, spec).await).await?;
            }
        }
        let report = |text: &str| self.progress.print_message(text);
        if before.update_members(self.client, &wanted, report).await? {
            let count = plural(wanted.len() as u64, "member");
            self.progress
                .print_message(&format!("the group has {count}"));
        }
        self.record(dir, SubmittedJob::new(&submitted.uid, &template), &wanted)
            .await
    }

    /// Resumes all members, after requesting their resync or reload.
    async fn resume(&self) -> Result<()> {
        let (client, options) = (self.client, self.options);
        self.progress
            .print_message("resuming the group from the previous run");
        let name = &options.spec.name;
        if options.resync {
            retry_while_stopping(async || client.resync(name, options.overrides).await).await?;
        }
        resume::reload(client, name, options.reload).await?;
        resume::resume(client, name).await
    }
}

/// Fails if a worker would refuse a member. The others would be planned by then, after which the
/// options that resolve the refusal cannot change.
async fn require_checks(
    members: &[JobSpec],
    previews: &[JobSpec],
    secrets: &Secrets,
) -> Result<()> {
    let checks = Box::pin(preflight::group::check_members(members, secrets)).await;
    if let Some(failure) = job_group::refusal(&checks) {
        return Err(failure);
    }
    for spec in previews.iter().filter(|spec| !spec.adopt) {
        let checks = Box::pin(preflight::run(spec, secrets, &[])).await;
        if let Some(mut error) = preflight::blocking_error(&checks) {
            error
                .failure
                .what
                .insert_str(0, &format!("{}: ", spec.name));
            return Err(error.failure);
        }
    }
    Ok(())
}

/// Returns the members that `--resync` would resync or adopt.
pub(super) async fn resynced_members(
    client: &ClusterClient,
    template: &JobSpec,
    group: &GroupRun,
) -> Result<Vec<JobSpec>> {
    match SubmittedGroup::find(client, &template.name).await? {
        Some(before) if before.unfinished().next().is_some() => {
            before.expand(template, &group.spec, &[])
        }
        _ => {
            let mut adopting = template.clone();
            adopting.adopt_target();
            group.spec.expand(&adopting, &group.databases.clone()?)
        }
    }
}

/// Returns the complete status of each member.
pub(super) async fn member_statuses(
    client: &ClusterClient,
    summary: &JobStatus,
) -> Result<Vec<JobStatus>> {
    let mut members = Vec::new();
    for member in &summary.members {
        members.push(Box::pin(client.job_status(&member.job)).await?);
    }
    Ok(members)
}

/// Returns the group's status for the progress display. Its phase has ended when the run is over.
pub(super) async fn poll(
    client: &ClusterClient,
    template: &JobSpec,
    group: &GroupRun,
) -> Result<JobStatus> {
    let mut status = client.job_status(&template.name).await?;
    let running = status
        .members
        .iter()
        .map(|job| job.phase)
        .filter(|phase| !phase.is_ended());
    // One-time copies of separate databases are useful even if another has failed.
    let is_independent = group.is_server() && template.follow != FollowMode::Live;
    if let Some(phase) = running.min()
        && status.phase == Phase::Failed
        && is_independent
    {
        status.phase = phase;
    }
    if let Some(queued) = &status.queued {
        status.waits_for = Some(format!("admission ({queued})"));
    }
    if status.phase < Phase::Following || status.phase == Phase::Failed {
        add_tables(client, &mut status).await?;
    }
    Ok(status)
}

/// Gives a group's status the tables of all members, each as `MEMBER/TABLE`.
async fn add_tables(client: &ClusterClient, status: &mut JobStatus) -> Result<()> {
    let prefix = format!("{}.", status.job);
    status.tables.clear();
    for member in &status.members {
        let label = member.job.strip_prefix(&prefix).unwrap_or(&member.job);
        for mut table in Box::pin(client.job_status(&member.job)).await?.tables {
            table.name = format!("{label}/{}", table.name);
            status.tables.push(table);
        }
    }
    Ok(())
}

/// Returns the definitions that the members have not migrated.
pub(super) async fn omissions(
    client: &ClusterClient,
    name: &str,
    group: &GroupRun,
) -> Result<OmissionScript> {
    let mut all = OmissionScript::default();
    for member in client.member_names(name).await? {
        let script = client.omissions(&member).await?;
        omission_file::append(
            &mut all,
            script,
            group.is_server().then_some(member.as_str()),
        );
    }
    Ok(all)
}
