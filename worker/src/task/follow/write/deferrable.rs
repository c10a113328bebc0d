//! Reorders the changes of tables with a deferrable primary key, so that they can be applied by key.
//!
//! Such a key is unique only between transactions: `UPDATE t SET id = id + 1` gives a row the key of
//! another row that has not moved yet. A row that takes a new key is therefore held back until the source
//! transaction commits, and is identified by all of its cells until then.
//!
//! Invariant: the rows that are not held back still have their key from before the transaction, so no two of
//! them share a key.

use common::change::Op;
use common::change::net::Row;
use common::code::{Code, Failure};
use common::id::TableNo;

use super::super::images::{Image, Table};
use crate::connector::spool::RowSpool;
use crate::connector::{Error, Result};

/// Returns the part of `images` that can be applied now, and adds the other rows to `held`.
pub(super) fn reorder(
    table: &Table,
    images: Vec<Image>,
    old_is_key: bool,
    held: &mut RowSpool,
) -> Result<Vec<Image>> {
    if !table.has_deferrable_key {
        return Ok(images);
    }
    let mut ready = Vec::new();
    for image in images {
        if old_is_key || !image.unchanged.is_empty() {
            return Err(needs_full_rows(table));
        }
        if image.op == Op::Truncate {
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
                ready.push(change(Op::Update, Some(old), Some(new)));
            }
            (old, new) => {
                ready.extend(old.map(|old| change(Op::Delete, Some(old), None)));
                if let Some(new) = new {
                    held.push(table.no, &new)?;
                }
            }
        }
    }
    Ok(ready)
}

/// Removes the next held-back row and returns it as an insert. Called when the source transaction commits.
pub(super) fn next_insert(held: &mut RowSpool) -> Result<Option<(TableNo, Image)>> {
    let next = held.pop()?;
    Ok(next.map(|(table, row)| (table, change(Op::Insert, None, Some(row)))))
}

fn change(op: Op, old: Option<Row>, new: Option<Row>) -> Image {
    Image {
        op,
        old,
        new,
        unchanged: Vec::new(),
        unknown: Vec::new(),
    }
}

fn needs_full_rows(table: &Table) -> Error {
    let name = table.plan.source.full_name();
    let what = format!(
        "table {name} has a deferrable primary key, and the source does not log its full rows"
    );
    let fix = format!("set REPLICA IDENTITY FULL on {name}, then copy the table again");
    Error::refused(Failure::new(Code::LogUnusable, what).fix(fix))
}
