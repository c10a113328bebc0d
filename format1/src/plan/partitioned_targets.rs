//! Recognizes target tables that the user has partitioned. The job treats each as one table, and
//! reads and writes all its rows through the root.

use super::TablePlan;
use crate::schema::{CellForm, PartitionRole};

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
