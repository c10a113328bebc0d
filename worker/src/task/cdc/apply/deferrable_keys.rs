//! Reorders the changes of tables with a deferrable primary key, so that they can be applied by key.
//!
//! Such a key is unique only between transactions: `UPDATE t SET id = id + 1` gives a row the key of
//! another row that has not moved yet. A row that takes a new key is therefore held back until the source
//! transaction commits, and is identified by all of its cells until then. The key changes of an
//! [unordered](ReplicatedTable::is_unordered) table are held back likewise, until its updates end.
//!
//! Invariant: the rows that are not held back still have their key from before the transaction, so no two of
//! them share a key.

use std::collections::BTreeMap;

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::base::limits;
use common::cdc::ChangeOp;
use common::cdc::foreign_key_cascade::project_row;
use common::cdc::net_changes::{OwnedRow, TableChanges, owned_row_bytes};
use connector_base::shared::row_spool::RowSpool;
use connector_base::{Error, Result};

use crate::task::cdc::row_transform::{ReplicatedTable, RowChange};

/// Pairs of old row and new row.
type Updates = Vec<(OwnedRow, OwnedRow)>;

/// The rows that are held back.
#[derive(Default)]
pub(super) struct HeldRows {
    /// The unordered table whose updates are arriving.
    pub unordered_table: Option<TableNo>,
    inserts: RowSpool,
    /// New rows, each followed by its old row.
    updates: RowSpool,
    /// The part of the updates that is being released, and whether it is one of several.
    part: BTreeMap<TableNo, Updates>,
    has_parts: bool,
    /// Postponed rows that replace any target row with their new key.
    replacements: RowSpool,
}

/// Changes that are no longer held back.
pub(super) enum Released {
    /// All key changes of a table.
    Updates(Updates),
    /// Some of them, if all would exceed the apply buffer; see [`HeldRows::postpone`].
    Part(Updates),
    Row(RowChange),
}

impl HeldRows {
    pub(super) fn is_empty(&self) -> bool {
        self.inserts.is_empty() && self.updates.is_empty()
    }

    /// Returns the part of `images` that can be applied now, and holds back the other rows.
    pub(crate) fn reorder(
        &mut self,
        table: &ReplicatedTable,
        images: Vec<RowChange>,
        old_is_key: bool,
    ) -> Result<Vec<RowChange>> {
        let is_deferrable = table.has_deferrable_key;
        if !is_deferrable && self.unordered_table != Some(table.no) {
            return Ok(images);
        }
        let mut ready = Vec::new();
        for image in images {
            if is_deferrable && (old_is_key || !image.unchanged.is_empty()) {
                return Err(full_rows_required_error(table));
            }
            if image.op == ChangeOp::Truncate {
                self.inserts.clear(table.no)?;
                self.updates.clear(table.no)?;
                ready.push(image);
                continue;
            }
            let old = match image.old {
                Some(old) if is_deferrable => self.remove(table.no, old)?,
                old => old,
            };
            match (old, image.new) {
                (Some(old), Some(new)) if table.key_of(&old) == table.key_of(&new) => {
                    ready.push(row_change(ChangeOp::Update, Some(old), Some(new)));
                }
                (Some(old), Some(new)) if !table.is_archived => {
                    self.updates.push_with(table.no, &new, &old)?;
                }
                (old, new) => {
                    ready.extend(old.map(|old| row_change(ChangeOp::Delete, Some(old), None)));
                    if let Some(new) = new {
                        self.inserts.push(table.no, &new)?;
                    }
                }
            }
        }
        Ok(ready)
    }

    /// Removes `row` if it is held back. Returns its version on the target, if it has one.
    fn remove(&mut self, table: TableNo, row: OwnedRow) -> Result<Option<OwnedRow>> {
        if self.inserts.remove(table, &row)? {
            return Ok(None);
        }
        Ok(Some(self.updates.take(table, &row)?.unwrap_or(row)))
    }

    /// Removes the next changes to apply. Updates come first, because they free keys.
    pub(super) fn release(&mut self) -> Result<Option<(TableNo, Released)>> {
        if self.part.is_empty() {
            let mut bytes = 0;
            while bytes < limits::APPLY_BUFFER_BYTES
                && let Some((table, mut new)) = self.updates.pop()?
            {
                bytes += owned_row_bytes(&new);
                let old = new.split_off(new.len() / 2);
                self.part.entry(table).or_default().push((old, new));
            }
            self.has_parts |= !self.updates.is_empty();
        }
        match self.part.pop_first() {
            Some((table, part)) if self.has_parts => {
                return Ok(Some((table, Released::Part(part))));
            }
            Some((table, all)) => return Ok(Some((table, Released::Updates(all)))),
            None => self.has_parts = false,
        }
        if let Some((table, row)) = self.replacements.pop()? {
            let delete = row_change(ChangeOp::Delete, Some(row), None);
            return Ok(Some((table, Released::Row(delete))));
        }
        let insert = |row| Released::Row(row_change(ChangeOp::Insert, None, Some(row)));
        Ok(self.inserts.pop()?.map(|(table, row)| (table, insert(row))))
    }

    /// Returns changes that remove the rows of `part` now, and reinsert them at the target's commit.
    pub(crate) fn postpone(
        &mut self,
        table: &ReplicatedTable,
        part: Updates,
        strict: bool,
    ) -> Result<TableChanges> {
        let mut changes = TableChanges::new(table.no, table.key.len(), table.columns, strict);
        (changes.is_partial, changes.is_postponed) = (true, true);
        for (old, new) in part {
            changes
                .updated_keys
                .push_cells(&project_row(&old, &table.key));
            changes.updates.push_cells(&new);
            if !strict {
                self.replacements.push(table.no, &new)?;
            }
        }
        Ok(changes)
    }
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
