//! After a new snapshot was taken: finds the copied partitions that differ from it. Those that cannot
//! be rewritten in place are discarded and copied again.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::copy::snapshot_state::SnapshotStep;
use crate::state::{Job, PartitionStage};
use common::base::error_code::{Code, Failure};
use common::base::id::{Millis, PartitionNo, TableNo};
use common::plan::partitioner::TableSplit;
use common::plan::{Plan, TablePlan};
use common::protocol::lease::Epoch;
use common::protocol::snapshot_task::{OutdatedPartitions, SnapshotTask};
use common::protocol::task::{ResolveUnit, TaskKind};
use common::row::digest::Digest;
use common::verify::planner::{ranges_apply_to_target, use_rowid_alias};

impl Job {
    /// Ends the transactions in flight, so that each partition is committed or absent, and rechecks the committed ones.
    pub(super) fn begin_rechecking(&mut self, now: Millis) -> SnapshotStep {
        if self.copy.snapshot.needs_recheck {
            let units = self.units.revoke_partitions(now);
            if !units.is_empty() {
                self.units.add_task(TaskKind::Resolve {
                    units,
                    drop_bookkeeping: false,
                    completes: false,
                    partitions: self.units.partitions().len() as u32,
                });
            }
            // An archive replays from one snapshot, so equal rows do not suffice.
            let mut unchecked = self.copied_by_table();
            unchecked.retain(|table, _| self.is_followed() && !self.rewrites_in_place(*table));
            self.add_rechecks(|table| !unchecked.contains_key(&table));
            let unchecked = unchecked.into_values().flatten();
            self.copy.snapshot.changed = unchecked.map(|(no, _)| no).collect();
        }
        SnapshotStep::Rechecking
    }

    /// Withdraws the commit decisions whose transactions the target has lost. These partitions are
    /// copied again, so a rewrite must not insert their rows. `outcomes` has one entry per unit.
    pub(crate) fn record_lost_commits(&mut self, units: &[ResolveUnit], outcomes: &[bool]) {
        for (unit, is_committed) in units.iter().zip(outcomes) {
            let partition = &self.units[unit.partition];
            if self.copy.snapshot.step == SnapshotStep::Rechecking
                && partition.epoch == unit.fence
                && matches!(partition.stage, PartitionStage::Committing { .. })
                && !is_committed
            {
                self.units
                    .set_partition_stage(unit.partition, PartitionStage::Waiting, Millis(0));
            }
        }
    }

    /// Returns the table that a recheck or rewrite task reads.
    pub(crate) fn rechecked_table(&self, kind: &TaskKind) -> Option<TableNo> {
        match (kind, kind.snapshot()) {
            (TaskKind::Repair { range, .. }, _) => self.units.table_of(PartitionNo(*range)),
            (_, Some(SnapshotTask::Recheck { partition, .. })) => self.units.table_of(*partition),
            _ => None,
        }
    }

    pub(super) fn add_rechecks(&mut self, is_selected: impl Fn(TableNo) -> bool) {
        self.copy.snapshot.changed.clear();
        for (_, copied) in self
            .copied_by_table()
            .into_iter()
            .filter(|(table, _)| is_selected(*table))
        {
            for (partition, _) in copied {
                self.add_snapshot_task(SnapshotTask::Recheck {
                    partition,
                    spec: None,
                });
            }
        }
    }

    pub(super) fn record_recheck(&mut self, no: PartitionNo, found: Digest) {
        let (Some(copied), Some(table)) = (self.committed_transaction(no), self.units.table_of(no))
        else {
            return;
        };
        let differs = copied.loaded.digest != found;
        if self.copy.snapshot.step == SnapshotStep::Rechecking && self.rewrites_in_place(table) {
            self.record_rewrite(table, no, found, differs);
        } else if differs {
            self.copy.snapshot.changed.insert(no);
        }
    }

