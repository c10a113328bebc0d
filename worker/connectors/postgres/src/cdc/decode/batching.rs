//! Groups the row changes of a transaction into per-table batches of about 1 MiB. Within a
//! transaction, order is preserved only among the changes of each table.

use std::collections::BTreeMap;

use common::base::id::TableNo;
use common::base::limits;
use common::cdc::{ChangeBatch, ChangeOp};
use common::row::batch::RowBatch;
use connector_base::Result;

use super::pgoutput::{self, OldTupleKind, TupleValue};
use super::tuple_decoder::{ParsedTuple, TupleDecoder};

/// Size limit for all open batches combined, because a transaction can modify any number of tables.
const OPEN_BYTES_MAX: usize = 4 * limits::BATCH_BYTES;
/// Number of changes between checks of the combined batch size.
const SIZE_CHECK_INTERVAL: u32 = 64;
/// Maximum memory that is allocated for a change before it is decoded. Most batches have one small
/// change, but a large tuple may consist of columns that the job omits.
const RESERVED_BYTES_MAX: usize = 1 << 10;

/// A collector of the current transaction's changes into per-table batches.
#[derive(Debug, Default)]
pub(crate) struct PgChangeBatcher {
    open: BTreeMap<TableNo, OpenChangeBatch>,
    /// Completed batches, in order.
    full: Vec<ChangeBatch>,
    since_size_check: u32,
    old_values: Vec<TupleValue>,
    new_values: Vec<TupleValue>,
}

#[derive(Debug)]
struct OpenChangeBatch {
    ops: Vec<ChangeOp>,
    rows: RowBatch,
    /// True if old rows contain only the key, or `None` if the batch has no old row yet.
    old_is_key: Option<bool>,
    unchanged: Vec<(u32, u32)>,
}

impl PgChangeBatcher {
    pub(crate) fn insert(&mut self, table: &TupleDecoder, new: &[u8]) -> Result<()> {
        pgoutput::parse_tuple(new, &mut self.new_values)?;
        let open = batch_for(&mut self.open, &mut self.full, table, None);
        open.rows.reserve(1, new.len().min(RESERVED_BYTES_MAX));
        let values = &self.new_values;
        let row = open.rows.rows() as u32;
        let new = ParsedTuple { data: new, values };
        table.push_row(&mut open.rows, new, None, row, &mut open.unchanged)?;
        open.ops.push(ChangeOp::Insert);
        self.close_full_batches(table.no);
        Ok(())
    }

    pub(crate) fn update(
        &mut self,
        table: &TupleDecoder,
        old: Option<OldTupleKind>,
        tuples: &[u8],
    ) -> Result<()> {
        let (old_data, new_data) = match old {
            None => {
                pgoutput::parse_tuple(tuples, &mut self.new_values)?;
                (tuples, tuples)
            }
            Some(_) => {
                let length = pgoutput::parse_tuple(tuples, &mut self.old_values)?;
                let new = &tuples[length..];
                pgoutput::parse_new_tuple(new, &mut self.new_values)?;
                (tuples, &new[1..])
            }
        };
        let is_key = old != Some(OldTupleKind::Full);
        if is_key {
            table.check_key()?;
        }
        let open = batch_for(&mut self.open, &mut self.full, table, Some(is_key));
        let new = ParsedTuple {
            data: new_data,
            values: &self.new_values,
        };
        let before = old.map(|_| ParsedTuple {
            data: old_data,
            values: &self.old_values,
        });
        let OpenChangeBatch {
            rows, unchanged, ..
        } = open;
        rows.reserve(2, tuples.len().min(RESERVED_BYTES_MAX));
        let first = rows.rows() as u32;
        match before {
            Some(before) if !is_key => table.push_row(rows, before, None, first, unchanged)?,
            // Without an old tuple, the key is unchanged and is taken from the new row.
            before => table.push_key(rows, before.unwrap_or(new))?,
        }
        let before = before.map(|before| (before, is_key));
        table.push_row(rows, new, before, first + 1, unchanged)?;
        open.ops.push(ChangeOp::Update);
        self.close_full_batches(table.no);
        Ok(())
    }

