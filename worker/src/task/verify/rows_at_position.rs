//! Verifies in-flight rows against the values that they had on the source at the target's position.
//!
//! The first later change of a row shows whether the row existed and, if the log has old rows, its
//! values. Other rows are read from the [replay's snapshot](super::replay_snapshot).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use common::base::id::TableNo;
use common::cdc::net_changes::OwnedRow;
use common::cdc::{ChangeCounts, ChangeOp};
use common::throttle::MonitoredSide;
use common::verify::DifferenceKind;
use common::verify::checksum::{RowChecksummer, RowHashes};
use common::verify::row_diff::{RowMismatch, RowMultiset};
use connector_base::Result;

use super::hash_spool::HashSpool;
use super::in_flight_changes::{self, AppliedState, PriorRow, hash_row};
use super::mismatch_list::rows_with_key;
use super::range_comparison::hash_side;
use super::range_hashing::RangeReader;
use super::replay_snapshot::{self, ReplaySnapshot};
use crate::task::cdc::row_transform::{ReplicatedTable, RowChange};

/// The number of rows with one key, and the sum of their hashes.
type KeyRows = (u64, u128);

/// Marks the in-flight rows of sorted `mismatches`, and removes those that are correct as of the
/// target's position. `target_rows` are the sorted hashes that `range` yields, if they are at hand.
pub(crate) async fn remove_confirmed(
    range: &RangeReader<'_>,
    applied_state: &AppliedState<'_>,
    no: TableNo,
    target_rows: Option<&HashSpool>,
    mismatches: &mut Vec<RowMismatch>,
) -> Result<()> {
    let ctx = range.ctx;
    let surplus = Vec::from_iter(mismatches.iter().map(|row| match row.class {
        DifferenceKind::Missing => Some(row.copies as i64),
        DifferenceKind::Extra => Some(-(row.copies as i64)),
        _ => None,
    }));
    let prior = in_flight_changes::mark_in_flight(ctx, applied_state, no, mismatches).await?;
    let is_in_flight = |row: &RowMismatch| row.class == DifferenceKind::InFlight;
    // A log of net changes has no earlier states of a row.
    if !mismatches.iter().any(is_in_flight)
        || ctx.plan()?.source.engine.dialect().logs_net_changes()
    {
        return Ok(());
    }
    let mut reread = HashSpool::default();
    if target_rows.is_none() {
        let (_, rows) = Box::pin(hash_side(range, MonitoredSide::Target)).await?;
        reread = rows.into_sorted(|_| true).await?;
    }
    let (mut cursor, mut open) = (target_rows.unwrap_or(&reread).cursor(), BTreeMap::new());
    for (at, row) in mismatches.iter().enumerate() {
        if !is_in_flight(row) || open.contains_key(&row.key) {
            continue;
        }
        let found = summarize(&rows_with_key(&mut cursor, row.key).await?.0);
        let is_confirmed = match prior.get(&row.key) {
            Some(PriorRow::Absent) => found.0 == 0,
            Some(PriorRow::Hash(hash)) => found.0 == 1 && found.1 as u64 == *hash,
            Some(PriorRow::Copies(gained)) => surplus[at] == Some(*gained),
            Some(PriorRow::Unknown) | None => false,
        };
        if !is_confirmed {
            open.insert(row.key, found);
        }
    }
    let mut is_exact = false;
    if !open.is_empty()
        && let Some(held) = replay_snapshot::find(&ctx.job.uid).upgrade()
        && held.position.get() == Some(&applied_state.at.position.order)
    {
        match Box::pin(confirm_in_snapshot(range, no, &held, &mut open)).await {
            Ok(exact) => is_exact = exact,
            Err(error) => tracing::warn!(%error, "cannot read the source's earlier rows"),
        }
    }
    mismatches.retain(|row| !is_in_flight(row) || open.contains_key(&row.key));
    for row in mismatches.iter_mut().filter(|row| is_in_flight(row)) {
        row.class = classify(prior.get(&row.key), open[&row.key], is_exact);
    }
    Ok(())
}

/// An unconfirmed row is a real difference if the log or an exact snapshot has its earlier state.
fn classify(prior: Option<&PriorRow>, found: KeyRows, is_exact: bool) -> DifferenceKind {
    match prior {
        Some(PriorRow::Absent) => DifferenceKind::Extra,
        Some(PriorRow::Unknown | PriorRow::Copies(_)) | None if !is_exact => {
            DifferenceKind::InFlight
        }
        _ if found.0 == 0 => DifferenceKind::Missing,
        _ => DifferenceKind::Different,
    }
}

