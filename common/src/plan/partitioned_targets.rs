//! Recognizes target tables that the user has partitioned. The job treats each as one table, and
//! reads and writes all its rows through the root.

use std::collections::BTreeMap;

use super::TablePlan;
use crate::schema::{CellForm, ExistingObjects, PartitionRole, TableRef, TableSchema};
use crate::spec::job::JobSpec;

impl TablePlan {
    /// Returns whether the target table has table partitions that are not tables of the job, or is a
    /// hypertable unlike its source.
    pub fn has_partitioned_target(&self) -> bool {
        if self.target.is_hypertable() {
            return !self.source.is_hypertable();
        }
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
    let roots: BTreeMap<TableRef, &TableSchema> = existing
        .iter()
        .flat_map(|existing| &existing.tables)
        .filter(|table| table.is_hypertable() || !spec.makes_tables())
        .chain(earlier.map(|table| &table.target))
        .filter(|table| table.is_hypertable() || table.member == Some(PartitionRole::Root))
        .map(|table| (table.place(), table))
        .collect();
    for TablePlan { target, .. } in tables {
        let Some(root) = roots.get(&target.place()) else {
            continue;
        };
        if target.member.is_some() || (root.is_hypertable() && target.is_hypertable()) {
            continue;
        }
        if root.is_hypertable() || target.is_hypertable() {
            target.native_options.clone_from(&root.native_options);
        }
        target.member.clone_from(&root.member);
        // The source's primary key need not include the partition key.
        target.native_key = None;
    }
}
