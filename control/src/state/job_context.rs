//! Collects the job data that workers fetch.

use super::{Job, Phase, State};
use common::base::id::TableNo;
use common::plan::Plan;
use common::protocol::job_context::JobContext;
use common::spec::job::{Endpoint, JobPurpose, JobSpec};

impl State {
    fn starting_members(&self, job: &Job) -> Vec<(Endpoint, Endpoint)> {
        let group = job
            .group()
            .filter(|group| group.is_primary() && job.is_group_member() && job.plan.is_none());
        let members = group
            .into_iter()
            .flat_map(|group| self.group_members(&group.name));
        let starting = members
            .filter(|(_, member)| member.plan.is_none() || member.phase() == Phase::Creating);
        Vec::from_iter(
            starting.map(|(_, member)| (member.spec.source.clone(), member.spec.target.clone())),
        )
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
                    .map(|member| member.1.spec.source.clone()),
            ),
            None => job.spec.merged_sources.clone(),
        }
    }

    /// Returns [`JobSpec::has_earlier_defaults`] for `job`. A reload or a verification follows the job that
    /// it serves.
    pub(crate) fn has_earlier_defaults(&self, job: &Job) -> bool {
        let served = match &job.spec.purpose {
            JobPurpose::Reload(reload) => self.job(reload.of),
            JobPurpose::Verify(options) => {
                let mut jobs = self.jobs.values();
                jobs.find(|other| options.following.as_ref() == Some(&other.uid))
            }
            _ => Some(job),
        };
        let plan = served.and_then(|served| served.plan.as_ref());
        plan.is_some_and(|plan| !plan.strategy.gates_every_harm)
    }

    /// Returns what the workers of `job` need, with only the header of its plan.
    pub fn job_context(&self, job: &Job) -> JobContext {
        let opposite = self.jobs.values().filter(|other| {
            !matches!(
                other.phase(),
                Phase::CutOver | Phase::Completed | Phase::Cancelled
            ) && other.spec.is_opposite_of(&job.spec)
        });
        let opposite = opposite
            .map(|other| &other.uid)
            .chain(&job.spec.opposite_job);
        let origin = job.source_origin(job.syncs.rewrite.is_automatic);
        let stream = job.reverse_job().and_then(|id| self.job(id));
        let tables = (0..job.totals.len() as u32).map(|no| job.units.planned_of(TableNo(no)));
        JobContext {
            uid: job.uid.clone(),
            revision: job.revision,
            spec: JobSpec {
                overrides: job.rewrite_overrides(),
                merged_sources: self.merged_sources(job),
                has_earlier_defaults: self.has_earlier_defaults(job),
                ..job.spec.redacted()
            },
            plan: job.plan.as_deref().map(Plan::header),
            partitions: tables.map(|(first, end)| end - first).collect(),
            servers: job.expected_servers(),
            committed_partitions: (job.units.committed() as usize == job.units.partitions().len())
                .then(|| job.ledger_rows()),
            abandoned_children: job.restore.abandoned_children.clone(),
            starting_members: self.starting_members(job),
            first_shard: self.first_shard(job),
            blocking_job: job.spec.reverse().and_then(|reverse| {
                let main = self.job(reverse.of)?;
                main.has_own_write_block(reverse.feeds)
                    .then(|| main.uid.clone())
            }),
            sync: job.sync_context(),
            retained_tables: stream
                .unwrap_or(job)
                .cdc
                .alterations
                .retained_tables
                .clone(),
            suspended_tables: job.tables.skipped().collect(),
            protected_partitions: job.protected_partitions(),
            rewrite_stage: job.rewrite_stage(),
            source_origin: origin
                .filter(|_| job.is_starting_resync() && !job.spec.overrides.trust_source),
            opposite_jobs: opposite.cloned().collect(),
            ddl_baseline: job.snapshot_ddl_baseline(),
            inconsistency_notes: job.inconsistency_notes(),
            omitted: if job.spec.target.is_archive() {
                job.inventory().omitted().cloned().collect()
            } else {
                Vec::new()
            },
            has_excluded_tables: job
                .plan
                .iter()
                .any(|plan| plan.strategy.inventory.has_excluded_tables()),
            has_switched: job.phase() == Phase::CutOver,
            awaits_verification: job.awaits_verification(),
            row_horizons: job.row_horizons(),
            is_adopting: job.spec.adopt && !job.syncs.rewrite.has_adopted,
            unrepaired_tables: job.tables.unrepaired().collect(),
        }
    }
}
