//! Repairs one key range of a target table to match the source, then compares it again.
//!
//! Differences are found in chunks, as in a verify job. In each chunk, extra and differing rows are
//! deleted before source rows are inserted, so a unique value can move between rows. Writes use the
//! CDC applier, which is fenced and checks every row count. An interrupted repair can be repeated
//! safely.

mod row_writer;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::limits::DIFFERENCES_PER_RANGE;
use common::protocol::task::TaskResult;
use common::spec::job::JobPurpose;
use common::verify::row_diff::RowMismatch;
use common::verify::{DifferenceKind, RangeResult, RepairOptions, RepairResult, TableRange};
use connector_base::{Error, Result};

use self::row_writer::{RepairOperation, RepairWriter};
use super::range_comparison::{self, RangeComparer};
use super::range_hashing::RangeReader;
use crate::runtime::work_unit_context::TaskContext;

pub async fn run(
    ctx: &TaskContext,
    number: u32,
    spec: Option<Box<TableRange>>,
) -> Result<TaskResult> {
    let (Some(spec), JobPurpose::Repair(options)) = (spec, &ctx.job.spec.purpose) else {
        let what = "the repair task has no key range";
        return Err(Error::permanent(Code::Internal, what));
    };
    let no = find_table_number(ctx, &spec.table)?;
    let range = RangeReader::new(ctx, ctx.table(no)?, spec.columns, spec.ranges, None)?;
    let mut repaired = RepairResult::default();
    let mut listed = Vec::new();
    let mut work: Option<RepairWriter<'_, '_>> = None;
    let mut comparison = RangeComparer::begin(&range).await?;
    while let Some(mismatches) = comparison.next().await? {
        let to_repair: Vec<RowMismatch> = { mismatches.iter() }
            .filter(|mismatch| should_repair(mismatch, options, &spec.keys))
            .copied()
            .collect();
        count_repairs(&mut repaired, &to_repair);
        let remaining = DIFFERENCES_PER_RANGE - listed.len();
        listed.extend(mismatches.into_iter().take(remaining));
        if options.dry_run || to_repair.is_empty() {
            continue;
        }
        let open = match work.take() {
            Some(open) => open,
            None => RepairWriter::open(&range, no, number).await?,
        };
        repair_chunk(work.insert(open), &to_repair).await?;
    }
    let was_repaired = work.is_some();
    drop(work);
    repaired.left = if was_repaired {
        range_comparison::compare_range(&range).await?
    } else {
        RangeResult {
            listed: range_comparison::describe_differences(&range, &listed).await?,
            ..comparison.summary
        }
    };
    Ok(TaskResult::Repaired(Box::new(repaired)))
}

fn count_repairs(repaired: &mut RepairResult, mismatches: &[RowMismatch]) {
    for mismatch in mismatches {
        match mismatch.class {
            DifferenceKind::Missing => repaired.inserted += mismatch.copies,
            DifferenceKind::Different => repaired.updated += mismatch.copies,
            DifferenceKind::Extra => repaired.deleted += mismatch.copies,
            DifferenceKind::Representation | DifferenceKind::InFlight => {}
        }
    }
}

fn find_table_number(ctx: &TaskContext, name: &str) -> Result<TableNo> {
    let mut tables = (0u32..).zip(&ctx.plan()?.tables);
    let found = tables.find(|(_, table)| table.source.full_name() == name);
    found.map(|(no, _)| TableNo(no)).ok_or_else(|| {
        let what = format!("table {name} is missing on the source or on the target");
        Error::permanent(Code::RepairPlan, what)
    })
}

fn should_repair(mismatch: &RowMismatch, options: &RepairOptions, keys: &[String]) -> bool {
    let class = match mismatch.class {
        DifferenceKind::Missing | DifferenceKind::Extra | DifferenceKind::Different => {
            mismatch.class
        }
        DifferenceKind::Representation | DifferenceKind::InFlight => return false,
    };
    let by_class = options.only.is_empty() || options.only.contains(&class);
    by_class && (keys.is_empty() || keys.contains(&format!("{:032x}", mismatch.key)))
}

async fn repair_chunk(writer: &mut RepairWriter<'_, '_>, mismatches: &[RowMismatch]) -> Result<()> {
    let with_class = |classes: &'static [DifferenceKind]| {
        mismatches
            .iter()
            .filter(move |mismatch| classes.contains(&mismatch.class))
    };
    let deletes = with_class(&[DifferenceKind::Extra, DifferenceKind::Different]);
    writer.run(RepairOperation::Delete, deletes).await?;
    let inserts = with_class(&[DifferenceKind::Missing, DifferenceKind::Different]);
    writer.run(RepairOperation::Insert, inserts).await?;
    writer.commit().await?;
    writer.throttle().await;
    Ok(())
}
