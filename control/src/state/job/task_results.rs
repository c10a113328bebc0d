//! Applies the result of a finished task to its job.

use crate::state::table::state::TableEvent;
use crate::state::{CopyConsistency, Job, Rejected};
use common::base::error_code::{Code, Failure};
use common::base::id::{PartitionNo, TableNo};
use common::protocol::recovery_task::RecoveryResult;
use common::protocol::task::{
    SecuredSource, TargetRangeScan, TaskKind, TaskResult, WriteDetectionResult,
};
use common::row::digest::Digest;

impl Job {
    /// Applies a task's result. Returns `Err` if the result does not match the kind of task, and
    /// `Ok(Err(_))` if it matches and fails the job.
    pub(super) fn apply_task_result(
        &mut self,
        kind: &TaskKind,
        result: TaskResult,
    ) -> Result<Result<(), Failure>, Rejected> {
        if matches!(kind, TaskKind::Follow { .. } | TaskKind::Release) {
            self.forget_abandoned_children();
        }
        let (result, findings) = result.split_findings();
        self.record_null_counts(kind, &findings);
        self.record_late_items(kind, &findings.omitted);
        let Some(result) = self.record_rewrite_report(kind, result, &findings) else {
            return Ok(Ok(()));
        };
        match (kind, result) {
            (TaskKind::Batch(members), TaskResult::Batch(results))
                if members.len() == results.len() =>
            {
                return Ok(self.apply_batch_results(members, results));
            }
            (TaskKind::Repair { .. }, TaskResult::Done) if self.spec.moves_rows() => {}
            (TaskKind::Repair { range, .. }, TaskResult::Rewritten(digests))
                if self.uses_snapshot() =>
            {
                self.record_rewritten_rows(PartitionNo(*range), &digests);
            }
            (TaskKind::Resolve { units, .. }, TaskResult::Committed(outcomes)) => {
                self.record_lost_commits(units, &outcomes);
            }
            (TaskKind::Key { table }, TaskResult::Done) if self.has_rewrites(*table) => {}
            (TaskKind::Key { table }, TaskResult::Done) => self.add_early_indexes(*table),
            (TaskKind::EarlyIndexes { table, .. }, TaskResult::Done) => {
                self.record_early_indexes(*table)
            }
            (TaskKind::Analyze { table }, TaskResult::Done) => self.record_statistics(*table),
            (TaskKind::ProbeWrites { table, .. }, TaskResult::Probed(found, horizon)) => {
                self.record_probe(*table, found, horizon)
            }
            (TaskKind::Verify { table, .. }, TaskResult::Digested(found))
                if self.is_optional(kind) =>
            {
                if self.record_digest(kind, found).is_ok() {
                    self.record_early_read_back(*table);
                }
            }
            (TaskKind::Resync(task), result) => self
                .apply_resync_result(task, result)
                .map_err(|result| unexpected_result(kind, &result))?,
            (TaskKind::FailOver(_), TaskResult::Recovered(result)) => match *result {
                RecoveryResult::FailedOver(source) => self.record_failover(source),
                _ => return Err(unexpected_result(kind, &TaskResult::Recovered(result))),
            },
            (TaskKind::Objects | TaskKind::CompareViews { .. }, TaskResult::Ported(statuses)) => {
                self.record_ported_objects(kind, statuses)
            }
            (TaskKind::Catalogue { .. }, TaskResult::Done) if self.spec.only_reads() => {}
            (TaskKind::Catalogue { .. }, TaskResult::Violations(tables))
                if self.spec.only_reads() =>
            {
                if let Some(findings) = self.kind.findings_mut() {
                    findings.record_violations(tables);
                }
            }
            (TaskKind::Drop { table }, TaskResult::Done) => {
                self.tables.record(*table, TableEvent::DroppedOnTarget)
            }
            (kind, result) => return self.apply_phase_result(kind, result),
        }
        Ok(Ok(()))
    }

