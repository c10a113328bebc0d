//! Handles tables that were dropped on the source during CDC. The target keeps them by default.
//! With `--dropped drop`, they are dropped one at a time after everything else is complete and
//! verified.

use std::collections::BTreeSet;

use crate::state::Job;
use common::base::id::TableNo;
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::spec::job::DroppedTablePolicy;

impl Job {
    /// Returns the tables to drop from the target on completion. Returns none if the target is the
    /// active side.
    pub fn to_drop(&self) -> BTreeSet<TableNo> {
        let is_over = self.is_finished();
        if self.spec.dropped == DroppedTablePolicy::Keep
            || !self.active_side().is_source()
            || is_over
        {
            return BTreeSet::new();
        }
        let excluded = self.excluded();
        self.tables
            .gone()
            .filter(|no| !self.tables.is_dropped_on_target(*no))
            .filter(|no| !self.is_replaced(*no) && !excluded.contains_key(no))
            .collect()
    }

    /// Returns whether a current source table has the same target name as this dropped table, and
    /// so has replaced it. The target may ignore case in names.
    pub fn is_replaced(&self, no: TableNo) -> bool {
        let Some(plan) = &self.plan else {
            return false;
        };
        let Some(old) = plan.tables.get(no.0 as usize).map(|table| &table.target) else {
            return false;
        };
        let (names, folds) = (&plan.target.engine.facts().names, plan.target.folds_names);
        let numbered = (0u32..).map(TableNo).zip(&plan.tables);
        let mut existing = numbered.filter(|(no, _)| !self.tables.state(*no).is_gone());
        existing.any(|(_, TablePlan { target, .. })| {
            target.schema == old.schema && names.alike_tables(&target.name, &old.name, folds)
        })
    }

    /// Adds a task to drop the next table, or returns false if none remains. Referencing tables go
    /// first, because not every engine can drop a foreign key separately.
    pub(crate) fn add_drop(&mut self) -> bool {
        let Some(plan) = &self.plan else {
            return false;
        };
        let tried = |no: &TableNo| {
            let task = TaskKind::Drop { table: *no };
            self.units.live_tasks().any(|other| other.kind == task)
        };
        let left: Vec<TableNo> = { self.to_drop().into_iter() }
            .filter(|no| !tried(no))
            .collect();
        let is_referred_to = |no: TableNo| {
            let name = &plan.table(no).target.name;
            let others = left.iter().filter(|other| **other != no);
            let mut keys = others.flat_map(|other| &plan.table(*other).target.foreign_keys);
            keys.any(|key| key.references_table == *name)
        };
        let free = left.iter().find(|no| !is_referred_to(**no));
        let next = free.or(left.first()).copied();
        next.is_some_and(|table| {
            self.units.add_task(TaskKind::Drop { table });
            true
        })
    }
}
