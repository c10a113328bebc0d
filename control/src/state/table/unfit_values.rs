//! The tables of reverse replication with a value that the inactive side cannot store.
//!
//! Such a table stays stale while the others are replicated, and its sync is repeated at growing
//! intervals until the row has been corrected or deleted.

use std::collections::BTreeSet;

use super::state::TableEvent;
use crate::state::{Job, State};
use common::base::error_code::Failure;
use common::base::id::{JobId, Millis, TableNo};
use common::cdc::StaleCause;
use common::cutover::reverse_replication_plan::{may_change_values, needs_rounding};
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::table_sync::SyncMode;
use common::protocol::task::TaskKind;

const RETRY_DELAY_MIN_MS: u64 = 2_000;
const RETRY_DELAY_MAX_MS: u64 = 600_000;
/// The least ratio of a delay to the failed sync, which has read the table and held up the others.
const IDLE_RATIO: u64 = 4;

impl State {
    /// Ends the delays that have passed. Runs after every command.
    pub(super) fn end_retry_delays(&mut self) {
        let due = self
            .active_jobs()
            .flat_map(|(id, job)| job.due_retries(self.now).map(move |table| (id, table)));
        for (id, table) in Vec::from_iter(due) {
            self.existing_job(id)
                .tables
                .record(table, TableEvent::RetryDue);
        }
    }

    /// Returns the leases of the CDC tasks that must yield to a repeated sync. The state's clock
    /// advances only with a command, so the leader releases them.
    pub(crate) fn leases_before_retries(&self, now: Millis) -> impl Iterator<Item = Lease> {
        let due = self
            .active_jobs()
            .filter(move |(_, job)| job.due_retries(now).next().is_some());
        due.filter_map(|(id, job)| {
            let (no, task) = job
                .units
                .leased_tasks()
                .find(|(_, task)| task.kind.is_endless())?;
            Some(Lease {
                job: id,
                unit: WorkUnit::Task(no),
                epoch: task.epoch,
            })
        })
    }

    /// After a failback, lets job `new` sync the tables in which job `old` may have rounded values. The
    /// inactive side still has the unrounded ones, which later changes would not match.
    pub(crate) fn sync_rounded_tables(&mut self, old: JobId, new: JobId) {
        let old = &self.jobs[&old];
        let (Some(plan), Some(checkpoint), true) = (
            &old.plan,
            &old.cdc.checkpoint,
            old.spec.fed_side().is_source(),
        ) else {
            return;
        };
        let written = &checkpoint.touched | &plan.final_sync_tables();
        let tables = written
            .iter()
            .filter_map(|no| plan.tables.get(no.0 as usize));
        let names = BTreeSet::from_iter(
            tables
                .filter(|table| may_change_values(table))
                .map(|table| table.target.full_name()),
        );
        let job = self.existing_job(new);
        let Some(plan) = job.plan.clone() else { return };
        for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
            if names.contains(&table.source.full_name())
                && !plan.is_deferred(no)
                && plan.syncs_when_stale(&job.spec, table)
            {
                job.mark_stale(
                    no,
                    StaleCause::UnfitValue,
                    "reverse replication may have rounded its values",
                );
            }
        }
    }
}

impl Job {
    fn due_retries(&self, now: Millis) -> impl Iterator<Item = TableNo> + '_ {
        self.tables
            .due_retries(now)
            .filter(|_| !self.syncs.is_running())
    }

    /// Takes a table out of the running sync if one of its rows has caused the failure of the task.
    /// Returns whether it did.
    pub(crate) fn await_correction(
        &mut self,
        kind: &TaskKind,
        failure: &Failure,
        now: Millis,
    ) -> bool {
        let (Some(part), Some(plan)) = (kind.resync_part(), &self.plan) else {
            return false;
        };
        let (table, cause) = (part.table, self.sync_cause(part.table));
        let applies = self.syncs.mode() == Some(SyncMode::KeptPosition)
            && plan.awaits_correction(&self.spec, plan.table(table), failure)
            && (cause != Some(StaleCause::Requested) || failure.names_a_value());
        // Without a cause, another part of the table has failed first.
        if !applies || cause.is_none() {
            return applies;
        }
        if !self.mark_stale(table, StaleCause::UnfitValue.added_to(cause), &failure.what) {
            return false;
        }
        let prepared = self.sync_step().and_then(|(no, _)| self.units.task(no));
        let spent_ms = prepared.map_or(0, |task| now.since(task.assigned_at));
        let delay_ms = (RETRY_DELAY_MIN_MS << self.tables.history(table).failed_syncs.min(16))
            .min(RETRY_DELAY_MAX_MS)
            .max(IDLE_RATIO * spent_ms);
        self.tables
            .record(table, TableEvent::Unfit(now.plus(delay_ms)));
        if !self.requested_ranges().is_empty() {
            self.syncs.queue.outcome.get_or_insert_default().failure = Some(failure.clone());
        }
        true
    }

    /// Lets the tables that await a correction be synced without further delay.
    pub(crate) fn retry_unfit_tables(&mut self) {
        self.tables.record_for_all(TableEvent::RetryDue);
    }

    /// Returns whether a row that the inactive side cannot store keeps a table from being replicated.
    pub fn has_unfit_tables(&self) -> bool {
        self.describe_unfit_tables().next().is_some()
    }

    /// Describes each table that awaits a correction, with the row at fault and what to do.
    pub(crate) fn describe_unfit_tables(&self) -> impl Iterator<Item = String> + '_ {
        let tables = self.tables.with_history(|history| history.failed_syncs > 0);
        tables.filter_map(|no| self.describe_unfit_table(no))
    }

    fn describe_unfit_table(&self, no: TableNo) -> Option<String> {
        let table = self.plan.as_ref()?.table(no);
        let name = table.source.full_name();
        let Some(suspension) = self.tables.state(no).suspension() else {
            let state = "being synced again after an unfit value; wait for the result";
            return self
                .sync_cause(no)
                .map(|_| format!("table {name} is {state}"));
        };
        let mut text = format!(
            "table {name} is {}; the inactive side is the target of this replication: \
             correct or delete the row on the active side",
            suspension.why
        );
        if self.spec.fed_side().is_source() && needs_rounding(table) {
            text.push_str(", or add --accept 'reverse-rounding:*' if rounding makes it fit");
        }
        suspension.stale_cause().map(|_| text)
    }
}
