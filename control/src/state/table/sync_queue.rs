//! Decides when a replicating job syncs its stale tables and the ranges that a user has requested.
//!
//! A job runs one sync at a time, in the Following phase and outside cutovers. A table that becomes
//! stale meanwhile waits for the next one.

use std::collections::{BTreeMap, BTreeSet};

use super::state::{NextSync, TableEvent};
use crate::state::{Applied, EventKind, Intent, Job, Phase, Rejected, ResyncStep, Stage, State};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, TableNo};
use common::cdc::StaleCause;
use common::protocol::table_sync::{SyncMode, SyncOutcome, SyncRequest};

/// The number of syncs that may follow each other without the job returning to replication.
const SYNCS_IN_A_ROW_MAX: u32 = 10;
/// The number of those syncs after which a unique conflict makes its table a deferred table.
const CONFLICTING_SYNCS_MAX: u32 = 3;

impl State {
    /// Handles a user's request. A failed job resumes. After a cutover, the inactive side is synced
    /// from the active one.
    pub(crate) fn request_sync(
        &mut self,
        id: JobId,
        request: SyncRequest,
    ) -> Result<Applied, Rejected> {
        let id = self.syncing_job(id)?;
        let job = self.job_mut(id)?;
        let tables = job
            .check_sync_request(&request)
            .map_err(Rejected::Refused)?;
        let has_failed = job.phase() == Phase::Failed;
        let served = job.syncs.running().and_then(|sync| sync.request.as_ref());
        match job.syncs.queue.request.as_ref().or(served) {
            // A retry of a request whose response was lost.
            Some(pending) if *pending == request => {}
            // The running sync still needs the ranges and the selection of its request.
            Some(pending)
                if !has_failed
                    || (&pending.ranges, &pending.only) != (&request.ranges, &request.only) =>
            {
                let what = "another repair of the job's tables is unfinished; wait for it, or resume the job if it has failed";
                return Err(Rejected::Refused(Failure::new(Code::WrongState, what)));
            }
            _ => job
                .queue_request(request, tables)
                .map_err(Rejected::Refused)?,
        }
        if has_failed {
            job.intent = Intent::Run;
            self.resume(id);
        } else if job.phase() == Phase::Verifying {
            self.restart_stage(id, Stage::Following);
        }
        Ok(Applied::Done)
    }

    /// Returns the job that a request to sync the tables of job `id` concerns.
    pub(super) fn syncing_job(&mut self, id: JobId) -> Result<JobId, Rejected> {
        self.job_mut(id)?.check_reconciled()?;
        if self.cutover_owner(id).is_some() {
            let what = "a cutover of the job is in progress";
            return Err(Rejected::Refused(Failure::new(Code::WrongState, what)));
        }
        Ok(self.stream_of(id).map_or(id, |(stream, _)| stream))
    }

    /// Returns the progress of the most recent request to sync tables of a job.
    pub fn sync_outcome(&self, id: JobId) -> Option<SyncOutcome> {
        let job = self.stream_of(id).map(|(_, job)| job).or(self.job(id))?;
        let mut outcome = job.syncs.queue.outcome.clone()?;
        outcome.notes = job.rewrite_notes();
        let (plan, repaired) = (job.plan.as_ref()?, job.syncs.queue.repaired.iter());
        outcome.rows = repaired
            .map(|(no, rows)| (plan.table(*no).source.full_name(), *rows))
            .collect();
        if !outcome.is_finished && job.phase().is_ended() {
            let ended = Failure::new(Code::WrongState, format!("the job is {}", job.phase()));
            outcome.failure = job.failure().cloned().or(Some(ended));
        }
        Some(outcome)
    }

    /// Returns the tables of the sync that the job could start now, if it needs one.
    fn due_sync(&self, id: JobId) -> Option<BTreeMap<TableNo, StaleCause>> {
        let job = &self.jobs[&id];
        let is_ready = job.phase() == Phase::Following
            && job.ending().is_none()
            && job.restore.stage.is_none()
            && !job.cdc.is_on_hold
            && !job.syncs.is_running()
            && job.needs_sync()
            && !job.awaits_source()
            && self.cutover_owner(id).is_none();
        is_ready.then(|| job.stale_tables().collect())
    }

