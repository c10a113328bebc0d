//! Resync: the recovery of a CDC job whose position is lost, without a new copy. It is a sync of all
//! tables from a new position, and so is the adoption of a target that another tool has loaded.

use std::collections::BTreeMap;

use crate::state::cdc::recovery_state::{Resync, ResyncStep};
use crate::state::{Applied, EventKind, Intent, Job, Phase, Rejected, Stage, State};
use common::base::error_code::{Code, Failure};
use common::base::id::JobId;
use common::cdc::lineage::SourceOrigin;
use common::protocol::recovery_task::ResyncTask;
use common::protocol::table_sync::SyncMode;
use common::spec::job::{JobSpec, RewriteOverrides, exact_pattern};
use common::verify::RewritePreview;

/// The number of automatic resyncs that may start without one of them finishing.
const AUTOMATIC_STARTS_MAX: u32 = 3;

impl State {
    /// Handles a user's request. A failed job resumes, and an unfinished resync continues unless it
    /// has lost its own position. After a cutover, the inactive side is resynced from the active one.
    fn start_or_continue_resync(&mut self, id: JobId) -> Result<Applied, Rejected> {
        let id = self.syncing_job(id)?;
        let job = self.job_mut(id)?;
        // A resync cannot skip a table, so the row would end all replication.
        if let Some(unfit) = job.describe_unfit_tables().next()
            && job.phase() == Phase::Following
        {
            return Err(Rejected::WrongState(unfit));
        }
        // This command also overrides the safeguards of a sync of single tables.
        let is_stopped = job.syncs.mode() == Some(SyncMode::KeptPosition)
            && job.phase() == Phase::Failed
            && job.failure().is_some_and(is_safeguard);
        if !is_stopped {
            job.check_resync_allowed()?;
        }
        let continues = is_stopped || job.syncs.mode() == Some(SyncMode::NewPosition);
        let has_failed = job.phase() == Phase::Failed;
        if !continues || job.failure().is_some_and(is_lost_position) {
            self.begin_resync(id, None);
        } else if !has_failed {
            return Ok(Applied::Done);
        }
        if has_failed {
            self.existing_job(id).intent = Intent::Run;
            self.resume(id);
        } else {
            self.restart_stage(id, self.jobs[&id].stage);
        }
        Ok(Applied::Done)
    }

    /// Handles the user's request for a resync. The `overrides` last until another resync begins.
    pub(crate) fn request_resync(
        &mut self,
        id: JobId,
        overrides: RewriteOverrides,
    ) -> Result<Applied, Rejected> {
        let applied = self.start_or_continue_resync(id)?;
        let id = self.stream_of(id).map_or(id, |(stream, _)| stream);
        let job = self.existing_job(id);
        match job.syncs.mode() {
            Some(SyncMode::KeptPosition) => job
                .resync_mut()
                .overrides
                .get_or_insert_default()
                .merge(overrides),
            _ => job.spec.overrides.merge(overrides),
        }
        // Repeat the reloads that the safeguards of an earlier resync have stopped.
        let stopped = job
            .cdc
            .reloads
            .failed
            .iter()
            .filter(|(_, failure)| is_safeguard(failure));
        let patterns = stopped.map(|(table, _)| exact_pattern(table)).collect();
        job.cdc.reloads.queue(patterns);
        job.revision += 1;
        Ok(applied)
    }

    /// Returns the options of the job that a request would resync, and what its dry run must check.
    pub fn resync_preview(&self, id: JobId) -> Result<(JobSpec, RewritePreview), Rejected> {
        let id = self.stream_of(id).map_or(id, |(stream, _)| stream);
        let job = self.job(id).ok_or(Rejected::UnknownJob(id))?;
        job.check_resync_allowed()?;
        let preview = match job.source_origin(false) {
            Some(origin) => RewritePreview::Resync(Box::new(origin)),
            None => RewritePreview::Adoption,
        };
        Ok((job.spec.inherited().redacted(), preview))
    }

    /// Starts a resync instead of failing the job, if the job asks for that. Returns whether it did.
    pub(crate) fn resync_automatically(&mut self, id: JobId, failure: &Failure) -> bool {
        let job = self.existing_job(id);
        let is_hopeless = job.syncs.latest.iter().any(|resync| match resync.step {
            _ if resync.mode != SyncMode::NewPosition => false,
            ResyncStep::Starting => true,
            ResyncStep::Finished => false,
            _ => resync.restarts + 1 >= AUTOMATIC_STARTS_MAX,
        });
        let applies = job.spec.auto_resync && is_lost_position(failure) && !is_hopeless;
        let applies = applies && !job.servers.changed_hosts.may_explain(failure);
        // A wrong `--from` is for the user to judge.
        if !applies || job.phase() == Phase::Creating || job.check_resync_allowed().is_err() {
            return false;
        }
        job.accept_new_target(failure);
        self.begin_resync(id, Some(failure.clone()));
        self.restart_stage(id, self.jobs[&id].stage);
        true
    }

