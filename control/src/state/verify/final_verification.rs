//! The final verification of a migration: first the schemas are compared, then the rows.

use std::sync::Arc;

use crate::state::{CopyConsistency, Intent, Job, Phase};
use common::base::error_code::Failure;
use common::base::id::TableNo;
use common::cdc::{Checkpoint, FollowMode, Position, StartPosition};
use common::plan::Plan;
use common::protocol::task::{CompareResult, SchemaCheckResult, TaskKind};
use common::verify::changed_rows::fits_single_scan;
use common::verify::{SchemaDifference, missing_key_constraints, schema_drift_and_failures};

impl Job {
    /// Starts the final verification with a check of the source's current catalog.
    pub(crate) fn add_final_verification(&mut self) {
        if !self.is_verifiable() {
            return;
        }
        if self.has_legacy_plan() {
            // The catalog cannot be compared with this plan, so the change log decides which tables changed.
            self.verification.unwritten = (0..self.totals.len() as u32).map(TableNo).collect();
            return self.add_verification_tasks();
        }
        let counters = self.copy.write_counters.clone();
        self.units.add_task(TaskKind::Catalogue { mark: counters });
    }

    /// Adds the row verification tasks after the schema check. Returns false if they were already
    /// added or there are no tables.
    pub(crate) fn add_row_verification(&mut self) -> bool {
        let last = self.units.live_tasks().last();
        if !last.is_some_and(|task| matches!(task.kind, TaskKind::Catalogue { .. })) {
            return self.repeat_on_replay_worker();
        }
        let before = self.units.task_list().len();
        self.add_verification_tasks();
        self.units.task_list().len() > before
    }

    /// Returns whether a source snapshot from the end of the replay can still serve the job.
    pub(crate) fn awaits_verification(&self) -> bool {
        (self.cdc.is_completing || self.plan.iter().any(|plan| plan.follow != FollowMode::Live))
            && self.plan.iter().any(|plan| plan.strategy.checks_columns)
            && self.intent == Intent::Run
            && self.ending().is_none()
            && !self.phase().is_ended()
            && self.phase() != Phase::CutOver
            && self.is_verifiable()
    }

    /// Compares the unconfirmed tables once more, in the only process that may have the replay's
    /// snapshot. Returns whether there are any.
    fn repeat_on_replay_worker(&mut self) -> bool {
        let Some((worker, false)) = self
            .verification
            .replay_worker
            .filter(|_| !self.verification.unconfirmed.is_empty())
        else {
            return false;
        };
        self.verification.replay_worker = Some((worker, true));
        for table in std::mem::take(&mut self.verification.unconfirmed) {
            let totals = &mut self.totals[table.0 as usize];
            (totals.written_since, totals.rows_compared) = (false, 0);
            self.add_table_comparison(table);
        }
        true
    }

    /// Adds tasks that read back every table. After CDC, neither the log nor the copy is trusted:
    /// all rows are compared with the current source, unless write counters or row versions show
    /// that they are unchanged.
    fn add_verification_tasks(&mut self) {
        self.verification.splits.clear();
        self.verification.unconfirmed.clear();
        self.verification.replay_worker = self
            .verification
            .replay_worker
            .map(|(worker, _)| (worker, false));
        for totals in self.totals.iter_mut() {
            totals.verified = false;
            totals.written_since = false;
            totals.rows_compared = 0;
        }
        let has_log = self.cdc.checkpoint.is_some() && self.cdc.start.is_some();
        for table in (0..self.totals.len() as u32).map(TableNo) {
            if has_log && self.tables.is_skipped(table) {
                // The table no longer exists on the source.
                continue;
            }
            if self.holds_copied_rows(table) || !(has_log || self.shares_table(table)) {
                self.add_table_verification(table, false);
                self.add_generated_comparison(table);
            } else {
                self.add_table_comparison(table);
            }
        }
    }

    /// Records that one part of a table was read again and matched the copy.
    pub(crate) fn record_read_back(&mut self, table: TableNo, at_source: bool) {
        let totals = &mut self.totals[table.0 as usize];
        totals.unread = totals.unread.saturating_sub(1);
        totals.verified |= !at_source && totals.unread == 0;
        self.add_generated_comparison(table);
    }

