//! The failures and requests that make a table stale. CDC tasks report further causes in their
//! checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::TablePhase;
use super::state::TableEvent;
use crate::state::{Intent, Job, Phase, Stage, State, Task};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, TableNo};
use common::base::limits::FINAL_SCHEMA_CHECKS_MAX;
use common::cdc::StaleCause;
use common::cdc::foreign_key_cascade::Cascades;
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::table_sync::SyncMode;
use common::protocol::task::TaskKind;
use common::schema::log_gap::LogGap;
use common::spec::job::exact_pattern;

impl State {
    /// Serves a reload request by a sync for the tables that cannot or need not be swapped. Returns
    /// false, and changes nothing, if there is no such table.
    pub(crate) fn reload_in_place(&mut self, id: JobId, patterns: &[String]) -> bool {
        let Ok(id) = self.syncing_job(id) else {
            return false;
        };
        let job = self.existing_job(id);
        let has_failed = job.phase() == Phase::Failed && job.stage >= Stage::Copying;
        let is_ending = job.ending().is_some() || job.run.unfinished().is_some();
        if is_ending
            || job.intent == Intent::Cancel
            || !(has_failed || job.phase() == Phase::Following)
        {
            return false;
        }
        let (code, why) = (
            job.failure().map(|failure| failure.code),
            "a reload was requested",
        );
        let Some(rest) = job.sync_instead_of_reload(patterns, code, why) else {
            return false;
        };
        if has_failed {
            if !rest.is_empty() {
                job.queue_reload(rest, why);
            }
            job.intent = Intent::Run;
            self.resume(id);
        } else {
            job.cdc.reloads.queue(rest);
        }
        true
    }

    /// Leaves the rest of a table's copy to a sync if a unique value has moved between two of its
    /// partitions. Returns whether it did.
    pub(crate) fn sync_conflicting_copy(&mut self, lease: Lease, failure: &Failure) -> bool {
        let now = self.now;
        let (Some(job), WorkUnit::Partition(no)) = (self.jobs.get_mut(&lease.job), lease.unit)
        else {
            return false;
        };
        let is_stale = failure.code == Code::ReplayMismatch
            && job.failed_table(no, failure).is_some_and(|table| {
                job.mark_stale(table, StaleCause::UniqueConflict, &failure.what)
            });
        if is_stale {
            job.units.forget_failures(no);
            job.units.unassign_partition(no, now);
        }
        is_stale
    }
}

impl Job {
    /// Suspends a table until the job has synced it. Returns false, and changes nothing, if the job
    /// cannot do that by itself.
    pub(crate) fn mark_stale(&mut self, table: TableNo, cause: StaleCause, detail: &str) -> bool {
        let is_possible = self.can_sync(table);
        if is_possible {
            self.tables
                .record(table, TableEvent::BecameStale(cause, detail));
        }
        is_possible
    }