    fn begin_resync(&mut self, id: JobId, failure: Option<Failure>) {
        let job = self.existing_job(id);
        job.begin_sync(SyncMode::NewPosition, BTreeMap::new());
        job.syncs.rewrite.is_automatic = failure.is_some();
        job.spec.overrides = RewriteOverrides::default();
        job.cdc.failover.abandon();
        self.invalidate_verifications(id);
        self.stop_reading(id);
        self.log(Some(id), EventKind::ResyncStarted { failure });
    }

    /// Starts a running sync again on a new target, because no ledger shows which repairs it has.
    pub(crate) fn repeat_sync(&mut self, id: JobId) {
        let job = self.existing_job(id);
        match job.syncs.mode() {
            Some(SyncMode::NewPosition) => self.begin_resync(id, None),
            _ => job.restart_sync(),
        }
    }
}

fn is_safeguard(failure: &Failure) -> bool {
    matches!(failure.code, Code::TargetActive | Code::StateDirFull)
}

fn refusal(what: impl Into<String>) -> Rejected {
    Rejected::Refused(Failure::new(Code::WrongState, what))
}

/// Returns whether a failure means that CDC cannot continue from the target's checkpoint.
pub(crate) fn is_lost_position(failure: &Failure) -> bool {
    matches!(
        failure.code,
        Code::LogLost | Code::SourceOther | Code::TargetOther
    )
}

impl Job {
    pub(crate) fn source_origin(&self, is_automatic: bool) -> Option<SourceOrigin> {
        Some(SourceOrigin {
            start: self.cdc.start.clone()?,
            server: self
                .servers
                .expected
                .as_ref()
                .and_then(|servers| servers.source.clone()),
            is_after_cutover: self.spec.is_reverse(),
            is_automatic,
        })
    }

    pub(crate) fn is_starting_resync(&self) -> bool {
        self.syncs.latest.iter().any(|resync| {
            resync.step == ResyncStep::Starting && resync.mode == SyncMode::NewPosition
        })
    }

    /// Returns whether jobs of this kind can resync, whatever their phase.
    pub(crate) fn can_resync(&self) -> bool {
        self.resync_obstacle().is_none()
    }

    fn resync_obstacle(&self) -> Option<&'static str> {
        Some(if let Some(obstacle) = self.spec.resync_obstacle() {
            obstacle
        } else if !self.identifies_copied_rows() {
            "the job shares tables in which no row filter identifies its rows, so a resync could \
             change rows from other sources"
        } else if !self.is_followed() {
            "the job does not use CDC"
        } else if self.spec.is_reload() {
            "this is an internal reload job"
        } else if self.phase() == Phase::CutOver || !self.active_side().is_source() {
            "the job was cut over and has no reverse replication"
        } else {
            return None;
        })
    }

    fn check_resync_allowed(&self) -> Result<(), Rejected> {
        let has_rows = match self.stage {
            Stage::Creating => self.spec.has_rows() && self.phase() == Phase::Failed,
            _ => self.is_within(Stage::Copying..=Stage::Verifying),
        };
        let what = match self.resync_obstacle() {
            Some(obstacle) if self.plan.is_some() => obstacle.to_owned(),
            _ if !has_rows => format!("the job is {}, so there is nothing to resync", self.phase()),
            _ if self.ending().is_some() || self.run.unfinished().is_some() => {
                return Err(Rejected::WrongState("the job is ending".to_owned()));
            }
            _ => return Ok(()),
        };
        Err(refusal(what))
    }

    /// Begins the resync with which a job adopts its target, at the job's start position.
    pub(crate) fn begin_adoption(&mut self) {
        self.syncs.latest = Some(Box::new(Resync {
            step: ResyncStep::Copying,
            ..Resync::default()
        }));
    }

    pub(crate) fn add_resync_start(&mut self) {
        self.add_resync_task(ResyncTask::Start {
            apart: self.tables.unreplicated(),
            abandoned_lanes: self.abandoned_lanes(),
        });
    }
}
