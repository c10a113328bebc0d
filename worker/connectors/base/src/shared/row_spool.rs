//! A multiset of rows that spills to an unnamed temporary file when it outgrows a small cache.

use std::sync::{Mutex, PoisonError};

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::net_changes::OwnedRow;
use rusqlite::{Connection, OptionalExtension, params};
use sha2::{Digest as _, Sha256};

use crate::api::error::{Error, Result};

const SETUP: &str = "
    PRAGMA journal_mode = OFF;
    PRAGMA synchronous = OFF;
    PRAGMA cache_size = -8192;
    CREATE TABLE spool (table_no INTEGER NOT NULL, hash BLOB NOT NULL, cells BLOB NOT NULL);
    CREATE INDEX spool_hash ON spool (table_no, hash);
    BEGIN;";
/// The encoded length of a NULL cell.
const NULL: u32 = u32::MAX;

/// Rows of any number of tables, in insertion order.
#[derive(Default)]
pub struct RowSpool {
    /// Opened on first use. The mutex only makes the type `Sync`.
    db: Mutex<Option<Connection>>,
    rows: usize,
}

impl RowSpool {
    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    pub fn push(&mut self, table: TableNo, row: &OwnedRow) -> Result<()> {
        self.push_with(table, row, &OwnedRow::new())
    }

    /// Adds `row` followed by the cells of `extra`, which play no part in finding it.
    pub fn push_with(&mut self, table: TableNo, row: &OwnedRow, extra: &OwnedRow) -> Result<()> {
        let mut cells = encode(row);
        let hash = Sha256::digest(&cells);
        cells.extend(encode(extra));
        let sql = "INSERT INTO spool VALUES (?1, ?2, ?3)";
        self.rows += self.run(|db| {
            db.prepare_cached(sql)?
                .execute(params![table.0, &hash[..], cells])
        })?;
        Ok(())
    }

    /// Removes one copy of `row`. Returns false if there is none.
    pub fn remove(&mut self, table: TableNo, row: &OwnedRow) -> Result<bool> {
        Ok(self.take(table, row)?.is_some())
    }

    /// Removes one copy of `row`, if there is any, and returns its extra cells.
    pub fn take(&mut self, table: TableNo, row: &OwnedRow) -> Result<Option<OwnedRow>> {
        if self.rows == 0 {
            return Ok(None);
        }
        let hash = Sha256::digest(encode(row));
        let sql = "DELETE FROM spool WHERE rowid = (SELECT rowid FROM spool WHERE table_no = ?1 \
                   AND hash = ?2) RETURNING cells";
        let removed: Option<Vec<u8>> = self.run(|db| {
            let mut statement = db.prepare_cached(sql)?;
            statement
                .query_row(params![table.0, &hash[..]], |row| row.get(0))
                .optional()
        })?;
        self.rows -= usize::from(removed.is_some());
        Ok(removed.map(|cells| decode(&cells).split_off(row.len())))
    }

    pub(crate) fn has_table(&mut self, table: TableNo) -> Result<bool> {
        let sql = "SELECT 1 FROM spool WHERE table_no = ?1";
        Ok(self.rows > 0 && self.run(|db| db.prepare_cached(sql)?.exists([table.0]))?)
    }

    /// Removes every row of `table`.
    pub fn clear(&mut self, table: TableNo) -> Result<()> {
        self.rows -=
            self.run(|db| db.execute("DELETE FROM spool WHERE table_no = ?1", [table.0]))?;
        Ok(())
    }

    /// Removes and returns the oldest row.
    pub fn pop(&mut self) -> Result<Option<(TableNo, OwnedRow)>> {
        if self.rows == 0 {
            return Ok(None);
        }
        let sql = "DELETE FROM spool WHERE rowid = (SELECT min(rowid) FROM spool) RETURNING table_no, cells";
        let oldest: Option<(u32, Vec<u8>)> = self.run(|db| {
            let mut statement = db.prepare_cached(sql)?;
            statement
                .query_row([], |row| Ok((row.get(0)?, row.get(1)?)))
                .optional()
        })?;
        self.rows -= 1;
        Ok(oldest.map(|(table, cells)| (TableNo(table), decode(&cells))))
    }

    fn run<T>(&mut self, work: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> Result<T> {
        let result = match self.db.get_mut().unwrap_or_else(PoisonError::into_inner) {
            Some(db) => work(db),
            unopened => Connection::open("").and_then(|db| {
                db.execute_batch(SETUP)?;
                work(unopened.insert(db))
            }),
        };
        result.map_err(|error| {
            let what =
                format!("cannot buffer a source transaction in a temporary file (TMPDIR): {error}");
            Error::transient(Code::SourceFailed, what)
        })
    }
}

fn encode(row: &OwnedRow) -> Vec<u8> {
    let mut bytes = Vec::new();
    for cell in row {
        // `limits::CELL_BYTES_MAX` keeps lengths below `NULL`.
        let length = cell.as_ref().map_or(NULL, |cell| cell.len() as u32);
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(cell.as_deref().unwrap_or_default());
    }
    bytes
}

fn decode(mut bytes: &[u8]) -> OwnedRow {
    let mut row = OwnedRow::new();
    while let Some((length, rest)) = bytes.split_first_chunk() {
        let length = Some(u32::from_le_bytes(*length)).filter(|length| *length != NULL);
        let (cell, rest) = rest.split_at(length.unwrap_or(0) as usize);
        row.push(length.map(|_| Box::from(cell)));
        bytes = rest;
    }
    row
}
