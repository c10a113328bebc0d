//! Resync: the recovery of a CDC job whose position is lost, without a new copy.
//!
//! The job takes a new position and then makes each part of each table equal to the source. Every
//! target row is then the source's row at some time after that position, exactly as after a copy, so
//! the same replay follows. The job keeps its phase, whose own steps wait for the resync.
//!
//! Invariant: no worker can still write a part when the replay starts. Each part has its own fence
//! row, which its next owner raises or, if it has none, the next `Start` or `Seal` task.

use std::collections::BTreeSet;

use super::recovery_state::{Resync, ResyncStatus, ResyncStep};
use crate::base::error_code::{Code, Failure};
use crate::base::id::{JobId, TableNo};
use crate::base::limits::STAGED_TABLE_BYTES_MAX;
use crate::cdc::StartPosition;
use crate::cdc::lineage::SourceOrigin;
use crate::plan::TablePlan;
use crate::protocol::context_extension::RewriteStage;
use crate::protocol::lease::Epoch;
use crate::protocol::recovery_task::{RecoveryResult, ResyncPart, ResyncTask};
use crate::protocol::task::{CdcStopPoint, TaskKind, TaskResult};
use crate::schema::KeyRange;
use crate::spec::job::{JobSpec, RewriteOverrides, RewritePreview, exact_pattern};
use crate::state::{Applied, EventKind, Intent, Job, Phase, Rejected, State};

/// Lane 0 applies changes and lane 1 spools them.
const FIRST_LANE: u32 = 2;
/// The number of times that a rejected part is tried, each time after all other parts.
const ROUNDS_MAX: u32 = 3;
/// The number of automatic resyncs that may start without one of them finishing.
const AUTOMATIC_STARTS_MAX: u32 = 3;

impl State {
    /// Handles a user's request. A failed job resumes, and an unfinished resync continues unless it
    /// has lost its own position. After a cutover, the inactive side is resynced from the active one.
    pub(crate) fn request_resync(&mut self, id: JobId) -> Result<Applied, Rejected> {
        self.job_mut(id)?.check_reconciled()?;
        if self.cutover_owner(id).is_some() {
            return Err(refusal("a cutover of the job is in progress"));
        }
        let id = self.stream_of(id).map_or(id, |(stream, _)| stream);
        let job = self.job_mut(id)?;
        job.check_resync_allowed()?;
        let has_failed = job.phase == Phase::Failed;
        if !job.is_resyncing() || job.failure.as_ref().is_some_and(is_lost_position) {
            self.begin_resync(id, None);
        } else if !has_failed {
            return Ok(Applied::Done);
        }
        if has_failed {
            self.existing_job(id).intent = Intent::Run;
            self.resume(id);
        } else {
            self.restart_phase(id, self.jobs[&id].phase);
        }
        Ok(Applied::Done)
    }

    /// Like [`State::request_resync`]. The `overrides` last until another resync begins.
    pub(crate) fn request_resync_with(
        &mut self,
        id: JobId,
        overrides: RewriteOverrides,
    ) -> Result<Applied, Rejected> {
        let applied = self.request_resync(id)?;
        let id = self.stream_of(id).map_or(id, |(stream, _)| stream);
        let job = self.existing_job(id);
        job.extension.overrides.merge(overrides);
        // Repeat the reloads that the safeguards of an earlier resync have stopped.
        for (table, failure) in &job.not_reloaded {
            if matches!(failure.code, Code::TargetActive | Code::StateDirFull) {
                job.to_reload.extend([exact_pattern(table)]);
            }
        }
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
        Ok((job.spec.redacted(), preview))
    }

    /// Starts a resync instead of failing the job, if the job asks for that. Returns whether it did.
    pub(crate) fn resync_automatically(&mut self, id: JobId, failure: &Failure) -> bool {
        let job = self.existing_job(id);
        let is_hopeless = job.resync.iter().any(|resync| match resync.step {
            ResyncStep::Starting => true,
            ResyncStep::Finished => false,
            _ => resync.restarts + 1 >= AUTOMATIC_STARTS_MAX,
        });
        let applies = job.spec.auto_resync && is_lost_position(failure) && !is_hopeless;
        let applies = applies && !job.changed_hosts.may_explain(failure);
        // A wrong `--from` is for the user to judge.
        if !applies || job.phase == Phase::Creating || job.check_resync_allowed().is_err() {
            return false;
        }
        job.accept_new_target(failure);
        self.begin_resync(id, Some(failure.clone()));
        self.restart_phase(id, self.jobs[&id].phase);
        true
    }

