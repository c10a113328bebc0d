//! Groups of small tables that share one lease, one fence row and one transaction.
//!
//! Each table remains a partition with its own digest and ledger row. The group's **head** goes
//! through two-phase commit like any partition, while its **members** stay in
//! [`PartitionStage::Grouped`].
//!
//! Invariant: a group is dissolved only when none of the head's transactions is open or prepared on
//! the target. The ledger then shows the outcome for each member, as it does for any partition.

use crate::state::{DecidedTransaction, Job, PartitionStage, Rejected};
use common::base::error_code::Failure;
use common::base::id::{Millis, PartitionNo, TableNo};
use common::plan::LoadSummary;

impl Job {
    /// Forms the groups of a newly adopted plan.
    pub(crate) fn form_groups(&mut self) {
        let Some(plan) = self.plan.clone().filter(|_| self.spec.copies()) else {
            return;
        };
        for tables in &plan.strategy.table_groups {
            let ranges = tables.iter().map(|table| self.units.planned_of(*table));
            let partitions: Vec<PartitionNo> = ranges
                .flat_map(|(first, end)| first..end)
                .map(PartitionNo)
                .collect();
            for member in partitions.iter().skip(1) {
                let (head, loaded) = (partitions[0], LoadSummary::default());
                self.units.set_partition_stage(
                    *member,
                    PartitionStage::Grouped { head, loaded },
                    Millis(0),
                );
            }
        }
    }

    /// Stores what a prepared transaction loaded for each member, and returns the head's part.
    /// `loads` is in the order of [`Units::group_of`](crate::state::Units::group_of).
    pub(super) fn record_group_loads(
        &mut self,
        head: PartitionNo,
        loads: &[LoadSummary],
    ) -> Result<LoadSummary, Rejected> {
        let group = self.units.group_of(head);
        if group.len() != loads.len() {
            let (expected, reported) = (group.len(), loads.len());
            let what =
                format!("partition {head} copies {expected} tables, but {reported} were reported");
            return Err(Rejected::WrongState(what));
        }
        for (member, &loaded) in group.into_iter().zip(loads).skip(1) {
            self.units.set_partition_stage(
                member,
                PartitionStage::Grouped { head, loaded },
                Millis(0),
            );
        }
        Ok(loads[0])
    }

    /// Returns each partition of a prepared transaction with what was loaded for it.
    pub(crate) fn group_loads(
        &self,
        head: PartitionNo,
        head_load: LoadSummary,
    ) -> Vec<(PartitionNo, LoadSummary)> {
        let load_of = |no: PartitionNo| match self.units[no].stage {
            PartitionStage::Grouped { loaded, .. } => (no, loaded),
            _ => (no, head_load),
        };
        self.units.group_of(head).into_iter().map(load_of).collect()
    }

    /// Dissolves the groups with a Commit decision, so that their tables can be discarded
    /// separately. A Resolve task must have ended their transactions.
    pub(super) fn dissolve_decided_groups(&mut self) {
        for &(head, member) in &self.units.index().group_members.clone() {
            if let Some(decided) = self.committed_transaction(member) {
                self.units.raise_epoch(member, self.units[head].epoch);
                let stage = PartitionStage::Committing {
                    worker: None,
                    decided,
                };
                self.units.set_partition_stage(member, stage, Millis(0));
            }
        }
    }

    /// Returns the partition's transaction if it is committed or decided as Commit.
    pub(super) fn committed_transaction(&self, no: PartitionNo) -> Option<DecidedTransaction> {
        match self.units.partition(no)?.stage {
            PartitionStage::Committed { txn, loaded } => Some(DecidedTransaction { txn, loaded }),
            PartitionStage::Committing { decided, .. } => Some(decided),
            PartitionStage::Grouped { head, loaded } => {
                let txn = self.committed_transaction(head)?.txn;
                Some(DecidedTransaction { txn, loaded })
            }
            _ => None,
        }
    }

    /// Returns the table whose copy failed. For a group, it is known only if the failure names it.
    pub(crate) fn failed_table(&self, head: PartitionNo, failure: &Failure) -> Option<TableNo> {
        let group = self.units.group_of(head);
        if group.len() == 1 {
            return self.units.table_of(head);
        }
        let (plan, name) = (self.plan.as_ref()?, failure.table.as_ref()?);
        let mut tables = group.into_iter().filter_map(|no| self.units.table_of(no));
        tables.find(|table| plan.table(*table).source.full_name() == *name)
    }
}
