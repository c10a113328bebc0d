//! The steps of a table sync, which makes target tables equal to the source in place.
//!
//! After the repairs, every target row is the source's row at some time after the checkpoint, exactly
//! as after a copy, so the same replay follows. The job keeps its phase, whose own steps wait.

use std::collections::BTreeMap;

use super::state::{TableEvent, TableState};
use crate::state::cdc::recovery_state::{Resync, ResyncStatus, ResyncStep};
use crate::state::{EventKind, Job, Phase, Stage, State};
use common::base::id::{JobId, TableNo, TaskNo};
use common::cdc::{Checkpoint, Position, StaleCause, StartPosition};
use common::protocol::recovery_task::SyncStep;
use common::protocol::recovery_task::{RecoveryResult, ResyncTask};
use common::protocol::table_sync::{FinishedWork, SyncContext, SyncMode};
use common::protocol::task::{CdcStopPoint, TaskKind, TaskResult};
use common::spec::job::RewriteOverrides;

impl State {
    /// Takes the next step of a job's sync, once all earlier work is done. Returns false if there is
    /// no such step.
    pub(crate) fn advance_sync(&mut self, id: JobId) -> bool {
        let job = self.existing_job(id);
        let Some(mode) = job.syncs.mode() else {
            return false;
        };
        if job.add_sync_step() {
            return true;
        }
        if job.syncs.is_running() || mode == SyncMode::NoReplay {
            return false;
        }
        let (rows, stage) = (job.resync_mut().rows, job.stage);
        self.log(Some(id), EventKind::ResyncFinished(rows));
        if stage == Stage::Indexing {
            self.enter_stage(id, stage);
        }
        true
    }
}

