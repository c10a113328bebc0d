//! The commands that [`Command`] cannot hold, because its variants are released, and the job data
//! that they give to workers.

use serde::{Deserialize, Serialize};

use super::{Applied, Command, Intent, Job, Phase, Rejected, State};
use crate::base::id::{JobId, JobUid};
use crate::protocol::context_extension::JobContextExtension;
use crate::protocol::table_sync::SyncRequest;
use crate::spec::job::{Endpoint, JobSpec, JobSpecExtension, RewriteOverrides};
use crate::throttle::ThrottleSettings;

/// Any command of the replicated state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ExtendedCommand {
    Released(Box<Command>),
    SubmitJob {
        uid: JobUid,
        spec: Box<JobSpec>,
        extension: Box<JobSpecExtension>,
    },
    Resync {
        job: JobId,
        overrides: RewriteOverrides,
    },
    SyncTables {
        job: JobId,
        request: SyncRequest,
    },
    RevokeUser {
        name: String,
    },
    /// Start a group, or change the members and patterns of an unfinished one. Existing members keep
    /// their options.
    SubmitGroup {
        members: Vec<(JobUid, JobSpec, JobSpecExtension)>,
    },
    /// Pause, resume or cancel all unfinished members of a group.
    SetGroupIntent {
        name: String,
        intent: Intent,
    },
    /// Give all unfinished members these settings. The first one must still have those of `before`.
    SetGroupThrottle {
        name: String,
        throttle: Box<ThrottleSettings>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        before: Option<Box<ThrottleSettings>>,
    },
    ResyncGroup {
        name: String,
        overrides: RewriteOverrides,
    },
    ReloadGroup {
        name: String,
        tables: Vec<String>,
    },
}

impl From<Command> for ExtendedCommand {
    fn from(command: Command) -> ExtendedCommand {
        ExtendedCommand::Released(Box::new(command))
    }
}

impl State {
    pub(super) fn apply_extended(&mut self, command: ExtendedCommand) -> Result<Applied, Rejected> {
        match command {
            ExtendedCommand::Released(command) => self.apply(*command),
            ExtendedCommand::SubmitJob {
                uid,
                spec,
                extension,
            } => self.submit_single_job(uid, *spec, *extension),
            ExtendedCommand::SubmitGroup { members } => self.submit_group(members),
            ExtendedCommand::SetGroupIntent { name, intent } => {
                self.set_group_intent(&name, intent)
            }
            ExtendedCommand::SetGroupThrottle {
                name,
                throttle,
                before,
            } => self.set_group_throttle(&name, &throttle, before.as_deref()),
            ExtendedCommand::ResyncGroup { name, overrides } => self.resync_group(&name, overrides),
            ExtendedCommand::ReloadGroup { name, tables } => self.reload_group(&name, &tables),
            ExtendedCommand::Resync { job, overrides } => self.request_resync_with(job, overrides),
            ExtendedCommand::SyncTables { job, request } => self.request_sync(job, request),
            ExtendedCommand::RevokeUser { name } => {
                self.revoke_user(name);
                Ok(Applied::Done)
            }
        }
    }

    fn starting_members(&self, job: &Job) -> Vec<(Endpoint, Endpoint)> {
        let group = job
            .group()
            .filter(|it| it.is_primary() && job.is_group_member() && job.plan.is_none());
        let members = group
            .into_iter()
            .flat_map(|it| self.group_members(&it.name));
        let starting = members.filter(|(_, it)| it.plan.is_none() || it.phase == Phase::Creating);
        Vec::from_iter(starting.map(|(_, it)| (it.spec.source.clone(), it.spec.target.clone())))
    }

    fn first_shard(&self, job: &Job) -> Option<Box<Endpoint>> {
        let group = job.group().filter(|_| job.spec.fills_shard())?;
        let (_, primary) = *self.group_members(&group.name).first()?;
        Some(Box::new(primary.spec.target.clone()))
    }

    fn merged_sources(&self, job: &Job) -> Vec<Endpoint> {
        match job
            .group()
            .filter(|_| job.is_group_member() && job.spec.is_merged())
        {
            Some(group) => Vec::from_iter(
                self.group_members(&group.name)
                    .iter()
                    .map(|it| it.1.spec.source.clone()),
            ),
            None => job.extension.merged_sources.clone(),
        }
    }

    /// Returns what the workers of `job` need besides its `JobContext`.
    pub fn context_extension(&self, job: &Job) -> JobContextExtension {
        let opposite = self.jobs.values().filter(|other| {
            !matches!(
                other.phase,
                Phase::CutOver | Phase::Completed | Phase::Cancelled
            ) && other.spec.is_opposite_of(&job.spec)
        });
        let opposite = opposite
            .map(|other| &other.uid)
            .chain(&job.extension.opposite_job);
        let origin = job.source_origin(job.rewrite.is_automatic);
        let stream = job.stream.and_then(|id| self.job(id));
        JobContextExtension {
            options: JobSpecExtension {
                overrides: job.rewrite_overrides(),
                merged_sources: self.merged_sources(job),
                ..job.extension.clone()
            },
            starting_members: self.starting_members(job),
            first_shard: self.first_shard(job),
            blocking_job: job.spec.reverse.as_ref().and_then(|reverse| {
                let main = self.job(reverse.of)?;
                main.has_own_write_block(reverse.feeds)
                    .then(|| main.uid.clone())
            }),
            sync: job.sync_context(),
            retained_tables: stream.unwrap_or(job).alterations.retained_tables.clone(),
            suspended_tables: job.skipped_tables().collect(),
            protected_partitions: job.protected_partitions(),
            rewrite_stage: job.rewrite_stage(),
            source_origin: origin
                .filter(|_| job.is_starting_resync() && !job.extension.overrides.trust_source),
            opposite_jobs: opposite.cloned().collect(),
            ddl_baseline: job.snapshot_ddl_baseline(),
            inconsistency_notes: job.inconsistency_notes(),
            omitted: if job.spec.target.is_archive() {
                job.inventory().omitted().cloned().collect()
            } else {
                Vec::new()
            },
            has_switched: job.phase == Phase::CutOver,
            awaits_verification: job.awaits_verification(),
            row_horizons: job.row_horizons(),
            is_adopting: job.spec.adopt && !job.rewrite.has_adopted,
            unrepaired_tables: job.tables.unrepaired().collect(),
        }
    }
}