    /// Continues the final verification of a table that has been read back, because the digest of
    /// the copy does not cover generated columns, or rows that have changed their shard since.
    pub(super) fn add_generated_comparison(&mut self, table: TableNo) {
        let has_generated = |plan: &Arc<Plan>| {
            plan.strategy.checks_columns
                && plan
                    .table(table)
                    .with_generated_values(&self.spec)
                    .is_some()
        };
        if self.phase() == Phase::Verifying
            && self.totals[table.0 as usize].verified
            && (self.plan.iter().any(has_generated)
                || (self.spec.verifies_placement()
                    && !self.verification.unwritten.contains(&table)))
        {
            self.add_table_comparison(table);
        }
    }

    /// Adds the tasks that compare a table with the source.
    pub(super) fn add_table_comparison(&mut self, table: TableNo) {
        let (position, identity) = match self.cdc.checkpoint.as_ref().zip(self.cdc.start.as_ref()) {
            Some((checkpoint, start)) => (checkpoint.position.clone(), start.identity.clone()),
            None => (Position::default(), String::new()),
        };
        let at = StartPosition { position, identity };
        let is_single_scan = self.table_horizons(table).is_some()
            && self
                .monitoring
                .throttled
                .iter()
                .all(|throttle| throttle.reasons.is_empty())
            && self
                .plan
                .iter()
                .any(|plan| fits_single_scan(&self.spec, plan.table(table)));
        let parts = if self.has_legacy_plan() || is_single_scan {
            Vec::new()
        } else {
            self.verification_parts(table, false)
        };
        let parts = match parts.len() {
            0 | 1 => vec![None],
            _ => parts.into_iter().map(Some).collect(),
        };
        let totals = &mut self.totals[table.0 as usize];
        totals.unread = parts.len() as u32;
        totals.verified = false;
        for part in parts {
            self.units.add_task(TaskKind::Compare {
                table,
                at: at.clone(),
                part,
                spec: None,
                still: false,
            });
        }
    }

    /// Returns whether the table should have the digest of its copy, even after CDC.
    pub(crate) fn holds_copied_rows(&self, table: TableNo) -> bool {
        // A backup does not sync a deferred table, so it holds exactly the rows that were read.
        let is_as_read = self.spec.target.is_archive()
            && self.spec.copies()
            && self.plan.iter().any(|plan| plan.is_deferred(table));
        is_as_read || self.is_as_copied(table)
    }

    /// Returns whether the source table is unchanged since it was copied, according to the server's
    /// write counters, and the target table should have the digest of the copy.
    pub fn is_as_copied(&self, table: TableNo) -> bool {
        // The digest of the first copy does not apply to a table that was reloaded.
        let changed = |checkpoint: &Checkpoint| {
            checkpoint.touched.contains(&table) || checkpoint.altered.contains_key(&table)
        };
        let changed = self.cdc.checkpoint.as_ref().is_some_and(changed);
        self.verification.unwritten.contains(&table)
            && !changed
            && !self.plan.iter().any(|plan| plan.is_deferred(table))
            && !self.spec.has_rows()
            && !self.shares_table(table)
    }

    /// Records the result of the schema check. A table or column missing on one side is an error;
    /// other changes are only reported.
    pub(crate) fn record_schema_check(&mut self, found: SchemaCheckResult) -> Result<(), Failure> {
        self.record_table_growth(&found.grown_tables);
        self.verification.unwritten = found.unmoved;
        self.record_row_counts(&found.row_counts);
        self.record_schema_changes(found.changed);
        let plan = self
            .plan
            .as_deref()
            .expect("the schema check follows planning");
        let lost = schema_drift_and_failures::changes_affecting_data(
            &self.verification.schema_changes,
            plan,
            &self.spec,
        );
        if lost.is_empty() || self.snapshot_has_planned_schema() {
            self.record_missing_keys(found.missing_keys)
        } else {
            let missed: Vec<&str> = lost.iter().map(|one| one.object.as_str()).collect();
            let failure = schema_drift_and_failures::drift_failure(
                &lost,
                &plan.tables,
                &self.spec,
                self.is_followed(),
            );
            Err(self.with_reload_error(failure, &missed))
        }
    }

