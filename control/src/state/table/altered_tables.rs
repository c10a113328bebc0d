//! Adopts the table plans that CDC and reloads have stored in the checkpoint, and counts them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::state::TableEvent;
use crate::state::{Job, TableTotals};
use common::base::id::TableNo;
use common::plan::TablePlan;
use common::plan::partitioner::TableSplit;
use common::schema::difference::{ChangeAction, TableChange, TableDifference};

impl Job {
    /// Updates the plan with the altered and new tables in the checkpoint. Partitions are
    /// unchanged.
    pub(crate) fn revise_plan_tables(&mut self) {
        let (Some(checkpoint), Some(plan)) = (&self.cdc.checkpoint, &self.plan) else {
            return;
        };
        let mut revised = BTreeMap::new();
        for (no, table) in &checkpoint.altered {
            let known = plan.tables.get(no.0 as usize);
            let table = TablePlan {
                split: known.map_or(TableSplit::Elsewhere, |known| known.split.clone()),
                ..table.with_later_acceptances(&self.spec)
            };
            if known != Some(&table) {
                revised.insert(*no, table);
            }
        }
        if revised.is_empty() {
            return;
        }
        for (no, table) in &revised {
            self.record_alteration(*no, table);
        }
        // Tasks on single tables use the revised plan instead of reading the checkpoint.
        self.revision += 1;
        self.replace_tables(revised);
    }

    pub(crate) fn replace_tables(&mut self, tables: BTreeMap<TableNo, TablePlan>) {
        if let Some(plan) = self.plan.as_mut().map(Arc::make_mut) {
            for (no, table) in &tables {
                plan.record_retired_items(*no, &table.target);
            }
            plan.replace_tables(tables);
            self.totals
                .resize(plan.tables.len(), TableTotals::default());
        }
        self.reindex();
    }

    fn record_alteration(&mut self, no: TableNo, table: &TablePlan) {
        let Some(plan) = &self.plan else {
            return;
        };
        let Some(known) = plan.tables.get(no.0 as usize) else {
            self.cdc.alterations.joining += 1;
            return;
        };
        let redefines = |change: &TableChange| {
            use TableChange::{DropNotNull, RenameTable, SetNotNull};
            change.changes_layout()
                || matches!(change, RenameTable | SetNotNull(_) | DropNotNull(_))
        };
        let on_target = TableDifference::by_name(plan.target.engine, &known.target, &table.target);
        if on_target.changes.iter().any(redefines) {
            self.tables.record(no, TableEvent::Redefined);
        }
        let on_source = TableDifference::by_name(plan.source.engine, &known.source, &table.source);
        if on_source.action() == ChangeAction::Ignore {
            return;
        }
        // The syncs of a series of deployments each have a new cause.
        self.syncs.queue.in_a_row = 0;
        self.tables.record(no, TableEvent::Altered);
        let alterations = &mut *self.cdc.alterations;
        let stored = self
            .cdc
            .checkpoint
            .as_ref()
            .and_then(|followed| followed.altered.get(&no));
        let is_reloaded = stored.is_some_and(|stored| stored.split == TableSplit::Elsewhere);
        alterations.counts.altered += u64::from(!is_reloaded);
        alterations.is_late |=
            self.cdc.checkpoints_when_idle && on_source.changes.iter().any(redefines);
        if self.spec.is_reverse() && known.source.place() != table.source.place() {
            let name = known.source.full_name();
            alterations.former_names.entry(no).or_insert(name);
        }
    }
}
