//! Rewrites the target rows that differ from the source; `resync_part` does so for a table sync.
//!
//! This file runs the range tasks of a repair job, which count the differences in a dry run and
//! after the job's sync.

pub(crate) mod cdc_route;
mod duplicate_keys;
pub(crate) mod missing_keys;
pub(crate) mod replaced_rows;
pub(crate) mod resync_part;
mod rewrite;
mod row_writer;
pub(crate) mod saved_rows;
mod snapshot_part;
mod staged_rows;
mod unmatched_rows;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::protocol::task::TaskResult;
use common::verify::{DifferenceCounts, RepairResult, TableRange};
use connector_base::{Error, Result};

pub(crate) use self::rewrite::rewrite_report;
use super::range_comparison::compare_range;
use super::range_hashing::RangeReader;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::row_scope;

pub(crate) async fn run(
    ctx: &TaskContext,
    number: u32,
    spec: Option<Box<TableRange>>,
) -> Result<TaskResult> {
    let Some(options) = ctx.job.spec.repair() else {
        return Box::pin(snapshot_part::run(ctx, number, spec)).await;
    };
    let Some(spec) = spec else {
        let what = "the repair task has no key range";
        return Err(Error::permanent(Code::Internal, what));
    };
    let no = find_table_number(ctx, &spec.table)?;
    let range = RangeReader::new(ctx, ctx.table(no)?, spec.key, spec.ranges, None)?;
    let (left, mismatches) = compare_range(&range).await?;
    let mut counts = DifferenceCounts::default();
    if options.dry_run {
        let keys = spec.keys.iter().map(String::as_str).collect();
        let selection = rewrite::Selection::new(&range, &options.only, keys);
        counts = resync_part::stale_rows(&range, &mismatches, &selection)
            .await?
            .counts;
    }
    Ok(TaskResult::Repaired(Box::new(RepairResult {
        inserted: counts.missing,
        updated: counts.different,
        deleted: counts.extra,
        left,
    })))
}

/// Fails if the extra rows may belong to another writer.
fn ensure_deletable(range: &RangeReader<'_>, counts: &DifferenceCounts) -> Result<()> {
    if counts.extra == 0 {
        return Ok(());
    }
    let action = "matching the source";
    row_scope::ensure_testable(range.ctx, &range.table, Code::TargetActive, action)
}

fn find_table_number(ctx: &TaskContext, name: &str) -> Result<TableNo> {
    let mut tables = (0u32..).zip(&ctx.plan()?.tables);
    let found = tables.find(|(_, table)| table.source.full_name() == name);
    found.map(|(no, _)| TableNo(no)).ok_or_else(|| {
        let what = format!("table {name} is missing on the source or on the target");
        Error::permanent(Code::RepairPlan, what)
    })
}
