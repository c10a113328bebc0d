//! The two passes of a resync, adoption or repair. The first compares every part and writes nothing.
//! The second rewrites the parts that differ, once their deletions are known to be within the limit.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::record::record_fields;
use crate::state::{Job, Phase};
use common::base::error_code::Failure;
use common::base::id::TableNo;
use common::cdc::StaleCause;
use common::protocol::job_context::RewriteStage;
use common::protocol::task::{TaskKind, TaskResult};
use common::protocol::task_findings::TaskFindings;
use common::verify::RangeResult;
use common::verify::RewritePreview;
use common::verify::deletion_limit::{self, PlannedChanges};

/// The number of notes about saved rows, of which each worker host contributes one.
const NOTES_MAX: usize = 256;

/// What the first pass has found.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RewritePlan {
    /// Whether the job started the resync itself.
    pub is_automatic: bool,
    is_approved: bool,
    /// Whether the repairs of the job's adoption have ended, so that later resyncs rely on lineage.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_adopted: bool,
    /// The compared parts that await the second pass, by lane.
    differing: BTreeMap<u32, (TableNo, PlannedChanges)>,
    /// The totals of the compared parts that need no second pass.
    pub equal: BTreeMap<TableNo, PlannedChanges>,
    /// Where the workers have saved rows, in this or an earlier resync.
    notes: BTreeSet<String>,
}

record_fields!(RewritePlan {
    whole: is_automatic, is_approved, has_adopted, notes;
    nested: differing, equal;
});

impl RewritePlan {
    pub(crate) fn is_unused(&self) -> bool {
        *self == RewritePlan::default()
    }

    pub(crate) fn awaits_rewrite(&self, part: u32) -> bool {
        self.differing.contains_key(&part)
    }

    pub(crate) fn forget_part(&mut self, part: u32) {
        self.differing.remove(&part);
    }

    pub(crate) fn add_notes(&mut self, notes: &[String]) {
        if self.notes.len() < NOTES_MAX {
            self.notes.extend(notes.iter().cloned());
        }
    }
}

impl Job {
    /// Forgets the first pass.
    pub(crate) fn restart_rewrite(&mut self) {
        self.syncs.rewrite = RewritePlan {
            has_adopted: self.syncs.rewrite.has_adopted,
            notes: std::mem::take(&mut self.syncs.rewrite.notes),
            ..RewritePlan::default()
        };
    }

    pub(crate) fn rewrite_stage(&self) -> RewriteStage {
        if self.syncs.rewrite.is_approved || self.rewrite_overrides().allow_mass_delete {
            RewriteStage::Approved
        } else {
            RewriteStage::Comparing
        }
    }

    /// Records what a part's task reports besides its result; see [`RewriteStage`]. Returns the
    /// result, or `None` if the part awaits the second pass. Other tasks' results pass through.
    pub(crate) fn record_rewrite_report(
        &mut self,
        kind: &TaskKind,
        result: TaskResult,
        findings: &TaskFindings,
    ) -> Option<TaskResult> {
        self.syncs.rewrite.add_notes(findings.saved_rows.as_slice());
        let Some((part, table)) = kind.resync_part().map(|part| (part.lane, part.table)) else {
            return Some(result);
        };
        let changes =
            |found: &RangeResult| PlannedChanges::new(found.at_target.rows, &found.counts);
        if let TaskResult::Examined(found) = &result {
            self.syncs
                .rewrite
                .differing
                .insert(part, (table, changes(found)));
            return None;
        }
        if let Some(found) = &findings.compared {
            self.syncs
                .rewrite
                .equal
                .entry(table)
                .or_default()
                .merge(changes(found));
        }
        self.syncs.rewrite.differing.remove(&part);
        Some(result)
    }

