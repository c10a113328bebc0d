//! Decides how the updates of a batch reach the target, on every engine.
//!
//! Rows are updated in place where possible. UPDATE cannot do everything, though: rows cannot
//! exchange unique values, and an identity column cannot change. If the target rejects a table's
//! updates, they are undone and the rows are **reinserted**: deleted, and then inserted with the new
//! values and their former target-only values. Only errors of that second attempt are reported.
//!
//! Invariant: a row is reinserted by the target transaction that deleted it.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use common::base::id::TableNo;
use common::cdc::net_changes::{OwnedRow, TableChanges};
use common::row::batch::RowBatch;

use super::change_pipeline::statement::{RowCells, split_rows};
use crate::Result;
use crate::api::change_stream_and_applier::{BatchError, BatchResult};
use crate::shared::row_spool::RowSpool;

/// Maximum number of rows in one lookup. MySQL compares each row that it finds with all of them.
pub(super) const LOOKUP_ROWS_MAX: usize = 500;

/// The target rows that match a list of keys: the index of the key, and the target-only values.
pub type FoundRows = Vec<(usize, OwnedRow)>;

/// The operations on an open target transaction from which updates are composed.
#[async_trait]
pub trait UpdateTarget: Send {
    fn has_key(&self, table: TableNo) -> bool;

    /// Returns whether UPDATE statements are worth trying.
    fn updates_in_place(&self, changes: &TableChanges) -> Result<bool>;

    /// Returns whether writing consumes the inserts, so that it cannot be repeated.
    fn loads_in_bulk(&self, changes: &TableChanges) -> bool;

    /// Reads the catalog and returns those `tables` that have target-only columns. They then also
    /// accept **wide** rows, in which these columns follow the copied ones.
    async fn widen(&mut self, tables: &[TableNo]) -> Result<BTreeSet<TableNo>>;