    /// Marks as stale the tables matching `patterns` that are better synced than swapped after a
    /// failure with `code`. Returns the patterns that remain to be reloaded, unless it marked none.
    pub(super) fn sync_instead_of_reload(
        &mut self,
        patterns: &[String],
        code: Option<Code>,
        why: &str,
    ) -> Option<Vec<String>> {
        let plan = self
            .plan
            .clone()
            .filter(|_| code != Some(Code::SchemaDrift) && !patterns.is_empty())?;
        // If the sync itself has failed, the target's definition may be the cause.
        let is_about_rows = matches!(code, Some(Code::ReplayMismatch | Code::LogUnusable))
            && !self.syncs.is_running();
        let spec = self.spec_with_includes(patterns);
        let mut names = spec.choose(
            plan.source.engine,
            plan.tables.iter().map(|table| &table.source),
        );
        let matched = names.len();
        for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
            let name = table.source.full_name();
            let is_unaltered = !self.tables.state(no).is_beyond_sync();
            // Other failures may need a new definition, and the swap then looks for foreign rows.
            let may_be_shared =
                table.has_filter() && matches!(code, None | Some(Code::Differences));
            if names.contains(&name)
                && is_unaltered
                && (is_about_rows || may_be_shared || !plan.may_rebuild(&self.spec, no))
                && plan.syncs_when_stale(&self.spec, table)
                && self.mark_stale(no, StaleCause::Mismatch, why)
            {
                names.remove(&name);
            }
        }
        if names.len() == matched {
            return None;
        }
        let ((mut rest, _), is_chosen) = (self.split_added(patterns), spec.chooser());
        let new = self.tables.new.iter().filter(|name| is_chosen(name));
        rest.extend(names.iter().chain(new).map(|name| exact_pattern(name)));
        Some(rest)
    }

    /// Leaves a table that the source has altered during its copy or sync to the next sync. The replay
    /// that precedes that sync alters the target. Returns false if the table needs a reload instead.
    pub(crate) fn alter_before_sync(&mut self, table: TableNo, why: &str) -> bool {
        if self.tables.state(table).is_postponed() {
            // Another part of the table has failed first.
            return true;
        }
        // A bulk load is faster than the sync of a table that lacks most of its rows.
        let totals = self.totals[table.0 as usize];
        let applies = !self.may_rebuild(table)
            || self
                .syncs
                .mode()
                .map_or(2 * totals.committed >= totals.partitions, |mode| {
                    mode == SyncMode::KeptPosition
                });
        let cause = StaleCause::SchemaChange.added_to(self.sync_cause(table));
        let is_repeated = self.tables.history(table).awaits_alteration;
        let is_stale = applies && !is_repeated && self.mark_stale(table, cause, why);
        if is_stale && self.syncs.is_running() {
            self.tables.record(table, TableEvent::Postponed);
        }
        is_stale
    }

    /// Handles the tables of a sync that its `Hold` step has not resumed, because they were altered.
    /// `covered` has the tables with which the step began.
    pub(super) fn postpone_altered_tables(&mut self, covered: &BTreeMap<TableNo, StaleCause>) {
        let mut altered = Vec::from_iter(self.stale_tables().map(|(no, _)| no));
        altered.retain(|no| {
            covered
                .get(no)
                .is_some_and(|cause| *cause != StaleCause::Requested)
        });
        for table in altered {
            let why = "the table was altered or dropped while it was stale";
            if !self.alter_before_sync(table, why) {
                self.tables.record(table, TableEvent::Failed(why));
            }
        }
    }

    /// Leaves the `stale` tables with unique conflicts to the sync that runs when writes stop.
    pub(super) fn defer_conflicting_tables(&mut self, stale: &BTreeMap<TableNo, StaleCause>) {
        let Some(plan) = self.plan.as_mut().filter(|_| self.spec.may_defer_tables()) else {
            return;
        };
        let conflicting = stale
            .iter()
            .filter(|(_, cause)| **cause == StaleCause::UniqueConflict);
        for name in plan.source_names(conflicting.map(|(no, _)| *no)) {
            let gaps = &mut Arc::make_mut(plan).strategy.assigned_log_gaps;
            gaps.entry(name).or_insert(LogGap::MovingUniqueValues);
        }
    }

    /// Falls back to a swap for the tables whose reload in place has found them altered.
    pub(super) fn reload_altered_mismatches(&mut self, covered: &BTreeMap<TableNo, StaleCause>) {
        let altered = covered.iter().filter(|(no, cause)| {
            **cause == StaleCause::Mismatch && self.table_phase(**no) == TablePhase::Suspended
        });
        let altered = BTreeSet::from_iter(altered.map(|(no, _)| *no));
        self.reload_outdated_tables(&altered);
    }

    /// Marks `tables` as stale because verification has found a difference that a missed cascade
    /// can explain. Returns whether it did.
    pub(super) fn sync_missed_cascades(&mut self, tables: &BTreeSet<TableNo>, why: &str) -> bool {
        let mut has_marked = false;
        for table in tables {
            // Another writer may have caused the difference, so the safeguards apply.
            has_marked |= self.mark_stale(*table, StaleCause::Mismatch, why);
        }
        has_marked
    }

    /// Returns whether the final verification has failed on tables that the job syncs before it
    /// verifies again.
    pub(crate) fn recovers_by_sync(&self, failure: &Failure) -> bool {
        let is_check = |task: &&Task| matches!(task.kind, TaskKind::Catalogue { .. });
        failure.code == Code::Differences
            && self.phase() == Phase::Verifying
            && self.needs_sync()
            && (1..FINAL_SCHEMA_CHECKS_MAX)
                .contains(&self.units.task_list().iter().filter(is_check).count())
    }

    /// Adds to the untraced tables, and decides again which cascades the job reproduces.
    pub(crate) fn add_untraced_children(&mut self, children: Option<BTreeSet<String>>) {
        let conflicting = self.reported_stale(StaleCause::CascadeConflict);
        let (Some(plan), Some(children)) = (&mut self.plan, children) else {
            return;
        };
        let plan = Arc::make_mut(plan);
        let before = plan.strategy.clone();
        plan.strategy
            .untraced_children
            .get_or_insert_default()
            .extend(children);
        plan.defer_cascades(&self.spec, &conflicting);
        self.revision += u32::from(plan.strategy != before);
    }

    fn reported_stale(&self, cause: StaleCause) -> BTreeSet<TableNo> {
        let stale = self
            .tables
            .stale()
            .filter(|(_, stale)| stale.cause == cause);
        stale.map(|(no, _)| no).collect()
    }

    /// Records in the plan what CDC has found out about cascades, so that one sync suffices.
    pub(super) fn revise_cascades(&mut self) {
        use StaleCause::{CascadeConflict, ChangedCascade, UntracedCascade};
        let [untraced, changed, conflicting] = [UntracedCascade, ChangedCascade, CascadeConflict]
            .map(|cause| self.reported_stale(cause));
        if !(untraced.is_empty() && changed.is_empty() && conflicting.is_empty()) {
            let children = self.plan.as_ref().map(|plan| plan.source_names(untraced));
            self.add_untraced_children(children);
        }
    }

    /// Records that the cascades from tables that were excluded after planning are not reproduced.
    pub(super) fn record_excluded_parents(&mut self) {
        let plan = self.plan.as_ref();
        let children = plan
            .filter(|plan| plan.strategy.untraced_children.is_some())
            .map(|plan| {
                let (excluded, cascades) = (self.excluded(), Cascades::of(&plan.tables));
                let keys = cascades
                    .keys()
                    .iter()
                    .filter(|key| excluded.contains_key(&key.parent));
                plan.source_names(keys.map(|key| key.child))
            });
        self.add_untraced_children(children.filter(|children| !children.is_empty()));
    }
}
