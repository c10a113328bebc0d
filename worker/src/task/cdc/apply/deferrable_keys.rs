//! Reorders the changes of tables with a deferrable primary key, so that they can be applied by key.
//!
//! Such a key is unique only between transactions: `UPDATE t SET id = id + 1` gives a row the key of
//! another row that has not moved yet. A row that takes a new key is therefore held back until the source
//! transaction commits, and is identified by all of its cells until then.
//!
//! Invariant: the rows that are not held back still have their key from before the transaction, so no two of
//! them share a key.

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::cdc::ChangeOp;
use common::cdc::net_changes::OwnedRow;
use connector_base::shared::row_spool::RowSpool;
use connector_base::{Error, Result};

use crate::task::cdc::row_transform::{ReplicatedTable, RowChange};

/// Returns the part of `images` that can be applied now, and adds the other rows to `held`.
pub(super) fn reorder(
    table: &ReplicatedTable,
    images: Vec<RowChange>,
    old_is_key: bool,
    held: &mut RowSpool,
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
            held.clear(table.no)?;
            ready.push(image);
            continue;
        }
        let old = match image.old {
            Some(old) if held.remove(table.no, &old)? => None,
            old => old,
        };
        match (old, image.new) {
            (Some(old), Some(new)) if table.key_of(&old) == table.key_of(&new) => {
                ready.push(row_change(ChangeOp::Update, Some(old), Some(new)));
            }
            (old, new) => {
                ready.extend(old.map(|old| row_change(ChangeOp::Delete, Some(old), None)));
                if let Some(new) = new {
                    held.push(table.no, &new)?;
                }
            }
        }
    }
    Ok(ready)
}

/// Removes the next held-back row and returns it as an insert. Called when the source transaction commits.
pub(super) fn next_insert(held: &mut RowSpool) -> Result<Option<(TableNo, RowChange)>> {
    let next = held.pop()?;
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
