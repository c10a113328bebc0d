//! Rewrites copied partitions in place so that they match a new snapshot.
//!
//! Invariant: a partition stays in `SnapshotState::rewrites` until all tasks have finished in one
//! snapshot. Nothing is copied meanwhile, so each task has the lane of the one that it replaces, and
//! fences it. The ledger keeps the digest of the copy.

use std::collections::BTreeSet;

use super::recopy_outdated_partitions::target_key;
use crate::state::{Job, PartitionStage};
use common::base::id::{Millis, PartitionNo, TableNo};
use common::plan::PartitionSpec;
use common::protocol::task::TaskKind;
use common::row::digest::Digest;
use common::verify::TableRange;

impl Job {
    /// Returns whether the table's changed partitions are rewritten rather than copied again.
    pub(super) fn rewrites_in_place(&self, no: TableNo) -> bool {
        self.plan.iter().any(|plan| {
            let table = plan.table(no);
            let owned = plan.scope(&self.spec, table).target;
            // The rewrite would delete every row as well, but with one scan per batch.
            let replaces_all_rows = table.target.primary_key.is_empty()
                && table.has_incomparable_column()
                && self.spec.makes_tables()
                && owned.is_all();
            // Live pages may have yielded a row several times.
            let is_unusable = table.split.reads_live_pages()
                || (self.is_followed() && self.tables.is_skipped(no));
            plan.target.archive.is_none()
                && !owned.is_unknown()
                && !replaces_all_rows
                && !is_unusable
        })
    }

    /// Returns whether nothing would show that a new target server lacks finished rewrites.
    pub(crate) fn has_unverifiable_rewrites(&self) -> bool {
        self.copy.snapshot.has_rewritten && !self.is_verifiable()
    }

    pub(crate) fn has_rewrites(&self, table: TableNo) -> bool {
        self.copy.snapshot.rewrites.contains_key(&table)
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
        let known = self.copy.snapshot.rewrites.get(&table);
        // A digest that leaves a column out does not show that a partition is unchanged.
        let is_blind = self
            .plan
            .iter()
            .any(|plan| plan.table(table).has_incomparable_column());
        if !differs && !is_blind && known.is_none_or(|partitions| !partitions.contains_key(&no)) {
            return;
        }
        let totals = self.totals[table.0 as usize];
        if known.is_none()
            && totals.committed < totals.partitions
            && self.builds_key_after_rows(table)
        {
            // Without its key, every batch would scan the table.
            self.units.add_task(TaskKind::Key { table });
        }
        self.copy
            .snapshot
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

    fn copied_partitions(&self, table: TableNo) -> impl Iterator<Item = PartitionNo> + '_ {
        let ((first, end), total) = (
            self.units.planned_of(table),
            self.units.partitions().len() as u32,
        );
        (first..end)
            .chain(total - self.units.split_count() as u32..total)
            .map(PartitionNo)
            .filter(move |no| {
                self.units.table_of(*no) == Some(table) && self.committed_transaction(*no).is_some()
            })
    }

    pub(super) fn add_rewrite_tasks(&mut self) {
        let mut rewrites = std::mem::take(&mut self.copy.snapshot.rewrites);
        rewrites.retain(|table, partitions| {
            partitions.retain(|no, _| self.committed_transaction(*no).is_some());
            // The replay learns of the new snapshot only from a partition that is copied in it.
            let total = self.totals[table.0 as usize].partitions as usize;
            let is_final = self.is_followed() && self.copied_partitions(*table).count() == total;
            // A table that was suspended meanwhile keeps its task, which then only fences.
            (!partitions.is_empty() && !is_final) || !self.rewrites_in_place(*table)
        });
        self.copy.snapshot.rewrites = rewrites;
        let mut heads = BTreeSet::new();
        for (table, partitions) in &self.copy.snapshot.rewrites {
            if self.is_rewritten_at_once(*table) {
                heads.insert(self.units.planned_of(*table).0);
            } else {
                heads.extend(partitions.keys().map(|no| no.0));
            }
        }
        for range in heads {
            self.units.add_task(TaskKind::Repair { range, spec: None });
        }
    }

    /// Returns the partitions that a rewrite task reads.
    fn rewritten_partitions(&self, head: PartitionNo) -> Option<Vec<PartitionSpec>> {
        let (plan, table) = (self.plan.as_ref()?, self.units.table_of(head)?);
        if !self.is_rewritten_at_once(table) {
            return Some(vec![self.partition_spec(head)?]);
        }
        let (changed, key) = (
            self.copy.snapshot.rewrites.get(&table)?,
            target_key(plan, table),
        );
        self.copied_partitions(table)
            .filter(|no| key.is_none() || changed.contains_key(no))
            .map(|no| self.partition_spec(no))
            .collect()
    }

    /// Records the digest of each range that a rewrite task has read. A table that snapshots do not
    /// cover may have changed since its recheck.
    pub(crate) fn record_rewritten_rows(&mut self, head: PartitionNo, ranges: &[Digest]) {
        let mut ranges = ranges.iter();
        for spec in self.rewritten_partitions(head).unwrap_or_default() {
            let mut digest = Digest::default();
            for range in ranges.by_ref().take(spec.ranges.len().max(1)) {
                digest += *range;
            }
            let partitions = self.copy.snapshot.rewrites.entry(spec.table).or_default();
            partitions.insert(spec.partition, digest);
        }
    }

    /// Returns the source rows of a rewrite task. Returns `None` if the table was suspended.
    pub(crate) fn rewritten_range(&self, head: PartitionNo) -> Option<TableRange> {
        let (plan, spec) = (self.plan.as_ref()?, self.partition_spec(head)?);
        let partitions = self
            .rewritten_partitions(head)
            .filter(|_| self.rewrites_in_place(spec.table))?;
        Some(TableRange {
            table: plan.table(spec.table).source.full_name(),
            key: spec.key,
            ranges: partitions
                .into_iter()
                .flat_map(|partition| partition.ranges)
                .collect(),
            keys: Vec::new(),
            target_key: target_key(plan, spec.table).unwrap_or_default(),
        })
    }

    /// Gives the rewritten partitions their new digests, against which the target is verified.
    pub(super) fn finish_rewrites(&mut self) {
        self.copy.snapshot.has_rewritten |= !self.copy.snapshot.rewrites.is_empty();
        for (table, partitions) in std::mem::take(&mut self.copy.snapshot.rewrites) {
            self.copy.early.forget_table(table);
            for (no, digest) in partitions {
                let mut stage = self.units[no].stage.clone();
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
                self.units.set_partition_stage(no, stage, Millis(0));
                self.units.count_rewrite();
            }
        }
    }
}
