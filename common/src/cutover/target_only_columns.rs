//! Keeps the columns that only the target has out of reverse replication. They are outside the job's
//! scope, so their values stay on the target.

use super::TargetOnlyColumn;
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::ColumnRule;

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
