//! Rewrites the target rows that differ from the source; `resync_part` does so for a table sync.
//!
//! This file runs the range tasks of a repair job, which count the differences in a dry run and
//! after the job's sync.

pub mod cdc_route;
mod duplicate_keys;
pub mod missing_keys;
pub mod replaced_rows;
pub mod resync_part;
mod rewrite;
mod row_writer;
pub mod saved_rows;
mod snapshot_part;
mod staged_rows;
mod unmatched_rows;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::protocol::context_extension::RewriteStage;
use common::protocol::task::TaskResult;
use common::spec::job::JobPurpose;
use common::verify::{DifferenceCounts, RepairResult, TableRange};
use connector_base::{Error, Result};

pub use self::rewrite::rewrite_report;
use self::row_writer::RepairWriter;
use super::range_comparison::compare_range;
use super::range_hashing::RangeReader;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::row_scope;

pub async fn run(
    ctx: &TaskContext,
    number: u32,
    spec: Option<Box<TableRange>>,
) -> Result<TaskResult> {
    let JobPurpose::Repair(options) = &ctx.job.spec.purpose else {
        return Box::pin(snapshot_part::run(ctx, number, spec)).await;
    };
    let Some(spec) = spec else {
        let what = "the repair task has no key range";
        return Err(Error::permanent(Code::Internal, what));
    };
    let no = find_table_number(ctx, &spec.table)?;
    let mut range = RangeReader::new(ctx, ctx.table(no)?, spec.columns, spec.ranges, None)?;
    let (mut left, mismatches) = compare_range(&range).await?;
    let (mut counts, mut note) = (DifferenceCounts::default(), None);
    // A job that an older version planned has no sync.
    if options.dry_run || !ctx.plan()?.strategy.syncs_tables {
        let keys = spec.keys.iter().map(String::as_str).collect();
        let selection = rewrite::Selection::new(&range, &options.only, keys);
        let selected = resync_part::stale_rows(&range, &mismatches, &selection).await?;
        counts = selected.counts;
        if !options.dry_run && counts.differing() > 0 {
            ensure_deletable(&range, &counts)?;
            if ctx.job.extension.rewrite_stage == RewriteStage::Comparing {
                return Ok(rewrite::comparison_report(left.at_target, counts, None));
            }
            let mut writer = RepairWriter::new(&range, number);
            writer.fence().await?;
            let saves = saved_rows::is_required(ctx, &counts);
            let outcome = Box::pin(rewrite::run(&mut range, writer, &selected, None, saves)).await;
            note = saved_rows::with_note(ctx, outcome)?;
            (left, _) = compare_range(&range).await?;
        }
    }
    let result = TaskResult::Repaired(Box::new(RepairResult {
        inserted: counts.missing,
        updated: counts.different,
        deleted: counts.extra,
        left,
    }));
    Ok(rewrite_report(ctx, note, result))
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