    pub(crate) fn begin_resync(&mut self, id: JobId, failure: Option<Failure>) {
        let job = self.existing_job(id);
        let interrupts = job.is_resyncing();
        let previous = job.resync.take().unwrap_or_default();
        job.resync = Some(Box::new(Resync {
            pending: previous.pending,
            lanes: previous.lanes,
            restarts: if interrupts { previous.restarts + 1 } else { 0 },
            ..Resync::default()
        }));
        job.rewrite.restart(failure.is_some());
        job.extension.overrides = RewriteOverrides::default();
        job.failover.abandon();
        self.stop_reading(id);
        self.log(Some(id), EventKind::ResyncStarted { failure });
    }

    /// Finishes a resync whose replay has ended, and lets the job's phase continue.
    pub(crate) fn on_replayed(&mut self, id: JobId) {
        let job = self.existing_job(id);
        let resync = job.resync.as_mut();
        let Some(resync) = resync.filter(|resync| resync.step == ResyncStep::Replaying) else {
            return;
        };
        resync.step = ResyncStep::Finished;
        let (rows, phase) = (resync.rows, job.phase);
        self.log(Some(id), EventKind::ResyncFinished(rows));
        if phase == Phase::Indexing {
            self.enter_phase(id, phase);
        }
    }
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
    /// Returns the progress of the running or the most recent resync.
    pub fn resync_status(&self) -> Option<ResyncStatus> {
        let resync = self.resync.as_deref()?;
        let pending = match resync.step {
            ResyncStep::Starting => 0,
            _ => resync.pending.len() as u32,
        };
        Some(ResyncStatus {
            is_finished: resync.step == ResyncStep::Finished,
            step: resync.step,
            parts_done: resync.parts_done,
            parts_total: resync.parts_done + pending,
            rows: resync.rows,
        })
    }

    pub fn is_resyncing(&self) -> bool {
        self.resync
            .iter()
            .any(|resync| resync.step != ResyncStep::Finished)
    }

    pub(crate) fn source_origin(&self, is_automatic: bool) -> Option<SourceOrigin> {
        Some(SourceOrigin {
            start: self.secured.clone()?,
            server: self.servers.as_ref().and_then(|it| it.source.clone()),
            is_after_cutover: self.spec.reverse.is_some(),
            is_automatic,
        })
    }

    /// Returns the parts of replicated tables that are not repaired yet.
    pub(crate) fn pending_resync_parts(&self) -> impl Iterator<Item = &ResyncPart> {
        let parts = self
            .resync
            .iter()
            .flat_map(|resync| resync.pending.values());
        parts.filter(|part| !self.apart.aside.contains_key(&part.table))
    }

    pub(crate) fn is_starting_resync(&self) -> bool {
        self.resync
            .iter()
            .any(|resync| resync.step == ResyncStep::Starting)
    }

    /// Returns whether jobs of this kind can resync, whatever their phase.
    pub(crate) fn can_resync(&self) -> bool {
        self.resync_obstacle().is_none()
    }

