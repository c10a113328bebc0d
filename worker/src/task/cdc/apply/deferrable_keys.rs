//! Reorders the changes of tables with a deferrable primary key, so that they can be applied by key.
//!
//! Such a key is unique only between transactions: `UPDATE t SET id = id + 1` gives a row the key of
//! another row that has not moved yet. A row that takes a new key is therefore held back until the source
//! transaction commits, and is identified by all of its cells until then.
//!
//! Invariant: the rows that are not held back still have their key from before the transaction, so no two of
//! them share a key.

use std::collections::BTreeMap;

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::base::limits;
use common::cdc::ChangeOp;
use common::cdc::net_changes::{OwnedRow, owned_row_bytes};
use connector_base::shared::row_spool::RowSpool;
use connector_base::{Error, Result};

use crate::task::cdc::row_transform::{ReplicatedTable, RowChange};

/// The rows that are held back until the source transaction commits.
#[derive(Default)]
pub(super) struct HeldRows {
    inserts: RowSpool,
    /// For each table and new row, the old rows that become it. Beyond the size of the apply
    /// buffer, an update becomes a delete and an insert instead.
    updates: BTreeMap<TableNo, BTreeMap<OwnedRow, Vec<OwnedRow>>>,
    update_bytes: usize,
}

impl HeldRows {
    /// Releases `row` if it is held back. Returns its version on the target, if it has one.
    fn release(&mut self, table: TableNo, row: OwnedRow) -> Result<Option<OwnedRow>> {
        if self.inserts.remove(table, &row)? {
            return Ok(None);
        }
        let updated = self
            .updates
            .get_mut(&table)
            .and_then(|rows| rows.get_mut(&row)?.pop());
        Ok(Some(updated.unwrap_or(row)))
    }

    /// Removes the (old row, new row) pairs of the next table. They precede the inserts.
    pub fn next_updates(&mut self) -> Option<(TableNo, Vec<(OwnedRow, OwnedRow)>)> {
        self.update_bytes = 0;
        let (table, rows) = self.updates.pop_first()?;
        let pairs = rows
            .into_iter()
            .flat_map(|(new, olds)| olds.into_iter().map(move |old| (old, new.clone())));
        Some((table, pairs.collect()))
    }
}

/// Returns the part of `images` that can be applied now, and adds the other rows to `held`.
pub(super) fn reorder(
    table: &ReplicatedTable,
    images: Vec<RowChange>,
    old_is_key: bool,
    held: &mut HeldRows,
) -> Result<Vec<RowChange>> {
    if !table.has_deferrable_key {
        return Ok(images);
    }
    let mut ready = Vec::new();
    for image in images {
        if old_is_key || !image.unchanged.is_empty() {
            return Err(full_rows_required_error(table));
        }
        if image.op == ChangeOp::Truncate {
            held.inserts.clear(table.no)?;
            held.updates.remove(&table.no);
            ready.push(image);
            continue;
        }
        let old = match image.old {
            Some(old) => held.release(table.no, old)?,
            None => None,
        };
        match (old, image.new) {
            (Some(old), Some(new)) if table.key_of(&old) == table.key_of(&new) => {
                ready.push(row_change(ChangeOp::Update, Some(old), Some(new)));
            }
            (Some(old), Some(new)) if held.update_bytes < limits::APPLY_BUFFER_BYTES => {
                held.update_bytes += owned_row_bytes(&old) + owned_row_bytes(&new);
                held.updates
                    .entry(table.no)
                    .or_default()
                    .entry(new)
                    .or_default()
                    .push(old);
            }
            (old, new) => {
                ready.extend(old.map(|old| row_change(ChangeOp::Delete, Some(old), None)));
                if let Some(new) = new {
                    held.inserts.push(table.no, &new)?;
                }
            }
        }
    }
    Ok(ready)
}

/// Removes the next held-back row and returns it as an insert. Called when the source transaction commits.
pub(super) fn next_insert(held: &mut HeldRows) -> Result<Option<(TableNo, RowChange)>> {
    let next = held.inserts.pop()?;
    Ok(next.map(|(table, row)| (table, row_change(ChangeOp::Insert, None, Some(row)))))
}

fn row_change(op: ChangeOp, old: Option<OwnedRow>, new: Option<OwnedRow>) -> RowChange {
    RowChange {
        op,
        old,
        new,
        unchanged: Vec::new(),
        unknown: Vec::new(),
    }
}

fn full_rows_required_error(table: &ReplicatedTable) -> Error {
    let name = table.plan.source.full_name();
    let what = format!(
        "table {name} has a deferrable primary key, and the source does not log its full rows"
    );
    let fix = format!("set REPLICA IDENTITY FULL on {name}, then copy the table again");
    Error::refused(Failure::new(Code::LogUnusable, what).fix(fix))
}
