//! The inventory of a job: that of its plan, and the omissions that tasks find later.

use crate::state::Job;
use common::base::error_code::Failure;
use common::cutover::{CutoverOperation, Side};
use common::plan::Plan;
use common::plan::loss_acceptance::{Accepted, LossAcceptance};
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::inventory::{Consequence, Inventory, Item, Reason};
use common::spec::job::JobSpec;
use common::verify::schema_drift_and_failures::drift_note;

/// The key in `ReportNotes::late_items` of what the job's final cleanup has found.
pub(super) const CLEANUP_ITEMS: &str = "cleanup";

impl Job {
    /// Returns what the job migrates, excludes and omits. Every report and verdict uses this list.
    pub fn inventory(&self) -> Inventory {
        let mut inventory = self.settled_inventory();
        let missing = self
            .verification
            .schema_changes
            .iter()
            .filter(|difference| difference.expected.is_some());
        inventory.extend(missing.map(|change| {
            let name = if change.name.is_empty() || change.name == change.object {
                change.object.clone()
            } else {
                format!("{} on {}", change.name, change.object)
            };
            let kind = change.kind.replace('_', " ");
            let definition = change.expected.as_deref().unwrap_or_default();
            let consequence = Consequence::of_definition(&kind, definition);
            Item::omitted(&kind, &name, Reason::ChangedLater, consequence)
                .with_note(drift_note(change))
        }));
        inventory
    }

    /// Returns the inventory without the schema changes that the job may still apply.
    fn settled_inventory(&self) -> Inventory {
        let mut inventory = self
            .plan
            .as_deref()
            .map(Plan::inventory)
            .unwrap_or_default();
        inventory.withdraw(self.notes.late_items.values().flatten().cloned());
        inventory
    }

    /// Stores the omissions that a task has found.
    pub(super) fn record_late_items(&mut self, kind: &TaskKind, items: &[Item]) {
        let task = match kind {
            TaskKind::Catalogue { .. } => "schema check".to_owned(),
            TaskKind::Cutover(step)
                if step.act == CutoverOperation::CheckDefinitions
                    && self.active_side().is_source() =>
            {
                "schema check".to_owned()
            }
            TaskKind::Cutover(step)
                if matches!(step.act, CutoverOperation::Disarm { side: Side::Target }) =>
            {
                "key validation".to_owned()
            }
            TaskKind::Cutover(step)
                if step.act == (CutoverOperation::Disarm { side: Side::Source }) =>
            {
                "source views".to_owned()
            }
            TaskKind::Cutover(step) if step.act == CutoverOperation::Arm => {
                "view refresh".to_owned()
            }
            TaskKind::Resolve { .. } => CLEANUP_ITEMS.to_owned(),
            TaskKind::Create => "creation".to_owned(),
            TaskKind::Objects => "objects".to_owned(),
            TaskKind::ForeignKeys { table } => format!("foreign keys {}", table.0),
            _ => return,
        };
        if items.is_empty() {
            self.notes.late_items.remove(&task);
        } else {
            self.notes.late_items.insert(task, items.to_vec());
        }
    }

    /// Adds the notes of the omissions that were found after planning.
    pub(crate) fn add_late_notes(&self, notes: &mut Vec<String>) {
        if let Some(plan) = self
            .plan
            .as_ref()
            .filter(|_| !self.notes.late_items.is_empty())
        {
            let mut inventory = plan.strategy.inventory.clone();
            inventory.extend(self.notes.late_items.values().flatten().cloned());
            inventory.render_notes(notes);
        }
    }

    fn lists_omissions(&self) -> bool {
        self.plan.iter().any(|plan| plan.strategy.lists_omissions)
    }

    /// Returns the job's options, which accept what Sterna 0.2 did not ask about if it planned the job.
    fn accepting_spec(&self) -> JobSpec {
        let mut spec = self.spec.clone();
        if self.plan.iter().any(|plan| !plan.strategy.gates_every_harm) {
            let codes = [
                Accepted::OmittedIntegrity,
                Accepted::ChangedResults,
                Accepted::UnknownEffect,
            ];
            spec.accept.extend(codes.map(|loss| LossAcceptance {
                loss,
                column: "*".to_owned(),
            }));
        }
        spec
    }

    /// Fails if an item that was found after planning needs acceptance. A cutover has its own check.
    pub(super) fn require_accepted_omissions(&self) -> Result<(), Failure> {
        if !self.lists_omissions() || self.is_cutting_over() {
            return Ok(());
        }
        self.settled_inventory()
            .require_acceptance(&self.accepting_spec())
    }

    /// Fails if the source has gained an item that needs acceptance. A snapshot does not include it.
    pub(super) fn require_accepted_changes(&self) -> Result<(), Failure> {
        if self.uses_snapshot() {
            return Ok(());
        }
        self.require_accepted_omissions()
    }

    /// Adds the check of the inventory to the prechecks of a cutover to the target.
    pub(crate) fn with_omissions_check(&self, mut result: TaskResult) -> TaskResult {
        if let TaskResult::Checked(found) = &mut result
            && self.lists_omissions()
            && self.active_side().is_source()
        {
            found.extend(self.settled_inventory().check(&self.accepting_spec()));
        }
        result
    }
}
