//! Keeps the columns that only the target has out of reverse replication. They are outside the job's
//! scope, so their values stay on the target.

use serde::{Deserialize, Serialize};

use crate::spec::job::JobSpec;
use crate::spec::transform_rules::ColumnRule;

/// A column of a target table that its source table lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetOnlyColumn {
    /// The full name of the table on the target.
    pub table: String,
    pub name: String,
}

impl TargetOnlyColumn {
    pub fn new(table: &str, name: &str) -> TargetOnlyColumn {
        TargetOnlyColumn {
            table: table.to_owned(),
            name: name.to_owned(),
        }
    }
}

/// Adds the rules with which a reverse replication job omits `columns`. That job must not mirror the
/// schema.
pub fn omit(stream: &mut JobSpec, columns: &[TargetOnlyColumn]) {
    for column in columns {
        stream.rule_mut(&column.table).columns.push(ColumnRule {
            column: column.name.clone(),
            drop: true,
            ..ColumnRule::default()
        });
    }
}
