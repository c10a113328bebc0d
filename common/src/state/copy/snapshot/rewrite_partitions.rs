//! Rewrites copied partitions in place so that they match a new snapshot.
//!
//! Invariant: a partition stays in `SnapshotState::rewrites` until all tasks have finished in one
//! snapshot. Nothing is copied meanwhile, so each task has the lane of the one that it replaces, and
//! fences it. The ledger keeps the digest of the copy.

use std::collections::BTreeSet;

use super::recopy_outdated_partitions::target_key;
use crate::base::id::{Millis, PartitionNo, TableNo};
use crate::protocol::task::TaskKind;
use crate::row::digest::Digest;
use crate::state::{Job, PartitionStage};
use crate::verify::TableRange;

impl Job {
    /// Returns whether the table's rows can be compared in the snapshot, and addressed by their key.
    pub(super) fn rewrites_in_place(&self, no: TableNo) -> bool {
        self.plan.iter().any(|plan| {
            let table = plan.table(no);
            plan.snapshot
                && plan.strategy.syncs_tables
                && plan.target.archive.is_none()
                && plan.source.engine.dialect().marks(&table.source)
                && !table.source.primary_key.is_empty()
                && !table.target.primary_key.is_empty()
                && !table.has_incomparable_column()
                && !plan.scope(&self.spec, table).target.is_unknown()
        })
    }

    /// Returns whether nothing would show that a new target server lacks finished rewrites.
    pub(crate) fn has_unverifiable_rewrites(&self) -> bool {
        self.snapshot.has_rewritten && !self.is_verifiable()
    }

    pub(crate) fn has_rewrites(&self, table: TableNo) -> bool {
        self.snapshot.rewrites.contains_key(&table)
    }

    /// Records a partition's digest in the new snapshot. An interrupted rewrite may have changed the
    /// partition even if that digest is the copy's again.
    pub(super) fn record_rewrite(
        &mut self,
        table: TableNo,
        no: PartitionNo,
        found: Digest,
        differs: bool,
    ) {
        let known = self.snapshot.rewrites.get(&table);
        if !differs && known.is_none_or(|partitions| !partitions.contains_key(&no)) {
            return;
        }
        let totals = self.totals[table.0 as usize];
        if known.is_none()
            && totals.committed < totals.partitions
            && self.builds_key_after_rows(table)
        {
            // Without its key, every batch would scan the table.
            self.add_task(TaskKind::Key { table });
        }
        self.snapshot
            .rewrites
            .entry(table)
            .or_default()
            .insert(no, found);
    }

    /// Returns whether one task rewrites the table, because its partitions are no key ranges on the
    /// target, or may exchange unique values.
    fn is_rewritten_at_once(&self, table: TableNo) -> bool {
        self.plan.iter().any(|plan| {
            !self.spec.makes_tables()
                || plan
                    .table(table)
                    .target
                    .indexes
                    .iter()
                    .any(|index| index.unique)
                || target_key(plan, table).is_none()
        })
    }

    pub(super) fn add_rewrite_tasks(&mut self) {
        let mut heads = BTreeSet::new();
        for (table, partitions) in &self.snapshot.rewrites {
            if self.is_rewritten_at_once(*table) {
                heads.insert(self.planned_of(*table).0);
            } else {
                heads.extend(partitions.keys().map(|no| no.0));
            }
        }
        for range in heads {
            self.add_task(TaskKind::Repair { range, spec: None });
        }
    }

    /// Returns the source rows of a rewrite task. Its `keys` are the columns by which the ranges
    /// select the target's rows; if there are none, it concerns all of them.
    pub(crate) fn rewritten_range(&self, head: PartitionNo) -> Option<TableRange> {
        let (plan, mut spec) = (self.plan.as_ref()?, self.partition_spec(head)?);
        let (table, key) = (spec.table, target_key(plan, spec.table));
        if self.is_rewritten_at_once(table) {
            let changed = self.snapshot.rewrites.get(&table)?;
            let partitions = (0..self.partitions.len() as u32)
                .map(PartitionNo)
                .filter(|no| {
                    self.table_of(*no) == Some(table)
                        && self.committed_transaction(*no).is_some()
                        && (key.is_none() || changed.contains_key(no))
                });
            let specs = partitions.filter_map(|no| self.partition_spec(no));
            spec.ranges = specs.flat_map(|it| it.ranges).collect();
        }
        Some(TableRange {
            table: plan.table(table).source.full_name(),
            columns: spec.columns,
            ranges: spec.ranges,
            keys: key.unwrap_or_default(),
        })
    }

    /// Gives the rewritten partitions their new digests, against which the target is verified.
    pub(super) fn finish_rewrites(&mut self) {
        self.snapshot.has_rewritten |= !self.snapshot.rewrites.is_empty();
        for (table, partitions) in std::mem::take(&mut self.snapshot.rewrites) {
            self.early.forget_table(table);
            for (no, digest) in partitions {
                let mut stage = self.partitions[no.0 as usize].stage.clone();
                match &mut stage {
                    PartitionStage::Committed { loaded, .. } => {
                        let totals = &mut self.totals[table.0 as usize];
                        totals.digest = totals.digest - loaded.digest;
                        totals.digest += digest;
                        loaded.digest = digest;
                    }
                    PartitionStage::Committing { decided, .. }
                    | PartitionStage::Leased {
                        decided: Some(decided),
                        ..
                    } => decided.loaded.digest = digest,
                    _ => continue,
                }
                self.set_partition_stage(no, stage, Millis(0));
                self.redone += 1;
            }
        }
    }
}