    /// Applies the result of a single task that is neither early work nor part of a recovery.
    fn apply_phase_result(
        &mut self,
        kind: &TaskKind,
        result: TaskResult,
    ) -> Result<Result<(), Failure>, Rejected> {
        match (kind, result) {
            (TaskKind::Inspect { .. }, TaskResult::Inspected(catalog)) => {
                self.copy.write_counters = catalog.mark.clone();
                self.servers.expected.clone_from(&catalog.servers);
                self.catalog = Some(catalog);
            }
            (TaskKind::Settle { .. }, TaskResult::Settled(settled)) => {
                self.record_write_detection(settled)
            }
            (TaskKind::Verify { .. }, TaskResult::Digested(found)) => {
                return Ok(self.record_digest(kind, found));
            }
            (TaskKind::Verify { table, .. }, TaskResult::Cut(found)) if kind.wants_cut() => {
                self.add_target_range_verification(*table, &found);
            }
            (_, TaskResult::Cut(split)) if self.split_comparison(kind, &split) => {}
            (TaskKind::Index { table }, TaskResult::Done) => {
                self.totals[table.0 as usize].indexed = true;
            }
            (TaskKind::ForeignKeys { table }, TaskResult::Done) => {
                _ = self.notes.tables.remove(table)
            }
            (
                TaskKind::ForeignKeys { table } | TaskKind::Drop { table },
                TaskResult::Noted(notes),
            ) => _ = self.notes.tables.insert(*table, notes),
            (TaskKind::Create | TaskKind::Objects | TaskKind::TakeBack, TaskResult::Done) => {}
            (TaskKind::Release | TaskKind::LargeObjects { .. }, TaskResult::Done) => {}
            (TaskKind::Objects, TaskResult::Surveyed(found)) => {
                self.record_schema_changes(found.changed)
            }
            (TaskKind::Secure, TaskResult::Secured(start)) => self.record_secured(*start),
            (TaskKind::Follow { .. } | TaskKind::Drain(_), TaskResult::Followed(checkpoint)) => {
                return Ok(self.record_checkpoint(*checkpoint));
            }
            (TaskKind::Join(_), TaskResult::Followed(checkpoint)) => {
                self.record_table_swap(&checkpoint);
                return Ok(self.record_checkpoint(*checkpoint));
            }
            (TaskKind::Follow { .. }, TaskResult::Revised(checkpoint, objects)) => {
                self.revise_plan_objects(objects);
                return Ok(self.record_checkpoint(*checkpoint));
            }
            (TaskKind::Catalogue { .. }, TaskResult::Surveyed(found)) => {
                let checked = self.record_schema_check(found);
                return Ok(checked.and_then(|()| self.require_accepted_changes()));
            }
            (TaskKind::Compare { table, .. }, TaskResult::Compared(compared)) => {
                return Ok(self.record_comparison(*table, compared));
            }
            (TaskKind::Examine { range, .. }, TaskResult::Examined(found)) => {
                self.record_range_comparison(*range, *found);
            }
            (TaskKind::Repair { range, .. }, TaskResult::Repaired(done)) => {
                self.record_range_repair(*range, *done);
            }
            (TaskKind::Resolve { .. }, TaskResult::Resolved { .. })
            | (TaskKind::CountRows(_), TaskResult::Done) => {}
            (TaskKind::Cutover(step), result) => return self.apply_cutover_result(step, result),
            (TaskKind::Snapshot(task), result) if self.record_snapshot_result(task, &result) => {}
            (kind, result) => return Err(unexpected_result(kind, &result)),
        }
        Ok(Ok(()))
    }

    fn record_write_detection(&mut self, settled: WriteDetectionResult) {
        match settled {
            WriteDetectionResult::Unmoved => self.copy.consistency = CopyConsistency::Unmoved,
            WriteDetectionResult::Unknown if self.spec.allow_changing_source => {
                self.copy.consistency = CopyConsistency::Waived;
            }
            WriteDetectionResult::Unknown => self.add_source_rereads(),
        }
    }

    fn record_table_swap(&mut self, checkpoint: &common::cdc::Checkpoint) {
        self.cdc.reloads.failures_in_a_row = 0;
        self.reset_ported_objects();
        let dropped = checkpoint
            .joining
            .iter()
            .flat_map(|swap| &swap.foreign_keys);
        self.notes.dropped_foreign_keys.extend(dropped.cloned());
    }

    fn record_secured(&mut self, found: SecuredSource) {
        self.record_start_position(found.start, found.mark);
        if !found.outdated.is_empty() {
            self.reload_outdated_tables(&found.outdated);
        }
        if self.spec.adopt {
            self.begin_adoption();
        }
    }

    fn record_digest(&mut self, kind: &TaskKind, found: Digest) -> Result<(), Failure> {
        let TaskKind::Verify {
            table,
            at_source,
            expected,
            cut,
            ..
        } = kind
        else {
            return Ok(());
        };
        let totals = &mut self.totals[table.0 as usize];
        let (found, is_all) = match cut.as_deref() {
            Some(TargetRangeScan::Range { .. }) => {
                totals.read_back += found;
                (totals.read_back, totals.unread == 1)
            }
            _ => (found, true),
        };
        if is_all && found != *expected {
            return Err(self.digest_mismatch(*table, *at_source, *expected, found));
        }
        self.record_read_back(*table, *at_source);
        Ok(())
    }

    fn digest_mismatch(
        &self,
        table: TableNo,
        at_source: bool,
        expected: Digest,
        found: Digest,
    ) -> Failure {
        let plan = self.plan.as_ref().expect("verifying follows planning");
        let name = plan.table(table).source.full_name();
        let copied = match expected.rows {
            1 => "1 row was".to_owned(),
            rows => format!("{rows} rows were"),
        };
        if at_source {
            let what = format!(
                "table {name} changed on the source during the copy: {copied} copied, the \
                 source now has {}, and the checksums differ",
                found.rows
            );
            return Failure::new(Code::SourceChanged, what);
        }
        let noun = if found.rows == 1 { "row" } else { "rows" };
        let what = format!(
            "table {name}: {copied} copied and the target has {} {noun} (expected digest \
             {expected}, found {found})",
            found.rows
        );
        let mut failure = Failure::new(Code::Differences, what);
        failure.add_remedies(self.reload_remedy(table));
        failure
    }
}

fn unexpected_result(kind: &TaskKind, result: &TaskResult) -> Rejected {
    Rejected::WrongState(format!(
        "unexpected result {result:?} for task {}",
        kind.name()
    ))
}