fn summarize(rows: &RowMultiset) -> KeyRows {
    let hashes = rows
        .iter()
        .map(|(hash, copies)| hash.wrapping_mul(u128::from(*copies)));
    (rows.values().sum(), hashes.fold(0, u128::wrapping_add))
}

/// Removes the target rows from `open` that equal the snapshot's after the last replayed changes.
/// Returns whether those are exactly the source's rows at the target's position.
async fn confirm_in_snapshot(
    range: &RangeReader<'_>,
    no: TableNo,
    held: &ReplaySnapshot,
    open: &mut BTreeMap<u128, KeyRows>,
) -> Result<bool> {
    // An engine that logs old rows needs the snapshot for cascades, which the changes lack too.
    let mut is_exact =
        held.has_all_changes() && !range.ctx.plan()?.source.engine.dialect().logs_old_rows();
    let mut table = ReplicatedTable::new(range.ctx, range.table.clone(), no)?;
    let (mut hasher, mut changes) = (range.hasher(), Vec::new());
    for (batch, is_spooled) in held.last_changes(no) {
        table.set_spooled(is_spooled);
        let layout = if table.is_pretransformed {
            range.table.rows()
        } else {
            &range.table.source
        };
        if batch.rows.columns() != layout.copied_columns().count() {
            // The table was altered at the stop position.
            is_exact = false;
            continue;
        }
        is_exact &= batch.unknown.is_empty();
        changes.extend(table.row_changes(&batch, &mut ChangeCounts::default())?);
    }
    let mut changed: HashMap<u128, Option<OwnedRow>> = HashMap::new();
    for change in &changes {
        for row in change.old.iter().chain(&change.new) {
            changed.insert(hash_row(&mut hasher, row).key, None);
        }
    }
    let mut expected: HashMap<u128, KeyRows> = HashMap::new();
    let former_keys = former_keys(&mut hasher, &changes, open);
    let mut range = range.clone();
    if !former_keys.is_empty() {
        // A former key may lie in another range, and may have been used again.
        range = RangeReader::whole_table(range.ctx, range.table.clone())?;
        is_exact = false;
    }
    range.snapshot = Some(Arc::clone(&held.snapshot));
    let visit = |row: RowHashes, cells: &[Option<&[u8]>]| {
        if open.contains_key(&row.key) || former_keys.contains(&row.key) {
            let (rows, sum) = expected.entry(row.key).or_default();
            (*rows, *sum) = (*rows + 1, sum.wrapping_add(row.row));
            if let Some(kept) = changed.get_mut(&row.key) {
                *kept = Some(cells.iter().map(|cell| cell.map(Box::from)).collect());
            }
        }
    };
    range.for_each_row(MonitoredSide::Source, visit).await?;
    // The snapshot has most of these changes, and only those with a key can be applied twice.
    if !table.key.is_empty() {
        apply_changes(&mut hasher, changes, &mut changed);
        for (key, row) in changed.drain() {
            expected.insert(
                key,
                row.map_or((0, 0), |row| (1, hash_row(&mut hasher, &row).row)),
            );
        }
    }
    open.retain(|key, found| {
        changed.contains_key(key) || *found != expected.get(key).copied().unwrap_or_default()
    });
    Ok(is_exact && !table.key.is_empty() && !table.has_deferrable_key)
}

/// Returns the earlier keys under which the snapshot may have values of `open` rows that the log omits.
fn former_keys(
    hasher: &mut RowChecksummer,
    changes: &[RowChange],
    open: &BTreeMap<u128, KeyRows>,
) -> BTreeSet<u128> {
    let mut keys = BTreeSet::new();
    for change in changes
        .iter()
        .rev()
        .filter(|change| !change.unchanged.is_empty())
    {
        if let (Some(old), Some(new)) = (&change.old, &change.new) {
            let (old, new) = (hash_row(hasher, old).key, hash_row(hasher, new).key);
            if old != new && (open.contains_key(&new) || keys.contains(&new)) {
                keys.insert(old);
            }
        }
    }
    keys
}

fn apply_changes(
    hasher: &mut RowChecksummer,
    changes: Vec<RowChange>,
    rows: &mut HashMap<u128, Option<OwnedRow>>,
) {
    for change in changes {
        if change.op == ChangeOp::Truncate {
            rows.values_mut().for_each(|row| *row = None);
        }
        let old = change
            .old
            .and_then(|old| rows.insert(hash_row(hasher, &old).key, None)?);
        let Some(mut new) = change.new else { continue };
        let row = rows.entry(hash_row(hasher, &new).key).or_default();
        if let Some(mut old) = old.or_else(|| row.take()) {
            for at in change.unchanged {
                new[at as usize] = old[at as usize].take();
            }
        }
        *row = Some(new);
    }
}