    /// Ends the continuous CDC of the jobs that need a sync. Runs after every command.
    pub(crate) fn interrupt_cdc_for_syncs(&mut self) {
        self.end_retry_delays();
        let due = self.active_jobs().filter(|(id, job)| {
            let mut open = job.units.leased_tasks().chain(job.units.waiting_tasks());
            self.due_sync(*id).is_some() && open.any(|(_, task)| task.kind.is_endless())
        });
        let due: Vec<JobId> = due.map(|(id, _)| id).collect();
        for id in due {
            self.stop_continuous_cdc(id);
            self.advance(id);
        }
    }

    /// Starts a sync in a job that has no running task, if it needs one. Returns whether it does.
    pub(crate) fn begin_due_sync(&mut self, id: JobId) -> bool {
        let due = self.due_sync(id);
        let job = self.existing_job(id);
        let in_a_row = std::mem::take(&mut job.syncs.queue.in_a_row);
        let Some(tables) = due else {
            return false;
        };
        let failure = tables.keys().next().map(|no| job.stale_table_failure(*no));
        if let Some(mut failure) = failure.clone().filter(|_| in_a_row >= SYNCS_IN_A_ROW_MAX) {
            failure.what = format!("after {in_a_row} syncs in a row, {}", failure.what);
            self.fail(id, failure.fix_and_resume("remove the cause on the source"));
            return true;
        }
        if in_a_row >= CONFLICTING_SYNCS_MAX {
            job.defer_conflicting_tables(&tables);
        }
        job.syncs.queue.in_a_row = in_a_row + 1;
        job.begin_sync(SyncMode::KeptPosition, tables);
        self.log(Some(id), EventKind::ResyncStarted { failure });
        self.restart_stage(id, Stage::Following);
        true
    }

    /// Gives up a request whose rows a safeguard or the target refuses, so that replication
    /// continues. Returns whether it did.
    pub(crate) fn give_up_sync_request(&mut self, id: JobId, failure: &Failure) -> bool {
        let job = self.existing_job(id);
        let (Some(sync), Some(plan)) = (job.syncs.running(), &job.plan) else {
            return false;
        };
        let requested: BTreeSet<TableNo> = job
            .pending_resync_parts()
            .map(|part| part.table)
            .filter(|no| job.sync_cause(*no) == Some(StaleCause::Requested))
            .collect();
        // Only a complete rewrite gives a table without a key a known position in the log.
        let is_replayable = !sync.may_have_written
            || requested
                .iter()
                .all(|no| !plan.pins_copy(plan.table(*no)) || job.can_sync_listed_keys(*no));
        let is_refusal = matches!(
            failure.code,
            Code::TargetActive | Code::StateDirFull | Code::TargetRejected | Code::ReplayMismatch
        );
        let is_repairing =
            sync.step == ResyncStep::Repairing && job.spec.moves_rows() && job.ending().is_none();
        if !is_refusal || !is_repairing || !is_replayable || requested.is_empty() {
            return false;
        }
        for table in requested {
            job.tables.record(table, TableEvent::SyncEnded);
        }
        job.syncs.queue.outcome.get_or_insert_default().failure = Some(failure.clone());
        job.restart_rewrite();
        job.revision += 1;
        self.restart_stage(id, Stage::Following);
        true
    }
}