    /// Updates the plan's size estimates, from which the final comparison derives its parts and
    /// timeouts.
    fn record_table_growth(&mut self, grown_tables: &[(TableNo, u64, u64)]) {
        if grown_tables.is_empty() || self.phase() != Phase::Verifying {
            return;
        }
        let Some(plan) = &mut self.plan else { return };
        let plan = Arc::make_mut(plan);
        for (no, rows, bytes) in grown_tables {
            let Some(table) = plan.tables.get_mut(no.0 as usize) else {
                continue;
            };
            for schema in std::iter::once(&mut table.source).chain(table.shaped.as_mut()) {
                (schema.rows_estimate, schema.bytes_estimate) = (*rows, *bytes);
            }
        }
        self.revision += 1;
        self.reindex();
    }

    /// Records keys that the target lacks. They fail the final verification, but only cause a
    /// warning in a cutover, since the operator may have postponed them.
    fn record_missing_keys(&mut self, mut missing: Vec<SchemaDifference>) -> Result<(), Failure> {
        // For these tables, the report already explains which foreign keys could not be created.
        let tables = self
            .plan
            .iter()
            .flat_map(|plan| (0u32..).map(TableNo).zip(&plan.tables));
        let with_notes = tables.filter(|(no, _)| self.notes.tables.contains_key(no));
        let with_notes: Vec<String> = with_notes
            .map(|(_, table)| table.source.full_name())
            .collect();
        missing.retain(|key| key.kind != "foreign_key" || !with_notes.contains(&key.object));
        if let Some(plan) = self
            .plan
            .as_ref()
            .filter(|_| self.phase() != Phase::Verifying)
        {
            let postponed = plan.source_names(plan.tables_with_postponed_keys());
            missing.retain(|key| key.kind != "foreign_key" || !postponed.contains(&key.object));
        }
        if self.phase() == Phase::Verifying && !missing.is_empty() {
            return Err(missing_key_constraints::missing_keys_failure(
                &missing,
                &self.spec,
                self.is_followed(),
            ));
        }
        self.verification.schema_changes.extend(missing);
        Ok(())
    }

    /// Records the schema changes, except for tables dropped during CDC, which the target keeps.
    pub(crate) fn record_schema_changes(&mut self, mut changed: Vec<SchemaDifference>) {
        let dropped = self.tables_dropped_on_source();
        changed.retain(|change| change.kind != "table" || !dropped.contains(&change.object));
        let precedes_switch = self.is_cutting_over() || self.spec.mirrors_schema();
        if let Some(plan) = self.plan.as_ref().filter(|_| precedes_switch) {
            let later = plan.source_names(plan.tables_with_postponed_keys());
            changed.retain(|change| {
                change.kind != "foreign_key"
                    || change.found.is_some()
                    || !later.contains(&change.object)
            });
        }
        self.verification.schema_changes = changed;
    }

    /// Records a comparison. A differing row is an error unless it was written on the source after
    /// the target's checkpoint.
    pub(crate) fn record_comparison(
        &mut self,
        table: TableNo,
        compared: CompareResult,
    ) -> Result<(), Failure> {
        if compared.counts.in_flight > 0 {
            self.verification.unconfirmed.insert(table);
        }
        let totals = &mut self.totals[table.0 as usize];
        totals.rows_compared += compared.at_source.rows;
        let equal = compared.at_source == compared.at_target;
        if equal || compared.written_since {
            totals.unread = totals.unread.saturating_sub(1);
            totals.written_since |= !equal;
            totals.verified = totals.unread == 0 && !totals.written_since;
            return Ok(());
        }
        if matches!(
            self.copy.consistency,
            CopyConsistency::Snapshot | CopyConsistency::Waived
        ) && !self.is_followed()
        {
            // No change log shows whether the rows were written after the copy.
            return Ok(());
        }
        let plan = self.plan.as_ref().expect("verifying follows planning");
        let name = plan.table(table).source.full_name();
        let failure =
            schema_drift_and_failures::row_differences_failure(&name, &compared, &self.spec);
        Err(match compared.missed {
            Some(missed) => self.handle_missed_cascades(&missed, failure),
            None => failure,
        })
    }
}