    /// Makes the changed partitions wait for a new copy. Their rows stay listed as outdated until all Discard tasks are
    /// done, whatever happens to the snapshot or the job in between.
    pub(super) fn begin_discarding(&mut self) -> Result<SnapshotStep, Failure> {
        if let Some(plan) = self
            .plan
            .clone()
            .filter(|_| self.copy.snapshot.needs_recheck)
        {
            let changed = std::mem::take(&mut self.copy.snapshot.changed);
            let tables = self.copied_by_table().into_iter();
            let outdated: Vec<OutdatedPartitions> = tables
                .filter(|(table, _)| !self.rewrites_in_place(*table))
                .flat_map(|(table, copied)| outdated_groups(&plan, table, copied, &changed))
                .collect();
            let is_shared = |group: &&OutdatedPartitions| {
                plan.scope(&self.spec, plan.table(group.table))
                    .target
                    .is_unknown()
            };
            if let Some(first) = outdated.iter().find(is_shared) {
                return Err(cannot_replace(plan.table(first.table)));
            }
            self.dissolve_decided_groups();
            for group in &outdated {
                for (no, _) in &group.partitions {
                    self.reset_partition(group.table, *no);
                }
            }
            self.copy.snapshot.outdated.extend(outdated);
            self.copy.snapshot.needs_recheck = false;
            self.copy.snapshot.counted = None;
        }
        for outdated in self.copy.snapshot.outdated.clone() {
            self.add_snapshot_task(SnapshotTask::Discard {
                outdated,
                ranges: Vec::new(),
            });
        }
        self.add_rewrite_tasks();
        Ok(SnapshotStep::Discarding)
    }

    /// Returns the copied partitions of the tables that are read in the snapshot.
    fn copied_by_table(&self) -> BTreeMap<TableNo, Vec<(PartitionNo, Epoch)>> {
        let mut tables: BTreeMap<TableNo, Vec<_>> = BTreeMap::new();
        for (no, (table, ..)) in (0u32..)
            .map(PartitionNo)
            .zip(self.units.index().layout.iter())
        {
            if let Some(copied) = self.committed_transaction(no)
                && self.is_read_in_snapshot(*table)
            {
                tables.entry(*table).or_default().push((no, copied.txn));
            }
        }
        tables
    }

    fn reset_partition(&mut self, table: TableNo, no: PartitionNo) {
        self.copy.early.forget_table(table);
        if let PartitionStage::Committed { loaded, .. } = self.units[no].stage {
            let totals = &mut self.totals[table.0 as usize];
            totals.committed -= 1;
            totals.bytes -= loaded.bytes;
            totals.digest = totals.digest - loaded.digest;
        }
        self.units
            .set_partition_stage(no, PartitionStage::Waiting, Millis(0));
    }
}

/// Groups the partitions of one table that must be discarded, with one group per transaction.
fn outdated_groups(
    plan: &Plan,
    table: TableNo,
    copied: Vec<(PartitionNo, Epoch)>,
    changed: &BTreeSet<PartitionNo>,
) -> Vec<OutdatedPartitions> {
    // A digest that leaves a column out does not show that a partition is unchanged.
    let is_blind = plan.table(table).has_incomparable_column();
    let mut stale = copied.clone();
    stale.retain(|(no, _)| is_blind || changed.contains(no));
    if stale.is_empty() {
        return Vec::new();
    }
    let group = |partitions, key| OutdatedPartitions {
        table,
        partitions,
        key,
    };
    let key = target_key(plan, table);
    if plan.target.archive.is_some() {
        vec![group(stale, None)]
    } else if key.is_none() {
        // Neither pages nor a key that the target orders differently identify a partition's rows there.
        vec![group(copied, None)]
    } else if plan.target.engine.facts().keys.after_rows {
        // Without a primary key each DELETE scans the table.
        let key = key.filter(|_| stale.len() < copied.len());
        vec![group(stale, key)]
    } else {
        stale
            .into_iter()
            .map(|partition| group(vec![partition], key.clone()))
            .collect()
    }
}

/// The source's columns by which the ranges of a table's partitions select the same rows on the target.
pub(super) fn target_key(plan: &Plan, table: TableNo) -> Option<Vec<String>> {
    let mut table = plan.table(table).clone();
    use_rowid_alias(&mut table, plan.source.engine);
    match &table.split {
        TableSplit::Bucketed { columns, .. } if ranges_apply_to_target(plan, &table) => {
            Some(columns.clone())
        }
        _ => None,
    }
}

fn cannot_replace(table: &TablePlan) -> Failure {
    let what = format!(
        "the source snapshot was lost and table {} has changed since; with --target-mode append the copied rows \
         cannot be distinguished from other rows, so they cannot be replaced",
        table.source.full_name()
    );
    Failure::new(Code::SourceChanged, what)
        .fix("cancel the job, delete the rows that it appended, and run it again")
}