    /// Looks up the distinct keys of each table. If `is_wide`, locks the rows and reads their
    /// target-only values.
    async fn find_rows(
        &mut self,
        keys: &[(TableNo, Vec<RowCells<'_>>)],
        is_wide: bool,
    ) -> BatchResult<Vec<FoundRows>>;

    /// Applies changes without updates. `is_last` is true for the final write of a batch.
    async fn write(&mut self, batch: Vec<TableChanges>, is_last: bool) -> BatchResult<()>;

    /// Applies changes whose updated rows must all exist. If the target rejects any change, undoes
    /// all of them and returns false.
    async fn try_write(&mut self, batch: &mut [TableChanges], is_last: bool) -> BatchResult<bool>;
}

/// Rows that wait to be inserted.
#[derive(Default)]
pub struct PendingInserts {
    rows: RowSpool,
    strict: bool,
    /// The keys and target-only values of [displaced](TableChanges::is_displacement) rows.
    displaced: RowSpool,
}

impl PendingInserts {
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Discards the rows of a transaction that has ended. Displaced rows return in a later one.
    pub fn end_transaction(&mut self) {
        self.rows = RowSpool::default();
    }

    /// Saves the target-only values of the rows that `changes` displace, or forgets those of the
    /// rows that they delete.
    async fn track_displaced(
        &mut self,
        target: &mut dyn UpdateTarget,
        changes: &TableChanges,
    ) -> BatchResult<()> {
        let table = changes.net.table;
        if changes.net.truncate {
            self.displaced.clear(table)?;
        }
        let lookup = [(table, split_rows(&changes.net.deletes))];
        for key in &lookup[0].1 {
            self.displaced.remove(table, &own_cells(key))?;
        }
        if changes.is_displacement && target.widen(&[table]).await?.contains(&table) {
            let found = target.find_rows(&lookup, true).await?;
            for (index, values) in found.into_iter().flatten() {
                let cells = lookup[0].1[index].iter().flatten();
                let key = Vec::from_iter(cells.map(|cell| String::from_utf8_lossy(cell)));
                tracing::info!(%table, ?key, "holding the target-only values of a displaced row");
                self.displaced
                    .push_with(table, &own_cells(&lookup[0].1[index]), &values)?;
            }
        }
        Ok(())
    }

    fn push(
        &mut self,
        changes: &TableChanges,
        row: &[Option<&[u8]>],
        target_only: OwnedRow,
    ) -> Result<()> {
        self.strict = changes.net.strict;
        let cells = row.iter().map(|cell| cell.map(Box::from));
        self.rows
            .push(changes.net.table, &cells.chain(target_only).collect())
    }

    async fn insert_all(&mut self, target: &mut dyn UpdateTarget) -> BatchResult<()> {
        let mut batches = BTreeMap::new();
        while let Some((table, row)) = self.rows.pop()? {
            let empty = || TableChanges::new(table, 0, row.len(), self.strict);
            let changes = batches.entry((table, row.len())).or_insert_with(empty);
            changes.net.inserts.push_cells(&row);
            if changes.net.inserts.is_full() || self.is_empty() {
                let batch = std::mem::take(&mut batches).into_values().collect();
                target.write(batch, false).await?;
            }
        }
        Ok(())
    }
}

/// Applies a batch. `postponed` holds the rejected rows of partial changes until a batch `commits`.
pub async fn apply(
    target: &mut dyn UpdateTarget,
    postponed: &mut PendingInserts,
    batch: Vec<TableChanges>,
    commits: bool,
) -> BatchResult<()> {
    let (mut ready, mut reinserted) = (Vec::new(), Vec::new());
    for changes in batch {
        let has_displaced = postponed.displaced.has_table(changes.net.table)?;
        if has_displaced || changes.is_displacement {
            postponed.track_displaced(target, &changes).await?;
        }
        let must_reinsert = changes.is_postponed || has_displaced;
        let in_table = |error| BatchError::in_table(changes.net.table, error);
        if changes.updates.is_empty()
            || (!must_reinsert && target.updates_in_place(&changes).map_err(in_table)?)
        {
            ready.push(changes);
        } else {
            reinserted.push(changes);
        }
    }
    insert_missing_rows(target, &mut ready).await?;
    ready.extend(reinsert(target, postponed, reinserted).await?);
    let mut loads = Vec::new();
    if ready.iter().any(has_second_attempt) {
        for changes in &mut ready {
            if target.loads_in_bulk(changes) {
                loads.push(changes.split_off_inserts());
            }
        }
    }
    // The last group is written first. Halving a rejected group finds the table at fault.
    let mut groups = if loads.is_empty() {
        vec![ready]
    } else {
        vec![loads, ready]
    };
    while let Some(mut group) = groups.pop() {
        let is_last = groups.is_empty() && postponed.is_empty();
        if !group.iter().any(has_second_attempt) {
            target.write(group, is_last).await?;
        } else if !target.try_write(&mut group, is_last).await? {
            if group.len() > 1 {
                groups.push(group.split_off(group.len() / 2));
                groups.push(group);
            } else {
                groups.push(reinsert(target, postponed, group).await?);
            }
        }
    }
    if commits && !postponed.is_empty() {
        postponed.insert_all(target).await?;
        target.write(Vec::new(), true).await?;
    }
    Ok(())
}

fn has_second_attempt(changes: &TableChanges) -> bool {
    !changes.updates.is_empty() || (changes.is_partial && !changes.net.inserts.is_empty())
}

/// Turns the non-strict updates of rows that the target lacks into inserts. A row that was
/// copied after its key changed is updated under the new key instead.
async fn insert_missing_rows(
    target: &mut dyn UpdateTarget,
    batch: &mut [TableChanges],
) -> BatchResult<()> {
    let (mut positions, mut keys) = (Vec::new(), Vec::new());
    for (at, changes) in batch.iter().enumerate() {
        if !changes.net.strict && !changes.updates.is_empty() {
            positions.push(at);
            let mut wanted = split_rows(&changes.updated_keys);
            wanted.extend(changes.old_keys.keys().map(borrow_cells));
            keys.push((changes.net.table, wanted));
        }
    }
    let found = target.find_rows(&keys, false).await?;
    for (at, found) in positions.into_iter().zip(found) {
        let existing = BTreeSet::from_iter(found.into_iter().map(|(index, _)| index));
        match_existing_rows(&mut batch[at], &existing);
    }
    Ok(())
}

fn own_cells(row: &[Option<&[u8]>]) -> OwnedRow {
    row.iter().map(|cell| cell.map(Box::from)).collect()
}

fn borrow_cells(row: &OwnedRow) -> RowCells<'_> {
    row.iter().map(|cell| cell.as_deref()).collect()
}

/// `existing` has indexes into the updated keys, followed by the new keys of `changes.old_keys`.
fn match_existing_rows(changes: &mut TableChanges, existing: &BTreeSet<usize>) {
    let (keys, rows) = take_updates(changes);
    let old_keys = std::mem::take(&mut changes.old_keys);
    let deletes = std::mem::replace(&mut changes.net.deletes, RowBatch::new(keys.columns()));
    let (mut deleted, mut copied) = (BTreeSet::from_iter(split_rows(&deletes)), BTreeMap::new());
    for (index, (new, old)) in (keys.rows()..).zip(&old_keys) {
        if deleted.remove(&borrow_cells(new)) && existing.contains(&index) {
            copied.insert(borrow_cells(old), borrow_cells(new));
        }
    }
    for (index, (key, row)) in split_rows(&keys)
        .into_iter()
        .zip(split_rows(&rows))
        .enumerate()
    {
        let found = if existing.contains(&index) {
            Some(key)
        } else {
            copied.remove(&key)
        };
        if let Some(key) = found {
            changes.updated_keys.push_cells(&key);
            changes.updates.push_cells(&row);
        } else {
            changes.net.inserts.push_cells(&row);
        }
    }
    for key in deleted.iter().chain(copied.values()) {
        changes.net.deletes.push_cells(key);
    }
}

fn take_updates(changes: &mut TableChanges) -> (RowBatch, RowBatch) {
    let empty = changes.empty_like();
    let keys = std::mem::replace(&mut changes.updated_keys, empty.updated_keys);
    (keys, std::mem::replace(&mut changes.updates, empty.updates))
}

/// Replaces updates by reinsertion, and returns the changes that remain to be written.
async fn reinsert(
    target: &mut dyn UpdateTarget,
    postponed: &mut PendingInserts,
    batch: Vec<TableChanges>,
) -> BatchResult<Vec<TableChanges>> {
    if batch.is_empty() {
        return Ok(batch);
    }
    let tables: Vec<TableNo> = batch.iter().map(|changes| changes.net.table).collect();
    let (wide_tables, mut remaining) = (target.widen(&tables).await?, Vec::new());
    for mut changes in batch {
        let (is_wide, is_partial) = (wide_tables.contains(&changes.net.table), changes.is_partial);
        if !is_wide && !is_partial {
            remaining.push(changes.into_net().into());
            continue;
        }
        let mut later = changes.split_off_inserts();
        if is_partial {
            delete_updated_rows(target, changes, is_wide, postponed).await?;
            let inserts = std::mem::take(&mut later.net.inserts);
            for row in split_rows(&inserts) {
                postponed.push(&later, &row, Vec::new())?;
            }
        } else {
            // These rows return at once, unlike those that wait for the commit.
            let waiting = (std::mem::take(&mut postponed.rows), postponed.strict);
            delete_updated_rows(target, changes, is_wide, postponed).await?;
            postponed.insert_all(target).await?;
            (postponed.rows, postponed.strict) = waiting;
        }
        remaining.push(later);
    }
    Ok(remaining)
}

/// Applies the deletes of `changes`, deletes the updated rows too and adds their new versions to
/// `pending`.
async fn delete_updated_rows(
    target: &mut dyn UpdateTarget,
    mut changes: TableChanges,
    is_wide: bool,
    pending: &mut PendingInserts,
) -> BatchResult<()> {
    let (keys, rows) = take_updates(&mut changes);
    let (keys, rows) = (split_rows(&keys), split_rows(&rows));
    let (table, empty) = (changes.net.table, changes.empty_like());
    target.write(vec![changes], false).await?;
    for (keys, rows) in keys
        .chunks(LOOKUP_ROWS_MAX)
        .zip(rows.chunks(LOOKUP_ROWS_MAX))
    {
        let mut distinct = keys.to_vec();
        distinct.sort_unstable();
        distinct.dedup();
        let lookup = [(table, distinct)];
        let mut stored: BTreeMap<&RowCells<'_>, Vec<OwnedRow>> = BTreeMap::new();
        if is_wide {
            let found = target.find_rows(&lookup, true).await?;
            for (index, values) in found.into_iter().flatten() {
                stored.entry(&lookup[0].1[index]).or_default().push(values);
            }
        }
        let (mut deletion, mut wide_deletion) = (empty.clone(), None);
        for (key, row) in keys.iter().zip(rows) {
            let displaced = pending.displaced.take(table, &own_cells(key))?;
            let values = stored
                .get_mut(&key)
                .and_then(Vec::pop)
                .or(displaced)
                .unwrap_or_default();
            if values.is_empty() || target.has_key(table) {
                deletion.net.deletes.push_cells(key);
            } else {
                // Only the target-only values tell this row from its duplicates.
                let width = key.len() + values.len();
                let wide = wide_deletion
                    .get_or_insert_with(|| TableChanges::new(table, width, width, true));
                wide.net.deletes.push_cells(key);
                wide.net.deletes.push_cells(&values);
            }
            pending.push(&empty, row, values)?;
        }
        let batch = wide_deletion.into_iter().chain([deletion]).collect();
        target.write(batch, false).await?;
    }
    Ok(())
}
