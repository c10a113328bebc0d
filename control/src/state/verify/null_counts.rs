//! Checks the NULLs that were read back from the target against the source's own counts.
//!
//! A task wraps its result with the digests of these counts: `Batch([Digested, result])` for a
//! read-back, and `Batch([Batch(tables), result])` for a count of the source, in which a table that
//! was not counted is `Done`.

use crate::state::Job;
use common::base::error_code::{Code, Failure};
use common::protocol::snapshot_task::SnapshotTask;
use common::protocol::task::TaskKind;
use common::protocol::task_findings::TaskFindings;

impl Job {
    pub(crate) fn record_null_counts(&mut self, kind: &TaskKind, findings: &TaskFindings) {
        let counts_source = matches!(kind.snapshot(), Some(SnapshotTask::Count { .. }))
            || (matches!(kind, TaskKind::Catalogue { .. }) && self.is_followed());
        if counts_source {
            self.verification
                .nulls
                .source
                .clone_from(&findings.source_nulls);
        }
        if let (TaskKind::Verify { table, .. }, Some(nulls)) = (kind, findings.target_nulls) {
            *self.verification.nulls.target.entry(*table).or_default() += nulls;
        }
    }

    /// Checks the tables that have been read back. With CDC, a write during the count can explain a
    /// mismatch, so the table is compared instead. Returns whether that added tasks.
    pub(crate) fn check_null_counts(&mut self) -> Result<bool, Failure> {
        let before = self.units.task_list().len();
        let Some(plan) = self.plan.clone() else {
            return Ok(false);
        };
        for (no, counted) in self.verification.nulls.source.clone() {
            let found = self
                .verification
                .nulls
                .target
                .get(&no)
                .copied()
                .unwrap_or_default();
            if found == counted
                || !self
                    .totals
                    .get(no.0 as usize)
                    .is_some_and(|totals| totals.verified)
            {
                continue;
            }
            if self.is_followed() {
                if self.is_as_copied(no) {
                    self.verification.unwritten.remove(&no);
                    self.copy.early.forget_table(no);
                    self.add_table_comparison(no);
                }
            } else if !(plan.table(no).has_filter()
                || self.shares_table(no)
                || self.may_be_inconsistent(no))
            {
                self.totals[no.0 as usize].verified = false;
                let what = format!(
                    "table {}: the NULL counts of its columns differ from those in the source \
                     snapshot (total: {} on the target, {} on the source)",
                    plan.table(no).source.full_name(),
                    found.rows,
                    counted.rows
                );
                return Err(Failure::new(Code::RowCountMismatch, what));
            }
        }
        Ok(self.units.task_list().len() > before)
    }
}
