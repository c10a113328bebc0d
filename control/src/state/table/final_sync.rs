//! The final sync of the tables that the change log does not cover. It follows the last applied
//! change, in a cutover or at completion.

use std::collections::BTreeSet;

use crate::state::{Job, TaskStage};
use common::base::id::TableNo;
use common::cdc::StaleCause;
use common::plan::Plan;
use common::protocol::task::TaskKind;

impl Job {
    /// Returns the tables that `select` chooses from the plan, except dropped and suspended ones.
    fn present_tables(&self, select: fn(&Plan) -> BTreeSet<TableNo>) -> BTreeSet<TableNo> {
        let mut tables = self.plan.as_deref().map(select).unwrap_or_default();
        tables.retain(|table| !self.tables.is_skipped(*table));
        tables
    }

    /// Returns the tables that the job syncs when writes stop.
    pub(crate) fn final_sync_tables(&self) -> BTreeSet<TableNo> {
        self.present_tables(Plan::final_sync_tables)
    }

    fn has_task_after_last_change(&self, is_wanted: fn(&TaskKind) -> bool) -> bool {
        let tasks = self.units.task_list().iter().rev();
        tasks
            .take_while(|task| task.stage == TaskStage::Dropped || !task.kind.moves_target())
            .any(|task| is_wanted(task.kind.first_member()))
    }

    /// Adds the next tasks of the final sync. Returns false if it is finished or not needed.
    pub(crate) fn add_final_sync_step(&mut self) -> bool {
        let tables = self.final_sync_tables();
        if tables.is_empty() {
            return false;
        }
        if self.syncs.is_running() {
            return self.add_sync_step();
        }
        if self.has_task_after_last_change(|kind| matches!(kind, TaskKind::Resync(_))) {
            return false;
        }
        self.sync_without_replay(tables, StaleCause::Unlogged);
        self.syncs.is_running()
    }

    /// Adds the tasks for the foreign keys that have waited for the final sync. Returns false if
    /// there are none or they were already added.
    pub(crate) fn add_postponed_foreign_keys(&mut self) -> bool {
        let tables = if self.is_cutting_over() {
            // The cutover's own tasks add the other keys.
            self.present_tables(|plan| {
                &plan.tables_with_keys_after_sync() - &plan.tables_with_cutover_keys()
            })
        } else {
            self.present_tables(Plan::tables_with_postponed_keys)
        };
        if tables.is_empty()
            || !self.spec.creates_objects()
            || self.has_task_after_last_change(|kind| matches!(kind, TaskKind::ForeignKeys { .. }))
        {
            return false;
        }
        for table in tables {
            self.units.add_task(TaskKind::ForeignKeys { table });
        }
        true
    }
}