    /// Approves the second pass if the first is complete, and returns whether it did. Call it when
    /// no task is running.
    pub(crate) fn review_rewrite(&mut self) -> Result<bool, Failure> {
        let rewrite = &self.syncs.rewrite;
        let is_due = !rewrite.is_approved
            && !rewrite.differing.is_empty()
            && self
                .pending_resync_parts()
                .all(|part| rewrite.awaits_rewrite(part.lane));
        if !is_due {
            return Ok(false);
        }
        let mut totals = rewrite.equal.clone();
        for (table, changes) in rewrite.differing.values() {
            totals.entry(*table).or_default().merge(*changes);
        }
        totals.retain(|table, _| self.limits_deletions(*table));
        let verdict = self.check_deletions(totals);
        if self.syncs.is_running() {
            // The parts stay pending, so a resumed job compares them again.
            self.syncs.rewrite.differing.clear();
        }
        verdict?;
        self.syncs.rewrite.is_approved = true;
        self.revision += 1;
        if self.phase() == Phase::Repairing && !self.syncs.is_running() {
            self.add_range_tasks();
        }
        Ok(true)
    }

    /// Makes a failed job compare its remaining parts again, because either side may have changed.
    pub(crate) fn withdraw_rewrite_approval(&mut self) {
        if std::mem::take(&mut self.syncs.rewrite.is_approved) {
            self.revision += 1;
        }
    }

    fn limits_deletions(&self, table: TableNo) -> bool {
        let cause = self.sync_cause(table);
        !self.tables.is_skipped(table)
            && match cause {
                // The rows of a table that is not replicated may all have changed since its copy.
                Some(StaleCause::LostPosition)
                    if !self.spec.adopt || self.syncs.rewrite.has_adopted =>
                {
                    self.plan.iter().all(|plan| !plan.is_deferred(table))
                }
                cause => cause.is_none_or(StaleCause::needs_safeguards),
            }
    }

    fn check_deletions(
        &self,
        totals: impl IntoIterator<Item = (TableNo, PlannedChanges)>,
    ) -> Result<(), Failure> {
        match &self.plan {
            Some(plan) if !self.rewrite_overrides().allow_mass_delete => {
                let totals = BTreeMap::from_iter(totals);
                let is_repair = self.spec.repair().is_some();
                let tables = (0u32..).map(TableNo).zip(&plan.tables).map(|(no, table)| {
                    let mut changes = totals.get(&no).copied().unwrap_or_default();
                    let cause = self.sync_cause(no);
                    if is_repair || cause == Some(StaleCause::Requested) {
                        changes = changes.of_some_ranges(table);
                    }
                    (table, changes)
                });
                deletion_limit::check(&self.spec, tables.clone())?;
                let is_preview = self.spec.preview() == Some(&RewritePreview::Adoption);
                if is_preview || (self.spec.adopt && !self.syncs.rewrite.has_adopted) {
                    deletion_limit::check_adoption(&self.spec, tables)?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Returns where rows were saved or, for a dry run, why the real run would stop.
    pub(crate) fn rewrite_notes(&self) -> Vec<String> {
        let is_repair = self.spec.repair().is_some();
        let is_dry_run = self.spec.preview().is_some() || (is_repair && self.spec.only_reads());
        if !is_dry_run {
            return self.syncs.rewrite.notes.iter().cloned().collect();
        }
        let totals = self.verdicts().map(|verdict| {
            let mut counts = verdict.counts;
            if is_repair {
                (counts.extra, counts.missing) = (verdict.deleted, verdict.inserted);
            }
            PlannedChanges::new(verdict.at_target.rows, &counts)
        });
        let refusal = self.check_deletions((0..).map(TableNo).zip(totals)).err();
        let mut notes = Vec::from_iter(
            refusal.map(|refusal| format!("{}; this requires --allow-mass-delete", refusal.what)),
        );
        if matches!(self.spec.preview(), Some(RewritePreview::Resync(_))) {
            let altered = self
                .verification
                .schema_changes
                .iter()
                .filter(|difference| difference.kind == "column");
            let altered = BTreeSet::from_iter(altered.map(|difference| &difference.object));
            notes.extend(altered.into_iter().map(|table| format!(
                "the columns of {table} differ; if the source has altered the table, the resync needs a \
                 reload, which drops the columns that only the target has"
            )));
        }
        notes
    }
}

impl crate::record::Record for PlannedChanges {}
