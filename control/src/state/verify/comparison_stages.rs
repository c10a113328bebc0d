//! The stages of a job that compares key ranges, with one task for each.
//!
//! ```text
//! comparison, assessment   Verifying
//! repair                   Creating ─▶ Repairing
//! dry run of a repair      Repairing
//! ```

use std::collections::BTreeSet;

use crate::state::job::lifecycle::NextStep;
use crate::state::{Findings, Job, Kind, Stage, Task, TaskStage};
use common::base::id::TableNo;
use common::cdc::StaleCause;
use common::protocol::task::TaskKind;
use common::spec::job::JobPurpose;

impl Job {
    /// Numbers the ranges of a new plan, and returns the first stage. A repair that writes first
    /// creates its metadata tables.
    pub(crate) fn plan_ranges(&mut self) -> Stage {
        self.units.reset_partitions(0);
        self.verification.splits.clear();
        self.reindex();
        let ranges = self.ranges().into_iter();
        let tables = ranges.filter_map(|range| self.table_of_range(range));
        let planned = Findings::new(self.totals.len(), tables);
        if let Some(findings) = self.kind.findings_mut() {
            *findings = planned;
        }
        match self.kind {
            Kind::Repair(_) if self.spec.only_reads() => Stage::Repairing,
            Kind::Repair(_) => Stage::Creating,
            _ => Stage::Verifying,
        }
    }

    pub(crate) fn begin_comparison_stage(&mut self) {
        if self.spec.only_reads() {
            self.add_range_tasks();
        } else if self.stage == Stage::Creating {
            self.units.add_task(TaskKind::Create);
        }
    }

    pub(crate) fn next_comparison_step(&mut self) -> NextStep {
        let stage = self.stage;
        match stage {
            Stage::Creating => NextStep::Enter(Stage::Repairing),
            Stage::Verifying if self.add_row_counts(Job::counts_after_verify) => NextStep::Continue,
            Stage::Verifying if self.add_key_validation() => NextStep::Continue,
            Stage::Repairing if !self.spec.only_reads() && self.add_repair_step() => {
                NextStep::Continue
            }
            _ => NextStep::Complete,
        }
    }

    /// Adds the tasks that compare the job's ranges and views.
    pub(crate) fn add_range_tasks(&mut self) {
        self.add_unfinished_ranges();
        self.add_view_comparison();
    }

    fn add_unfinished_ranges(&mut self) {
        let done: BTreeSet<u32> = { self.units.task_list().iter() }
            .filter(|task| task.stage == TaskStage::Done)
            .flat_map(|task| task.kind.members())
            .filter_map(TaskKind::range)
            .collect();
        let repairs = matches!(self.kind, Kind::Repair(_));
        for range in self.ranges() {
            if done.contains(&range) && !self.syncs.rewrite.awaits_rewrite(range) {
                continue;
            }
            self.units.add_task(if repairs {
                TaskKind::Repair { range, spec: None }
            } else {
                TaskKind::Examine {
                    range,
                    spec: None,
                    pace: None,
                }
            });
        }
    }

    /// Starts the next step of a repair job: sync, keys, comparison. Returns false once all are done.
    fn add_repair_step(&mut self) -> bool {
        if self.syncs.latest.is_none() {
            let names =
                BTreeSet::from_iter(self.requested_ranges().iter().map(|range| &range.table));
            let planned = self.plan.iter().flat_map(|plan| &plan.tables);
            let tables: Vec<TableNo> = (0u32..)
                .zip(planned)
                .filter(|(_, table)| names.contains(&table.source.full_name()))
                .map(|(no, _)| TableNo(no))
                .collect();
            self.sync_without_replay(tables, StaleCause::Requested);
            return true;
        }
        let has_keys =
            |task: &Task| task.kind == TaskKind::Objects && task.stage == TaskStage::Done;
        let repairs_schema = self
            .spec
            .repair()
            .is_some_and(|repair| repair.repairs_schema);
        if repairs_schema && !self.units.task_list().iter().any(has_keys) {
            self.units.add_task(TaskKind::Objects);
            return true;
        }
        self.batched(Job::add_unfinished_ranges);
        !self.step_is_done()
    }

    /// Adds the task that evaluates the target's constraints in an assessment, or its foreign keys once
    /// a full verification has found all rows equal. Returns whether the task was added.
    fn add_key_validation(&mut self) -> bool {
        let Some(plan) = &self.plan else {
            return false;
        };
        let is_wanted = match (&self.kind, &self.spec.purpose) {
            // A CDC job validates its own keys.
            (Kind::Comparison(findings), JobPurpose::Verify(options)) => {
                let mut targets = plan.tables.iter().map(|table| &table.target);
                options.following.is_none()
                    && options.sample_permille.is_none()
                    && options.columns.is_empty()
                    && targets.any(|target| !target.foreign_keys.is_empty())
                    && findings.are_all_equal()
            }
            (kind, _) => matches!(kind, Kind::Assessment(_)),
        };
        let is_check = |task: &Task| matches!(task.kind, TaskKind::Catalogue { .. });
        let is_due =
            is_wanted && plan.target.archive.is_none() && !self.units.live_tasks().any(is_check);
        if is_due {
            self.units.add_task(TaskKind::Catalogue { mark: None });
        }
        is_due
    }
}
