//! Repairs one key range of a target table to match the source, then compares it again.
//!
//! Differences are found as in a verify job. An interrupted repair can be repeated safely.

pub mod cdc_route;
pub mod lost_partitions;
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
use common::verify::deletion_limit::{self, PlannedChanges};
use common::verify::row_diff::RowMismatch;
use common::verify::{DifferenceCounts, DifferenceKind, RepairResult, TableRange};
use connector_base::{Error, Result};

pub use self::rewrite::rewrite_report;
use self::row_writer::RepairWriter;
use super::range_comparison::{FirstPass, compare_range};
use super::range_hashing::RangeReader;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::schema_drift;
use crate::task::row_scope;

pub async fn run(
    ctx: &TaskContext,
    number: u32,
    spec: Option<Box<TableRange>>,
) -> Result<TaskResult> {
    let Some(spec) = spec else {
        let what = "the repair task has no key range";
        return Err(Error::permanent(Code::Internal, what));
    };
    let JobPurpose::Repair(options) = &ctx.job.spec.purpose else {
        return match Box::pin(snapshot_part::run(ctx, number, *spec)).await {
            Err(error) => Err(Box::pin(schema_drift::explain_snapshot_error(ctx, error)).await),
            done => done,
        };
    };
    let no = find_table_number(ctx, &spec.table)?;
    let mut range = RangeReader::new(ctx, ctx.table(no)?, spec.columns, spec.ranges, None)?;
    let mut writer = RepairWriter::new(&range, number);
    // With unknown ownership no row is extra, and a differing row is overwritten only on request.
    let owns_target_rows =
        !range.scope.target.is_unknown() || options.only.contains(&DifferenceKind::Different);
    let selection = rewrite::Selection {
        classes: &options.only,
        key_hashes: spec.keys.iter().map(String::as_str).collect(),
    };
    let select = |mismatch: RowMismatch| {
        let is_owned = owns_target_rows || mismatch.class == DifferenceKind::Missing;
        (is_owned && selection.contains(&mismatch)).then_some(mismatch)
    };
    let needs_approval =
        !options.dry_run && ctx.job.extension.rewrite_stage == RewriteStage::Comparing;
    if needs_approval && options.ranges.len() > 1 {
        let found = Box::pin(FirstPass::read_rows(&range)).await?;
        let counts = found.mismatches.filter_map(select).await?.counts;
        ensure_deletable(&range, &counts)?;
        saved_rows::ensure_possible(&range, &counts)?;
        return Ok(rewrite::comparison_report(found.at_target, counts, None));
    }
    let (mut left, mismatches) = compare_range(&range).await?;
    let selected = mismatches.filter_map(select).await?;
    // The only range of a job knows the totals, which saves a pass.
    if needs_approval {
        let changes =
            PlannedChanges::new(left.at_target.rows, &selected.counts).of_some_ranges(&range.table);
        deletion_limit::check(&ctx.job.spec, [(&range.table, changes)]).map_err(Error::refused)?;
    }
    let mut note = None;
    if !options.dry_run && selected.counts.differing() > 0 {
        ensure_deletable(&range, &selected.counts)?;
        writer.fence().await?;
        let saves = saved_rows::is_required(ctx, &selected.counts);
        let outcome = Box::pin(rewrite::run(&mut range, writer, &selected, None, saves)).await;
        note = saved_rows::with_note(ctx, outcome)?;
        (left, _) = compare_range(&range).await?;
    }
    let result = TaskResult::Repaired(Box::new(RepairResult {
        inserted: selected.counts.missing,
        updated: selected.counts.different,
        deleted: selected.counts.extra,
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
