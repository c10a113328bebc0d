//! Repairs one key range of a target table to match the source, then compares it again.
//!
//! Differences are found as in a verify job and repaired in chunks. In each chunk, extra and
//! differing rows are deleted before source rows are inserted, so a unique value can move between rows. Writes use the
//! CDC applier, which is fenced and checks every row count. An interrupted repair can be repeated
//! safely.

pub mod resync_part;
mod row_writer;
mod staged_rows;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::protocol::task::TaskResult;
use common::spec::job::JobPurpose;
use common::verify::row_diff::RowMismatch;
use common::verify::{DifferenceKind, RepairOptions, RepairResult, TableRange};
use connector_base::{Error, Result};

use self::row_writer::{RepairOperation, RepairWriter};
use self::staged_rows::StagedRows;
use super::mismatch_list::MismatchList;
use super::range_comparison::compare_range;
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
    let (mut left, mismatches) = compare_range(&range).await?;
    let select = |mismatch| should_repair(&mismatch, options, &spec.keys).then_some(mismatch);
    let selected = mismatches.filter_map(select).await?;
    if !options.dry_run && selected.counts.differing() > 0 {
        let writer = RepairWriter::open(&range, no, number).await?;
        repair_rows(&range, writer, &selected).await?;
        (left, _) = compare_range(&range).await?;
    }
    Ok(TaskResult::Repaired(Box::new(RepairResult {
        inserted: selected.counts.missing,
        updated: selected.counts.different,
        deleted: selected.counts.extra,
        left,
    })))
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

async fn repair_rows(
    range: &RangeReader<'_>,
    mut writer: RepairWriter<'_, '_>,
    mismatches: &MismatchList,
) -> Result<()> {
    let (mut old, mut new) = StagedRows::read_both(range, mismatches).await?;
    let (mut old_index, mut new_index) = (old.index.cursor(), new.index.cursor());
    let mut chunks = mismatches.chunks();
    while let Some(chunk) = chunks.next().await? {
        writer
            .run(
                RepairOperation::Delete,
                &chunk,
                &mut old.file,
                &mut old_index,
            )
            .await?;
        writer
            .run(
                RepairOperation::Insert,
                &chunk,
                &mut new.file,
                &mut new_index,
            )
            .await?;
        writer.commit().await?;
        writer.throttle().await;
    }
    Ok(())
}
