//! Recognizes target tables that the user has partitioned. The job treats each as one table, and
//! reads and writes all its rows through the root.

use std::collections::BTreeSet;

use super::TablePlan;
use crate::schema::{CellForm, ExistingObjects, PartitionRole, TableRef};
use crate::spec::job::JobSpec;

impl TablePlan {
    /// Returns whether the target table has table partitions that are not tables of the job.
    pub fn has_partitioned_target(&self) -> bool {
        self.target.member == Some(PartitionRole::Root)
            && (self.form == CellForm::Canonical || self.source.member.is_none())
    }
}

/// Marks the `tables` whose target is partitioned according to the target's catalog or, when a table
/// is planned again, to its earlier plan in `others`.
pub(super) fn mark(
    tables: &mut [TablePlan],
    existing: Option<&ExistingObjects>,
    others: &[TablePlan],
    spec: &JobSpec,
) {
    if spec.staging().is_some() {
        return;
    }
    let earlier = others.iter().filter(|table| table.has_partitioned_target());
    let roots: BTreeSet<TableRef> = existing
        .iter()
        .filter(|_| !spec.makes_tables())
        .flat_map(|existing| &existing.tables)
        .chain(earlier.map(|table| &table.target))
        .filter(|table| table.member == Some(PartitionRole::Root))
        .map(|table| table.place())
        .collect();
    for TablePlan { target, .. } in tables {
        if target.member.is_none() && roots.contains(&target.place()) {
            target.member = Some(PartitionRole::Root);
            // The source's primary key need not include the partition key.
            target.native_key = None;
        }
    }
}
