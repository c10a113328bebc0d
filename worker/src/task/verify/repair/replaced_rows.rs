//! Saves the rows of a table that a resync cannot compare with the source: one that it reloads, or
//! one with a column that the target converts. The target's old rows are compared with its new rows
//! instead, byte for byte, so that only the rows that change are kept.

use common::plan::TablePlan;
use common::schema::{Column, TableSchema};
use common::throttle::MonitoredSide;
use common::verify::DifferenceCounts;
use common::verify::checksum::RowHashes;
use common::verify::deletion_limit::{self, PlannedChanges};
use connector_base::{Error, Result};

use super::rewrite::{self, RowLocations};
use super::row_writer::RepairWriter;
use super::saved_rows;
use super::staged_rows::StagedRows;
use crate::runtime::saved_row_store::SavedRowKind;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::{TargetTables, unwritten_columns};
use crate::task::verify::hash_spool::HashSpool;
use crate::task::verify::mismatch_list::MismatchList;
use crate::task::verify::range_comparison::hash_side;
use crate::task::verify::range_hashing::{RangeReader, TargetHashing};

/// Applies the deletion limit to the swap of each pair of live and staging table, and saves the rows
/// that it would remove or change. Returns a note that says where, if there are any.
pub(crate) async fn before_swap(
    ctx: &TaskContext,
    tables: &[(&TablePlan, &TablePlan)],
) -> Result<Option<String>> {
    let overrides = ctx.job.spec.overrides;
    if tables.is_empty() || (overrides.allow_mass_delete && overrides.no_save_rows) {
        return Ok(None);
    }
    let existing = TargetTables::read(&*ctx.target()?, &ctx.job.spec).await?;
    let mut changes = Vec::new();
    for (live, staging) in tables {
        let Some(stored) = existing.find(live) else {
            continue;
        };
        let (old, new, has_key) = swap_readers(ctx, live, stored, staging)?;
        let (old_rows, old_hashes) = sorted_hashes(&old).await?;
        let (new_rows, new_hashes) = sorted_hashes(&new).await?;
        let found = MismatchList::from_row_hashes(&new_hashes, &old_hashes).await?;
        let counts = DifferenceCounts {
            extra: if has_key {
                found.counts.extra
            } else {
                old_rows.saturating_sub(new_rows)
            },
            ..DifferenceCounts::default()
        };
        changes.push((*live, PlannedChanges::new(old_rows, &counts)));
        check_limit(ctx, &changes[changes.len() - 1..])?;
        if !overrides.no_save_rows {
            let staging = StagedRows::read_differing(&old, MonitoredSide::Target, &found);
            let mut rows = Box::pin(staging).await?;
            let saving = save_lost(&old, &mut rows, &found, &new_hashes, SavedRowKind::Planned);
            Box::pin(saving).await?;
        }
    }
    // Table partitions also count together.
    check_limit(ctx, &changes)?;
    saved_rows::with_note(ctx, Ok(()))
}

fn check_limit(ctx: &TaskContext, changes: &[(&TablePlan, PlannedChanges)]) -> Result<()> {
    if ctx.job.spec.overrides.allow_mass_delete {
        return Ok(());
    }
    deletion_limit::check(&ctx.job.spec, changes.iter().copied()).map_err(Error::refused)
}

