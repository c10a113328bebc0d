//! Limits the comparison after CDC to the rows that either side has changed, according to the row
//! versions of the servers. The change log is not trusted.
//!
//! The source's *horizon* precedes the copy, and the target's precedes a read-back that matched the
//! copy. A row whose version is older than its side's horizon is *unchanged*, and therefore equals
//! the copied row with its key. Rows that are unchanged on both sides are equal.

use crate::base::limits::SMALL_TABLE_BYTES;
use crate::cdc::FollowMode;
use crate::plan::{Plan, TablePlan};
use crate::schema::CellForm;
use crate::spec::job::JobSpec;

/// Returns whether the job may compare only the changed rows of a table: a large one with a primary
/// key, whose target is an exact copy.
pub fn is_eligible(plan: &Plan, spec: &JobSpec, table: &TablePlan) -> bool {
    let key = &table.source.primary_key;
    plan.strategy.compares_changed_rows
        && !matches!(plan.follow, FollowMode::Off | FollowMode::Live)
        && plan.source.engine.dialect().has_row_versions()
        && plan.source.archive.is_none()
        && plan.target.archive.is_none()
        && spec.makes_tables()
        && spec.reload.is_none()
        && !spec.is_sharded()
        && table.source.bytes_estimate >= SMALL_TABLE_BYTES
        && table.form == CellForm::Native
        && table.rule.is_none()
        && table.shaped.is_none()
        && !key.is_empty()
        && *key == table.change_key()
        && *key == table.target.primary_key
        && plan.log_gap(table).is_none()
        && !plan.is_shared(table)
        && table.with_generated_values(spec).is_none()
}

/// Returns whether one task may find all changed rows of a table. A sequential scan is the cheapest
/// and needs no separate count, but throttling cannot interrupt it.
pub fn fits_single_scan(spec: &JobSpec, table: &TablePlan) -> bool {
    const PARTITIONS_MAX: u64 = 8;
    table.source.bytes_estimate / PARTITIONS_MAX <= spec.partition_bytes
}