    pub(crate) fn delete(
        &mut self,
        table: &TupleDecoder,
        old: OldTupleKind,
        tuple: &[u8],
    ) -> Result<()> {
        pgoutput::parse_tuple(tuple, &mut self.old_values)?;
        let is_key = old == OldTupleKind::Key;
        if is_key {
            table.check_key()?;
        }
        let open = batch_for(&mut self.open, &mut self.full, table, Some(is_key));
        let values = &self.old_values;
        let row = open.rows.rows() as u32;
        let before = ParsedTuple {
            data: tuple,
            values,
        };
        if is_key {
            table.push_key(&mut open.rows, before)?
        } else {
            table.push_row(&mut open.rows, before, None, row, &mut open.unchanged)?
        }
        open.ops.push(ChangeOp::Delete);
        self.close_full_batches(table.no);
        Ok(())
    }

    pub(crate) fn truncate(&mut self, table: TableNo, columns: usize) {
        let open = self
            .open
            .entry(table)
            .or_insert_with(|| OpenChangeBatch::new(columns));
        open.ops.push(ChangeOp::Truncate);
    }

    /// Removes and returns the completed batches.
    pub(crate) fn drain_full(&mut self) -> std::vec::Drain<'_, ChangeBatch> {
        self.full.drain(..)
    }

    /// Closes and returns all remaining batches, as required at the end of a transaction.
    pub(crate) fn finish(&mut self) -> Vec<ChangeBatch> {
        let mut batches: Vec<ChangeBatch> = self.full.drain(..).collect();
        // The emptied map keeps its memory for the next transaction.
        while let Some((table, open)) = self.open.pop_first() {
            batches.push(open.close(table));
        }
        batches
    }

    fn close_full_batches(&mut self, table: TableNo) {
        let is_full = |open: &OpenChangeBatch| open.rows.is_full();
        if self.open.get(&table).is_some_and(is_full)
            && let Some(open) = self.open.remove(&table)
        {
            self.full.push(open.close(table));
        }
        self.since_size_check += 1;
        if self.since_size_check >= SIZE_CHECK_INTERVAL {
            self.since_size_check = 0;
            let bytes: usize = self.open.values().map(|open| open.rows.bytes()).sum();
            if bytes > OPEN_BYTES_MAX {
                self.full = self.finish();
            }
        }
    }
}

/// Returns the table's open batch. Starts a new batch if old rows change between key-only and full
/// images.
fn batch_for<'a>(
    open: &'a mut BTreeMap<TableNo, OpenChangeBatch>,
    full: &mut Vec<ChangeBatch>,
    table: &TupleDecoder,
    old_is_key: Option<bool>,
) -> &'a mut OpenChangeBatch {
    let found = open
        .entry(table.no)
        .or_insert_with(|| OpenChangeBatch::new(table.column_count()));
    if let Some(is_key) = old_is_key {
        if found.old_is_key.is_some_and(|kind| kind != is_key) {
            let other = std::mem::replace(found, OpenChangeBatch::new(table.column_count()));
            full.push(other.close(table.no));
        }
        found.old_is_key = Some(is_key);
    }
    found
}

impl OpenChangeBatch {
    fn new(columns: usize) -> OpenChangeBatch {
        OpenChangeBatch {
            ops: Vec::new(),
            rows: RowBatch::new(columns),
            old_is_key: None,
            unchanged: Vec::new(),
        }
    }

    fn close(self, table: TableNo) -> ChangeBatch {
        ChangeBatch {
            table,
            ops: self.ops,
            rows: self.rows,
            old_is_key: self.old_is_key.unwrap_or(false),
            unchanged: self.unchanged,
            unknown: Vec::new(),
            unchecked: false,
        }
    }
}