impl Job {
    /// Returns the progress of the running or the most recent sync with a replay.
    pub fn resync_status(&self) -> Option<ResyncStatus> {
        let resync = self
            .syncs
            .latest
            .as_deref()
            .filter(|resync| resync.mode != SyncMode::NoReplay)?;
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

    pub(super) fn resync_mut(&mut self) -> &mut Resync {
        self.syncs
            .latest
            .as_mut()
            .expect("resync tasks run only during a resync")
    }

    /// Returns why the running sync covers the table, if it does.
    pub(crate) fn sync_cause(&self, table: TableNo) -> Option<StaleCause> {
        match self.syncs.mode()? {
            SyncMode::NewPosition => Some(StaleCause::LostPosition),
            _ => match self.tables.state(table) {
                TableState::Syncing(cause) => Some(*cause),
                _ => None,
            },
        }
    }

    pub(crate) fn sync_context(&self) -> Option<SyncContext> {
        self.syncs.latest.as_ref().map(|sync| SyncContext {
            mode: sync.mode,
            tables: self.tables.syncing().collect(),
            request: sync.request.clone(),
            step_task: self.sync_step().map(|(task, _)| task),
            new_target: self
                .syncs
                .queue
                .has_new_target
                .then(|| self.finished_work()),
        })
    }

    fn finished_work(&self) -> FinishedWork {
        let reported = self.cdc.checkpoint.as_ref();
        let swap = reported.and_then(|checkpoint| checkpoint.joining.as_deref());
        FinishedWork {
            sealed: self.syncs.queue.sealed,
            position: reported
                .map(|checkpoint| checkpoint.position.order)
                .unwrap_or_default(),
            swapped: swap
                .filter(|swap| swap.tables.is_empty())
                .map(|swap| swap.job.clone()),
        }
    }

    /// Returns the job's newest step task and its step.
    pub fn sync_step(&self) -> Option<(TaskNo, SyncStep)> {
        let mut tasks = self.units.task_list().iter().enumerate().rev();
        tasks.find_map(|(no, task)| Some((TaskNo(no as u32), task.kind.sync_step()?)))
    }

    /// Returns the safeguards that do not apply to the rows that the job rewrites now.
    pub(crate) fn rewrite_overrides(&self) -> RewriteOverrides {
        let Some(sync) = self
            .syncs
            .running()
            .filter(|sync| sync.mode != SyncMode::NewPosition && self.spec.moves_rows())
        else {
            return self.spec.overrides;
        };
        let mut overrides = sync.overrides.unwrap_or_default();
        if !self
            .tables
            .syncing()
            .any(|(_, cause)| cause.needs_safeguards())
        {
            overrides.allow_mass_delete = true;
            overrides.no_save_rows |= sync.mode == SyncMode::NoReplay;
        }
        overrides
    }

    /// Replaces the job's sync by a new one. The caller must drop the tasks of an unfinished one.
    pub(super) fn begin_sync(&mut self, mode: SyncMode, tables: BTreeMap<TableNo, StaleCause>) {
        self.revise_cascades();
        let interrupts = self.syncs.mode() == Some(mode);
        let keeps_ledger = mode != SyncMode::NewPosition
            && self.syncs.latest.iter().all(|resync| resync.keeps_ledger);
        let previous = *self.syncs.latest.take().unwrap_or_default();
        let mut request = previous.request;
        let mut overrides = previous.overrides.filter(|_| interrupts);
        self.cover_tables(mode, tables);
        if let Some(queued) = self
            .syncs
            .queue
            .request
            .take_if(|_| mode != SyncMode::NoReplay)
        {
            overrides = Some(queued.overrides);
            request = Some(queued);
        }
        // Starting a resync changes the revision only when it has its position.
        self.revision += u32::from(mode != SyncMode::NewPosition);
        self.restart_rewrite();
        self.syncs.latest = Some(Box::new(Resync {
            mode,
            request,
            overrides,
            keeps_ledger,
            may_have_written: interrupts && previous.may_have_written,
            pending: previous.pending,
            lanes: previous.lanes,
            restarts: if interrupts { previous.restarts + 1 } else { 0 },
            ..Resync::default()
        }));
    }

    /// Records which tables a new sync covers. One from the checkpoint also serves the queued request.
    fn cover_tables(&mut self, mode: SyncMode, mut tables: BTreeMap<TableNo, StaleCause>) {
        match mode {
            SyncMode::NewPosition => self.tables.record_for_all(TableEvent::ResyncBegan),
            SyncMode::KeptPosition => {
                for table in self.requested_tables() {
                    let state = self.tables.state(table);
                    if !state.is_skipped() {
                        tables.entry(table).or_insert(StaleCause::Requested);
                    } else if state
                        .staleness()
                        .is_some_and(|stale| stale.marked.is_none())
                    {
                        let stale = tables.entry(table);
                        stale.and_modify(|cause| *cause = StaleCause::Mismatch);
                    }
                }
            }
            // Only a replay can resume a stale table.
            SyncMode::NoReplay => tables.retain(|table, _| !self.tables.is_skipped(*table)),
        }
        for (table, cause) in tables {
            self.tables.record(table, TableEvent::SyncBegan(cause));
        }
    }

    /// Starts a running sync of chosen tables again, with the tables that have become stale since.
    pub(crate) fn restart_sync(&mut self) {
        let Some(mode) = self
            .syncs
            .mode()
            .filter(|mode| *mode != SyncMode::NewPosition)
        else {
            return;
        };
        let mut tables: BTreeMap<_, _> = self.tables.syncing().collect();
        if mode == SyncMode::KeptPosition {
            tables.extend(self.stale_tables());
        }
        self.begin_sync(mode, tables);
    }

    /// Starts a sync of tables that do not change on the source, and adds its first tasks. No other
    /// sync may be running.
    pub(crate) fn sync_without_replay(
        &mut self,
        tables: impl IntoIterator<Item = TableNo>,
        cause: StaleCause,
    ) {
        let tables = tables.into_iter().map(|table| (table, cause));
        self.begin_sync(SyncMode::NoReplay, tables.collect());
        self.add_sync_step();
    }

    /// Ends a sync without a replay, whose tasks the caller drops. The next sync fences its parts.
    pub(crate) fn abandon_sync(&mut self) {
        if self.syncs.mode() == Some(SyncMode::NoReplay) {
            let mut unfinished = Vec::from_iter(self.pending_resync_parts().map(|part| part.table));
            unfinished.retain(|no| !self.plan.iter().any(|plan| plan.is_deferred(*no)));
            self.finish_sync();
            // CDC must not continue on a table that is partly rewritten, or still being written.
            for table in unfinished {
                self.mark_stale(
                    table,
                    StaleCause::MissedCascade,
                    "its final sync was interrupted",
                );
            }
        }
    }

    /// Adds the next tasks of the running sync, whose earlier tasks must be done. Returns false if
    /// there are none; a sync that needs no more has then finished.
    pub(crate) fn add_sync_step(&mut self) -> bool {
        let Some(sync) = self
            .syncs
            .running()
            .filter(|_| self.phase() != Phase::Creating)
        else {
            return false;
        };
        let (step, mode) = (sync.step, sync.mode);
        let replays = mode != SyncMode::NoReplay;
        match step {
            ResyncStep::Starting if mode == SyncMode::NewPosition => return false,
            ResyncStep::Starting if replays => self.add_step_task(SyncStep::Hold),
            ResyncStep::Starting if !self.abandoned_lanes().is_empty() => {
                self.add_step_task(SyncStep::Seal)
            }
            ResyncStep::Copying if replays => self.add_step_task(SyncStep::Prepare),
            ResyncStep::Starting | ResyncStep::Copying => {
                self.resync_mut().pending.clear();
                self.plan_sync_parts();
                return self.add_sync_step();
            }
            ResyncStep::Repairing if self.batched(Job::add_repair_round) => {}
            ResyncStep::Repairing if replays || !self.abandoned_lanes().is_empty() => {
                self.add_step_task(SyncStep::Seal)
            }
            ResyncStep::Replaying if self.add_replay_step() => {}
            _ => {
                self.finish_sync();
                return false;
            }
        }
        true
    }

    /// Adds the replay, and after it the `Finish` step. Returns false once both are done.
    fn add_replay_step(&mut self) -> bool {
        let last = self.units.live_tasks().last().map(|task| &task.kind);
        let has_replayed = last.is_some_and(|kind| kind.is_follow(CdcStopPoint::EndOfCopy));
        if last.and_then(TaskKind::sync_step) == Some(SyncStep::Finish) {
            return false;
        }
        if !has_replayed {
            return self.add_follow(CdcStopPoint::EndOfCopy);
        }
        // The Indexing phase builds the indexes of copied tables.
        let builds_indexes = self.phase() >= Phase::Following || self.spec.adopt;
        if builds_indexes {
            self.add_step_task(SyncStep::Finish);
        }
        builds_indexes
    }

    fn finish_sync(&mut self) {
        self.finish_sync_request();
        if self.syncs.mode() == Some(SyncMode::KeptPosition) {
            let synced = self
                .tables
                .syncing()
                .filter(|(_, cause)| *cause != StaleCause::Requested)
                .count();
            self.cdc.alterations.counts.synced += synced as u64;
        }
        self.syncs.queue.has_new_target &= self.syncs.mode() == Some(SyncMode::NoReplay);
        // Workers must forget the tables and overrides of this sync.
        self.revision += u32::from(self.syncs.mode() != Some(SyncMode::NewPosition));
        self.resync_mut().step = ResyncStep::Finished;
        self.tables.record_for_all(TableEvent::SyncEnded);
        self.syncs.rewrite.equal.clear();
    }

    pub(super) fn add_resync_task(&mut self, task: ResyncTask) {
        self.units.add_task(TaskKind::Resync(Box::new(task)));
    }

    fn add_step_task(&mut self, step: SyncStep) {
        if step != SyncStep::Prepare && self.syncs.mode() != Some(SyncMode::NoReplay) {
            self.stop_log_retention();
        }
        let task = ResyncTask::Step {
            step,
            // A job without CDC has no position, and its task only fences lanes.
            from: self.cdc.start.clone().unwrap_or_else(|| StartPosition {
                position: Position::default(),
                identity: String::new(),
            }),
            snapshots: self.resync_mut().snapshots.clone(),
            has_unique_indexes: self.has_unique_indexes(),
            abandoned_lanes: self.abandoned_lanes(),
        };
        self.add_resync_task(task);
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
                    let range = (split.key.clone(), split.bounds.range(at));
                    let part = self.add_pending_part(part.table, Some(range));
                    self.add_resync_task(ResyncTask::Repair(part));
                }
            }
            (ResyncTask::Step { step, .. }, result) => {
                return self.apply_step_result(*step, result);
            }
            (task, TaskResult::Recovered(result)) => return self.apply_recovery(task, *result),
            (_, result) => return Err(Box::new(result)),
        }
        Ok(())
    }

    fn apply_step_result(
        &mut self,
        step: SyncStep,
        result: TaskResult,
    ) -> Result<(), Box<TaskResult>> {
        match (step, result) {
            (SyncStep::Hold, TaskResult::Followed(checkpoint)) => self.record_hold(*checkpoint),
            (SyncStep::Prepare, TaskResult::Prepared(outdated)) => {
                self.reload_outdated_tables(&outdated);
                self.plan_sync_parts();
            }
            (SyncStep::Seal, TaskResult::Done) => {
                if self.syncs.mode() == Some(SyncMode::NewPosition) {
                    self.syncs.rewrite.has_adopted = self.spec.adopt;
                    for table in Vec::from_iter(self.tables.skipped()) {
                        self.tables.record(table, TableEvent::SkippedByResync);
                    }
                }
                let sync = self.resync_mut();
                sync.pending.clear();
                sync.snapshots.clear();
                if sync.mode != SyncMode::NoReplay {
                    sync.step = ResyncStep::Replaying;
                    self.syncs.queue.sealed = self.sync_step().map(|(task, _)| task);
                }
            }
            (SyncStep::Finish, TaskResult::Done) => {}
            (_, result) => return Err(Box::new(result)),
        }
        Ok(())
    }

    fn record_hold(&mut self, mut checkpoint: Checkpoint) {
        // The task does not receive the suspensions that no CDC task has stored yet.
        checkpoint.apart.merge(&self.tables.unreplicated());
        let covered = BTreeMap::from_iter(self.tables.syncing());
        self.adopt_checkpoint(checkpoint);
        self.postpone_altered_tables(&covered);
        self.reload_altered_mismatches(&covered);
        self.revision += 1;
        if self.stale_tables().next().is_some() {
            return self.restart_sync();
        }
        let sync = self.resync_mut();
        sync.step = ResyncStep::Copying;
        sync.pending.clear();
        self.start_log_retention();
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
                    mut outdated,
                },
            ) => {
                // The catalog cannot tell a lost schema change from a user's change of the target.
                let redefined = self.tables.with_history(|history| history.is_redefined);
                outdated.extend(redefined.filter(|no| {
                    !checkpoint.altered.contains_key(no) && !checkpoint.apart.aside.contains_key(no)
                }));
                let position = checkpoint.position.clone();
                self.cdc.failover.restart_at(position.clone());
                self.record_start_position(StartPosition { position, identity }, None);
                // Positions before and after a resync cannot be compared.
                self.adopt_checkpoint(*checkpoint);
                self.reload_outdated_tables(&outdated);
                self.servers.expected = Some(servers);
                self.servers.changed_hosts = Default::default();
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
                self.record_repaired_part(part, rows, snapshot);
            }
            (_, result) => return Err(Box::new(TaskResult::Recovered(Box::new(result)))),
        }
        Ok(())
    }
}