impl Job {
    /// Returns the tables that await a sync as a whole.
    pub(super) fn stale_tables(&self) -> impl Iterator<Item = (TableNo, StaleCause)> + '_ {
        self.tables
            .stale()
            .filter(|(no, stale)| stale.next_sync == NextSync::Due && self.can_sync(*no))
            .map(|(no, stale)| (no, stale.sync_cause()))
    }

    /// Returns the tables of the request that the next sync serves.
    pub(super) fn requested_tables(&self) -> BTreeSet<TableNo> {
        let (Some(request), Some(plan)) = (&self.syncs.queue.request, &self.plan) else {
            return BTreeSet::new();
        };
        let names = BTreeSet::from_iter(request.ranges.iter().map(|range| &range.table));
        let tables = (0u32..).map(TableNo).zip(&plan.tables);
        let requested = tables.filter(|(_, table)| names.contains(&table.source.full_name()));
        requested.map(|(no, _)| no).collect()
    }

    pub(crate) fn needs_sync(&self) -> bool {
        self.syncs.queue.request.is_some()
            || self.syncs.queue.has_new_target
            || self.stale_tables().next().is_some()
    }

    fn stale_table_failure(&self, table: TableNo) -> Failure {
        let plan = self.plan.as_ref().expect("a stale table is planned");
        let why = self.tables.state(table).why().unwrap_or("stale");
        let what = format!("table {} is {why}", plan.table(table).source.full_name());
        Failure::new(Code::Differences, what)
    }

    /// Returns the tables of a request, or the reason why the job cannot serve it.
    fn check_sync_request(&self, request: &SyncRequest) -> Result<BTreeSet<TableNo>, Failure> {
        let refuse = |what: String| Err(Failure::new(Code::WrongState, what));
        let is_replicating = self.is_within(Stage::Copying..=Stage::Verifying);
        if !is_replicating || !self.active_side().is_source() {
            return refuse(format!(
                "the job is {} and replicates no changes",
                self.phase()
            ));
        }
        if self.ending().is_some() || self.run.unfinished().is_some() {
            return refuse("the job is ending".to_owned());
        }
        let planned = self.plan.iter().flat_map(|plan| &plan.tables);
        let names = planned.map(|table| table.source.full_name());
        let numbers: BTreeMap<String, TableNo> = names.zip((0u32..).map(TableNo)).collect();
        let mut tables = BTreeSet::new();
        for range in &request.ranges {
            let name = &range.table;
            if !numbers.contains_key(name) {
                return refuse(format!("table {name} is not in the job's plan"));
            }
            let can_sync = |no: &&TableNo| {
                self.can_sync(**no) || (!range.keys.is_empty() && self.can_sync_listed_keys(**no))
            };
            let Some(no) = numbers.get(name).filter(can_sync) else {
                return refuse(format!("the job cannot sync table {name} in place"));
            };
            let state = self.tables.state(*no);
            if let Some(why) = state.why().filter(|_| state.is_beyond_sync()) {
                let what = format!("table {name} is not being replicated: {why}");
                let mut failure = Failure::new(Code::WrongState, what);
                if let Some(why) = self.cdc.reloads.failed.get(name) {
                    failure.what += &format!("; its reload failed: {}", why.what);
                    failure.add_remedies(self.failed_reload_remedies(name, why));
                }
                return Err(failure.fix("to repair the others, remove this table from the plan"));
            }
            tables.insert(*no);
        }
        Ok(tables)
    }

    fn queue_request(
        &mut self,
        request: SyncRequest,
        tables: BTreeSet<TableNo>,
    ) -> Result<(), Failure> {
        let has_failed = self.phase() == Phase::Failed;
        let step = self.syncs.running().map(|sync| sync.step);
        if has_failed && (self.stage < Stage::Following || step == Some(ResyncStep::Replaying)) {
            // The failed replay runs first, and would stop at the same change.
            let partial = request
                .ranges
                .iter()
                .find(|range| !request.only.is_empty() || !range.keys.is_empty());
            if let Some(range) = partial {
                let what = "the job has failed while catching up, so it can sync only whole tables";
                let reload = self.spec.reload_remedy(&range.table);
                return Err(Failure::new(Code::WrongState, what).remedy(reload));
            }
            for table in &tables {
                self.mark_stale(*table, StaleCause::Mismatch, "a repair was requested");
            }
        }
        for table in tables {
            self.tables.record(table, TableEvent::RetryDue);
        }
        let queue = &mut self.syncs.queue;
        queue.request = Some(request);
        queue.repaired.clear();
        (queue.outcome, queue.in_a_row) = (Some(SyncOutcome::default()), 0);
        if has_failed && self.syncs.mode() == Some(SyncMode::KeptPosition) {
            self.restart_sync();
        }
        Ok(())
    }

    /// Ends the request that the running sync serves, unless a newer one has replaced it.
    pub(super) fn finish_sync_request(&mut self) {
        let served = self.resync_mut().request.take();
        let Some(request) = served.filter(|_| self.syncs.queue.request.is_none()) else {
            return;
        };
        // A table may have been altered meanwhile.
        let skipped = self.check_sync_request(&request).err();
        let outcome = self.syncs.queue.outcome.get_or_insert_default();
        outcome.is_finished = true;
        outcome.failure = outcome.failure.take().or(skipped);
    }
}
