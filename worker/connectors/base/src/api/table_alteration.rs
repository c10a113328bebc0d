//! A request to change target tables in place.

use common::plan::TablePlan;
use common::schema::difference::TableDifference;
use common::schema::{SchemaObject, TableRef};
use serde::{Deserialize, Serialize};

/// The changes of one target table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TableAlteration {
    pub before: TablePlan,
    /// The nullability and the CHECK constraints of its target override those in the native DDL.
    pub after: TablePlan,
    /// The changes to make, in the target's names. Backfills are cells as the applier receives them.
    pub difference: TableDifference,
    /// The table partitions to drop with their rows. The rows of all others must be kept.
    pub dropped_partitions: Vec<String>,
    /// Whether a table sync follows. Only then may a conversion change values, or a column with an
    /// unknown backfill stay empty. Otherwise such a column gets its default, which must be constant.
    pub is_synced: bool,
}

impl TableAlteration {
    pub fn new(before: TablePlan, after: TablePlan, difference: TableDifference) -> Self {
        Self {
            before,
            after,
            difference,
            dropped_partitions: Vec::new(),
            is_synced: false,
        }
    }
}

/// Alterations that may depend on each other, such as those of a parent and its table partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SchemaAlteration {
    pub tables: Vec<TableAlteration>,
    /// The planned objects for the target, among them the types, sequences and functions that the
    /// new definitions need.
    pub objects: Vec<SchemaObject>,
    /// `Some` if the caller recreates triggers, policies and the named views afterwards, so that
    /// those that do not fit the new definitions may be dropped.
    pub recreated: Option<Vec<String>>,
    /// The job's copies of dropped tables. One whose name a renamed table needs gets another name.
    pub leftovers: Vec<TableRef>,
}