/// Returns readers of both tables that hash the columns of the `stored` live table, and whether the
/// staging table has the key's columns. A column that it lacks counts as NULL.
fn swap_readers<'a>(
    ctx: &'a TaskContext,
    live: &TablePlan,
    stored: &TableSchema,
    staging: &TablePlan,
) -> Result<(RangeReader<'a>, RangeReader<'a>, bool)> {
    let reader = |table: &TablePlan| RangeReader::whole_table(ctx, table.clone());
    let (mut old, mut new) = (reader(live)?, reader(staging)?);
    let is_same = |one: &Column, two: &Column| one.name.eq_ignore_ascii_case(&two.name);
    // The user may have dropped a column on the target too.
    let mut formats = live.rows().clone();
    (formats.columns, old.table.target.columns) =
        { live.rows().copied_columns().zip(live.written()) }
            .filter(|(_, column)| stored.columns.iter().any(|other| is_same(other, column)))
            .map(|(format, column)| (format.clone(), column.clone()))
            .unzip();
    old.table.shaped = Some(formats);
    old.target_only_columns = unwritten_columns(live, stored);
    let columns: Vec<Option<usize>> = { old.table.written().chain(&old.target_only_columns) }
        .map(|column| staging.written().position(|other| is_same(other, column)))
        .collect();
    let old_key = old.hasher().key_places().to_vec();
    let key: Option<Vec<usize>> = old_key.iter().map(|at| columns[*at]).collect();
    let key = key.unwrap_or_default();
    let has_key = !key.is_empty();
    old.target_hashing = all_columns(&old, if has_key { old_key } else { Vec::new() });
    new.target_hashing = TargetHashing::Exact { columns, key };
    Ok((old, new, has_key))
}

/// Like [`rewrite::run`], for a range whose rows are all rewritten. They are all saved until the
/// target shows which of them have changed.
pub(super) async fn rewrite_incomparable(
    range: &mut RangeReader<'_>,
    writer: RepairWriter<'_>,
    mismatches: &MismatchList,
    source_rows: Option<StagedRows>,
) -> Result<()> {
    let mut exact = range.clone();
    exact.target_only_columns = saved_rows::target_only_columns(range).await?;
    exact.target_hashing = all_columns(&exact, range.hasher().key_places().to_vec());
    let mut old_hashes = HashSpool::default();
    let hash = |row: RowHashes| {
        old_hashes.push([row.key, row.row, row.raw]);
        true
    };
    let mut old = Box::pin(StagedRows::read(&exact, MonitoredSide::Target, Some(hash))).await?;
    let all = old.locations().await?;
    let actions = [("overwritten", &all)];
    let saving = saved_rows::save(&exact, &mut old.file, &actions, SavedRowKind::Provisional);
    let provisional = Box::pin(saving).await?;
    let result = Box::pin(rewrite::run(range, writer, mismatches, source_rows, false)).await;
    // After any other error, a commit may still be in progress.
    if result
        .as_ref()
        .is_err_and(|error| !rewrite::is_rejection(error))
    {
        return result;
    }
    let old_hashes = old_hashes.into_sorted(|_| true).await?;
    let (_, new_hashes) = sorted_hashes(&exact).await?;
    let found = MismatchList::from_row_hashes(&new_hashes, &old_hashes).await?;
    let saving = save_lost(
        &exact,
        &mut old,
        &found,
        &new_hashes,
        SavedRowKind::Confirmed,
    );
    Box::pin(saving).await?;
    if let Err(error) = std::fs::remove_file(&provisional) {
        tracing::warn!(%error, file = %provisional.display(), "cannot remove provisionally saved rows");
    }
    result
}

fn all_columns(range: &RangeReader<'_>, key: Vec<usize>) -> TargetHashing {
    let width = range.hasher().width() + range.target_only_columns.len();
    let columns = (0..width).map(Some).collect();
    TargetHashing::Exact { columns, key }
}

/// Returns the number of target rows, and their hashes.
async fn sorted_hashes(range: &RangeReader<'_>) -> Result<(u64, HashSpool)> {
    let (sums, hashes) = Box::pin(hash_side(range, MonitoredSide::Target)).await?;
    Ok((sums.digest().rows, hashes.into_sorted(|_| true).await?))
}

/// Saves the `old` rows that `found` lists as extra or different.
async fn save_lost(
    range: &RangeReader<'_>,
    old: &mut StagedRows,
    found: &MismatchList,
    new_hashes: &HashSpool,
    kind: SavedRowKind,
) -> Result<()> {
    if found.counts.extra + found.counts.different == 0 {
        return Ok(());
    }
    let rows = Box::pin(RowLocations::find(found, &old.index, new_hashes, true)).await?;
    Box::pin(saved_rows::save(range, &mut old.file, &rows.lost(), kind)).await?;
    Ok(())
}