    fn resync_obstacle(&self) -> Option<&'static str> {
        let mut tables = self.plan.iter().flat_map(|plan| &plan.tables);
        Some(if let Some(obstacle) = self.spec.resync_obstacle() {
            obstacle
        } else if !self.identifies_copied_rows() {
            "the job shares tables in which no row filter identifies its rows, so a resync could \
             change rows from other sources"
        } else if !self.is_followed() {
            "the job does not use CDC"
        } else if self.spec.reload.is_some() {
            "this is an internal reload job"
        } else if self.spec.reverse.is_some() && tables.any(TablePlan::has_incomparable_column) {
            "the inactive side has columns that cannot be compared, and a resync would overwrite \
             all of their original values"
        } else if self.phase == Phase::CutOver || !self.authority.is_source() {
            "the job was cut over and has no reverse replication"
        } else {
            return None;
        })
    }

    fn check_resync_allowed(&self) -> Result<(), Rejected> {
        let phase = self.effective_phase();
        let has_rows = match phase {
            Phase::Creating => self.spec.has_rows() && self.phase == Phase::Failed,
            phase => (Phase::Copying..=Phase::Verifying).contains(&phase),
        };
        let what = match self.resync_obstacle() {
            Some(obstacle) if self.plan.is_some() => obstacle.to_owned(),
            _ if !has_rows => format!("the job is {phase}, so there is nothing to resync"),
            _ if self.ending.is_some() || self.unfinished.is_some() => {
                return Err(Rejected::WrongState("the job is ending".to_owned()));
            }
            _ => return Ok(()),
        };
        Err(refusal(what))
    }

    /// Begins the resync with which a job adopts its target, at the job's start position.
    pub(crate) fn begin_adoption(&mut self) {
        self.resync = Some(Box::new(Resync {
            step: ResyncStep::Copying,
            ..Resync::default()
        }));
    }

    pub(super) fn add_resync_start(&mut self) {
        self.add_resync_task(ResyncTask::Start {
            apart: self.apart.clone(),
            abandoned_lanes: self.abandoned_lanes(),
        });
    }

    fn add_resync_task(&mut self, task: ResyncTask) {
        self.add_task(TaskKind::Resync(Box::new(task)));
    }

    /// Returns the lanes of the parts that were assigned to a worker but never finished, in order.
    fn abandoned_lanes(&self) -> Vec<u32> {
        let is_pending = |lane: &u32| self.resync.iter().any(|it| it.pending.contains_key(lane));
        let assigned = self.tasks.iter().filter(|task| task.epoch > Epoch(0));
        let parts = assigned
            .flat_map(|task| task.kind.members())
            .filter_map(TaskKind::resync_part);
        let mut lanes: Vec<u32> = parts.map(|part| part.lane).filter(is_pending).collect();
        lanes.sort_unstable();
        lanes.dedup();
        lanes
    }

    /// Adds the next tasks of a resync, once all earlier work is done. Returns false if the job is
    /// not resyncing.
    pub(crate) fn add_resync_step(&mut self) -> bool {
        let step = self.resync.as_ref().map(|resync| resync.step);
        match step.filter(|_| self.phase != Phase::Creating) {
            None | Some(ResyncStep::Starting | ResyncStep::Finished) => return false,
            Some(ResyncStep::Copying) => {
                self.plan_resync_parts();
                self.add_repair_round();
            }
            Some(ResyncStep::Repairing) => self.add_repair_round(),
            Some(ResyncStep::Replaying) => _ = self.add_follow(CdcStopPoint::EndOfCopy),
        }
        true
    }

    fn resync_mut(&mut self) -> &mut Resync {
        self.resync
            .as_mut()
            .expect("resync tasks run only during a resync")
    }

    fn has_unique_indexes(&self) -> bool {
        self.phase != Phase::Copying || !self.spec.makes_tables()
    }

    fn plan_resync_parts(&mut self) {
        let plan = self.plan.clone().expect("a resync follows planning");
        let mut reloaded = Vec::new();
        for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
            let is_large = table.source.bytes_estimate > STAGED_TABLE_BYTES_MAX;
            if self.apart.aside.contains_key(&no) {
                continue;
            } else if is_large && table.change_key().is_empty() && self.spec.makes_tables() {
                reloaded.push(exact_pattern(&table.source.full_name()));
            } else {
                self.add_pending_part(no, None);
            }
        }
        if !reloaded.is_empty() {
            self.suspend_tables(&reloaded, "the table has no key and is too large to repair");
            self.to_reload.extend(reloaded);
        }
        self.resync_mut().step = ResyncStep::Repairing;
    }

    fn add_pending_part(
        &mut self,
        table: TableNo,
        range: Option<(Vec<String>, KeyRange)>,
    ) -> ResyncPart {
        let resync = self.resync_mut();
        let part = ResyncPart {
            table,
            lane: FIRST_LANE + resync.lanes,
            range,
            rejections: 0,
            displaces: false,
            is_new: false,
        };
        resync.lanes += 1;
        resync.pending.insert(part.lane, part.clone());
        part
    }

    /// Before their last round, replaces the rejected parts of a table by one part for the whole
    /// table, in which rows of different ranges can exchange unique values in one transaction.
    fn merge_rejected_parts(&mut self) {
        let parts: Vec<ResyncPart> = self.pending_resync_parts().cloned().collect();
        let mut tables: BTreeSet<TableNo> = parts.iter().map(|part| part.table).collect();
        for part in &parts {
            if part.range.is_none() || part.rejections + 1 < ROUNDS_MAX {
                tables.remove(&part.table);
            }
        }
        for part in parts.iter().filter(|part| tables.contains(&part.table)) {
            self.resync_mut().pending.remove(&part.lane);
            self.rewrite.forget_part(part.lane);
        }
        for table in tables {
            let mut whole = self.add_pending_part(table, None);
            whole.rejections = ROUNDS_MAX - 1;
            self.resync_mut().pending.insert(whole.lane, whole);
        }
    }

    /// Adds a task for each pending part of a replicated table, or the `Seal` task if there is none.
    fn add_repair_round(&mut self) {
        // The logs of older versions never reach this stage, so they replay unchanged.
        if self.rewrite_stage() == RewriteStage::Approved {
            self.merge_rejected_parts();
        }
        let parts: Vec<ResyncPart> = self.pending_resync_parts().cloned().collect();
        if parts.is_empty() {
            self.stop_log_retention();
            let seal = ResyncTask::Seal {
                from: self
                    .secured
                    .clone()
                    .expect("repairs follow the start position"),
                snapshots: self.resync_mut().snapshots.clone(),
                has_unique_indexes: self.has_unique_indexes(),
                abandoned_lanes: self.abandoned_lanes(),
            };
            return self.add_resync_task(seal);
        }
        // A part that has not run may hold stale rows. The replay would not restore their repaired
        // versions if a slow worker displaced those instead.
        let unrepaired = parts.iter().filter(|part| part.rejections == 0);
        let unrepaired: BTreeSet<TableNo> = unrepaired.map(|part| part.table).collect();
        let assigned = self.abandoned_lanes();
        for mut part in parts {
            part.displaces = self.has_unique_indexes() && !unrepaired.contains(&part.table);
            part.is_new = assigned.binary_search(&part.lane).is_err();
            self.add_resync_task(ResyncTask::Repair(part));
        }
    }

    /// Leaves a rejected part to the next round, and returns whether it did. Another part may still
    /// hold one of its unique values.
    pub(crate) fn defer_rejected_part(&mut self, kind: &TaskKind, failure: &Failure) -> bool {
        let is_rejection = matches!(failure.code, Code::TargetRejected | Code::ReplayMismatch);
        let Some(lane) = kind
            .resync_part()
            .filter(|_| is_rejection)
            .map(|part| part.lane)
        else {
            return false;
        };
        self.resync_mut()
            .pending
            .get_mut(&lane)
            .is_some_and(|part| {
                part.rejections += 1;
                part.rejections < ROUNDS_MAX
            })
    }

    /// Applies the result of a resync task. Returns it if it does not belong to that task.
    pub(crate) fn apply_resync_result(
        &mut self,
        task: &ResyncTask,
        result: TaskResult,
    ) -> Result<(), Box<TaskResult>> {
        match (task, result) {
            (ResyncTask::Repair(part), TaskResult::Cut(split)) if part.range.is_none() => {
                self.resync_mut().pending.remove(&part.lane);
                for at in 0..=split.bounds.len() {
                    let range = (split.columns.clone(), split.bounds.range(at));
                    let part = self.add_pending_part(part.table, Some(range));
                    self.add_resync_task(ResyncTask::Repair(part));
                }
            }
            (ResyncTask::Seal { .. }, TaskResult::Done) => {
                self.rewrite.has_adopted = self.spec.adopt;
                self.rewrite.unrepaired_tables = self.apart.aside.keys().copied().collect();
                let resync = self.resync_mut();
                resync.step = ResyncStep::Replaying;
                resync.pending.clear();
                resync.snapshots.clear();
            }
            (task, TaskResult::Recovered(result)) => return self.apply_recovery(task, *result),
            (_, result) => return Err(Box::new(result)),
        }
        Ok(())
    }

    fn apply_recovery(
        &mut self,
        task: &ResyncTask,
        result: RecoveryResult,
    ) -> Result<(), Box<TaskResult>> {
        match (task, result) {
            (
                ResyncTask::Start { .. },
                RecoveryResult::Started {
                    identity,
                    servers,
                    checkpoint,
                    outdated,
                },
            ) => {
                let position = checkpoint.position.clone();
                self.failover.restart_at(position.clone());
                self.record_start_position(StartPosition { position, identity }, None);
                // Positions before and after a resync cannot be compared.
                self.adopt_checkpoint(*checkpoint);
                self.reload_outdated_tables(&outdated);
                self.servers = Some(servers);
                self.changed_hosts = Default::default();
                self.revision += 1;
                let resync = self.resync_mut();
                resync.step = ResyncStep::Copying;
                resync.pending.clear();
            }
            (
                ResyncTask::Repair(part),
                RecoveryResult::Repaired {
                    rows,
                    snapshot,
                    read_until,
                },
            ) => {
                self.record_source_read(read_until);
                let resync = self.resync_mut();
                resync.pending.remove(&part.lane);
                resync.parts_done += 1;
                resync.rows.inserted += rows.inserted;
                resync.rows.updated += rows.updated;
                resync.rows.deleted += rows.deleted;
                resync
                    .snapshots
                    .extend(snapshot.map(|snapshot| (part.table, snapshot)));
            }
            (_, result) => return Err(Box::new(TaskResult::Recovered(Box::new(result)))),
        }
        Ok(())
    }
}
