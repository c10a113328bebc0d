//! Computes the net effect of a chain's incremental backups on one table: the rows of the full
//! backup that are deleted or updated, and the rows that are inserted.
//!
//! Rows are identified by a 128-bit hash of the key, computed as for row digests. The changes may
//! not fit in memory, so they are kept in a temporary SQLite database, which spills to disk as it
//! grows.

use std::sync::{Mutex, MutexGuard, PoisonError};

use common::base::error_code::Code;
use common::base::limits::BATCH_BYTES;
use common::row::batch::{DigestColumn, RowBatch};
use common::schema::{CellForm, TableSchema};
use connector_base::{Error, Result};
use rusqlite::{Connection, OptionalExtension, params};

use crate::backup::change_compaction::{RowKeyHasher, iter_rows};
use crate::parquet_file::schema_and_writer_settings::CHANGE_COLUMNS;

/// Schema of the temporary database.
///
/// Table "now" holds the final state of each changed key. Its column "copies" is the number of rows
/// to insert or, if negative, the number of duplicates to delete from a keyless table. Column "of"
/// identifies the full backup row that a partial update applies to. An entry supersedes the full
/// backup row with the same key, unless table "successors" maps that row to its updated version.
const CREATE_TABLES_SQL: &str = "
    PRAGMA journal_mode = OFF;
    PRAGMA synchronous = OFF;
    PRAGMA cache_size = -8192;
    CREATE TABLE now (key BLOB PRIMARY KEY, copies INTEGER NOT NULL, of BLOB, row BLOB) WITHOUT ROWID;
    CREATE TABLE successors (of BLOB PRIMARY KEY, key BLOB NOT NULL) WITHOUT ROWID;
    BEGIN;";
/// SQL that commits and shrinks the page cache after all changes are loaded.
const FINISH_SQL: &str = "COMMIT; PRAGMA cache_size = -2048; PRAGMA shrink_memory";
const UPSERT_STATE_SQL: &str = "INSERT INTO now VALUES (?1, ?2, ?3, ?4) ON CONFLICT (key) DO UPDATE \
                   SET copies = excluded.copies, of = excluded.of, row = excluded.row";
const ADD_DELTA_SQL: &str = "INSERT INTO now VALUES (?1, ?2, NULL, ?3) ON CONFLICT (key) DO UPDATE \
                     SET copies = copies + excluded.copies";
const UNLINK_ORIGIN_SQL: &str =
    "DELETE FROM successors WHERE of = (SELECT of FROM now WHERE key = ?1)";

/// The new value of a cell: `None` if unchanged since the full backup, `Some(None)` for NULL.
pub(crate) type CellOverride = Option<Option<Vec<u8>>>;

/// The stored state of a key: row count, hash of the original key, and packed cells.
type StoredKeyState = (i64, Option<[u8; 16]>, Option<Vec<u8>>);

/// A failure to load changes: an error in the temporary database, or an invalid change record.
enum ChangeLoadError {
    TempDatabase(rusqlite::Error),
    InvalidChange(&'static str),
}

impl From<rusqlite::Error> for ChangeLoadError {
    fn from(error: rusqlite::Error) -> ChangeLoadError {
        ChangeLoadError::TempDatabase(error)
    }
}

/// A page of inserted rows with their duplicate counts, and the key hash at which the next page
/// starts, if any.
pub(crate) type InsertedRowsPage = (Vec<(i64, Vec<CellOverride>)>, Option<u128>);

/// Builds an [`ChainNetChanges`] from change records supplied in apply order.
pub(crate) struct ChainNetChangesBuilder {
    db: Connection,
    identity: ArchivedRowIdentity,
    /// The names by which the next change records list unchanged columns.
    pub(crate) column_names: Vec<String>,
    hasher: RowKeyHasher,
    /// Whether the table was truncated, which deletes all rows of the full backup.
    truncated: bool,
    /// The old key from a `k` record, held for the `p` record that follows.
    old_key: Option<Vec<Option<Vec<u8>>>>,
    has_patches: bool,
    key_filter: ChangedKeyFilter,
}

/// The columns that identify a row of an archived table.
#[derive(Clone)]
pub(crate) struct ArchivedRowIdentity {
    /// Table name for error messages.
    table: String,
    digest: Vec<DigestColumn>,
    /// Indexes of the columns that identify a row.
    pub key: Vec<usize>,
    /// Whether the table has no key, so that all non-generated columns identify a row and
    /// duplicates are possible.
    pub keyless: bool,
}

/// The net effect of a chain's incremental backups on one table.
pub(crate) struct ChainNetChanges {
    db: Mutex<Connection>,
    pub identity: ArchivedRowIdentity,
    pub truncated: bool,
    has_patches: bool,
    key_filter: ChangedKeyFilter,
}

/// The effect of incremental backups on one row of the full backup.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BaseRowAction {
    Delete,
    /// Keep the row, but replace these cells.
    Update(Vec<CellOverride>),
}

/// A single-hash Bloom filter of changed keys, which avoids a database lookup for most unchanged
/// rows.
struct ChangedKeyFilter(Vec<u64>);

impl ChangedKeyFilter {
    /// Creates a filter with about eight bits per change, up to 1 MiB.
    fn new(changes: u64) -> ChangedKeyFilter {
        let words = (changes / 8).clamp(1, 1 << 17).next_power_of_two();
        ChangedKeyFilter(vec![0; words as usize])
    }

    fn bit_position(&self, hash: u128) -> (usize, u64) {
        let hash = hash as u64;
        let word = (hash >> 6) as usize & (self.0.len() - 1);
        (word, 1 << (hash & 63))
    }

    fn add(&mut self, hash: u128) {
        let (word, bit) = self.bit_position(hash);
        self.0[word] |= bit;
    }

    fn may_contain(&self, hash: u128) -> bool {
        let (word, bit) = self.bit_position(hash);
        self.0[word] & bit != 0
    }
}

impl ArchivedRowIdentity {
    /// Determines the identifying columns of `table`, whose cells are stored in `form`.
    pub(crate) fn new(table: &TableSchema, form: CellForm) -> ArchivedRowIdentity {
        let digested = table.columns.iter();
        let digested = digested.map(|column| DigestColumn::new(&column.canonical, form));
        // An archive stores generated columns like any other, so they can be part of the key.
        let mut stored = table.clone();
        for column in &mut stored.columns {
            column.generated = None;
        }
        let names = stored.change_key();
        let index_of = |name: &String| {
            stored
                .columns
                .iter()
                .position(|column| column.name == *name)
        };
        let mut key: Vec<usize> = names.iter().filter_map(index_of).collect();
        let keyless = key.is_empty();
        if keyless {
            // Generated columns are determined by the other columns.
            let is_generated = |at: &usize| table.columns[*at].generated.is_some();
            key = (0..table.columns.len())
                .filter(|at| !is_generated(at))
                .collect();
        }
        ArchivedRowIdentity {
            table: table.full_name(),
            digest: digested.collect(),
            key,
            keyless,
        }
    }

    pub(crate) fn hasher(&self) -> RowKeyHasher {
        RowKeyHasher::new(self.digest.clone(), self.key.clone())
    }

    fn to_error(&self, trouble: ChangeLoadError) -> Error {
        let table = &self.table;
        match trouble {
            ChangeLoadError::TempDatabase(error) => {
                let what = format!(
                    "table {table}: cannot merge incremental backups in a temporary file \
                     (check free space and permissions in TMPDIR): {error}"
                );
                Error::transient(Code::SourceFailed, what)
            }
            ChangeLoadError::InvalidChange(why) => {
                let what = format!("table {table}: an incremental backup {why}");
                Error::permanent(Code::ArchiveDamaged, what)
            }
        }
    }
}

fn pack_cells(row: &[CellOverride]) -> Vec<u8> {
    let mut out = Vec::new();
    for cell in row {
        match cell {
            None => out.push(2),
            Some(None) => out.push(0),
            Some(Some(cell)) => {
                out.push(1);
                // A cell has at most `limits::CELL_BYTES_MAX` bytes.
                out.extend_from_slice(&(cell.len() as u32).to_le_bytes());
                out.extend_from_slice(cell);
            }
        }
    }
    out
}

/// Decodes the output of [`pack_cells`].
fn unpack_cells(mut rest: &[u8]) -> Vec<CellOverride> {
    let mut row = Vec::new();
    while let Some((kind, after)) = rest.split_first() {
        rest = after;
        row.push(match kind {
            0 => Some(None),
            2 => None,
            _ => {
                let (length, after) = rest.split_first_chunk().unwrap_or((&[0; 4], &[]));
                let (cell, after) = after.split_at(u32::from_le_bytes(*length) as usize);
                rest = after;
                Some(Some(cell.to_vec()))
            }
        });
    }
    row
}

fn to_owned_cells(cells: &[Option<&[u8]>]) -> Vec<Option<Vec<u8>>> {
    cells.iter().map(|cell| cell.map(<[u8]>::to_vec)).collect()
}

fn hash_bytes(hash: u128) -> [u8; 16] {
    hash.to_be_bytes()
}

impl ChainNetChangesBuilder {
    /// Creates a builder sized for approximately `changes` change records.
    pub(crate) fn new(
        table: &TableSchema,
        form: CellForm,
        changes: u64,
    ) -> Result<ChainNetChangesBuilder> {
        let rows = ArchivedRowIdentity::new(table, form);
        let opened = Connection::open("").and_then(|db| {
            db.execute_batch(CREATE_TABLES_SQL)?;
            Ok(db)
        });
        Ok(ChainNetChangesBuilder {
            db: opened.map_err(|error| rows.to_error(error.into()))?,
            hasher: rows.hasher(),
            identity: rows,
            column_names: { table.columns.iter() }
                .map(|column| column.name.clone())
                .collect(),
            truncated: false,
            old_key: None,
            has_patches: false,
            key_filter: ChangedKeyFilter::new(changes),
        })
    }

    /// Adds records from a change file, limited to the first `until` transactions. Returns `false`
    /// once that limit is reached.
    pub(crate) fn add_batch(&mut self, batch: &RowBatch, until: Option<u64>) -> Result<bool> {
        for row in iter_rows(batch) {
            let no = row[0].and_then(|no| std::str::from_utf8(no).ok()?.parse::<u64>().ok());
            if until.is_some_and(|until| no.is_none_or(|no| no >= until)) {
                return Ok(false);
            }
            let taken = self.add_change(&row);
            taken.map_err(|trouble| self.identity.to_error(trouble))?;
        }
        Ok(true)
    }

    fn add_change(&mut self, row: &[Option<&[u8]>]) -> std::result::Result<(), ChangeLoadError> {
        let (about, cells) = row.split_at(CHANGE_COLUMNS);
        let hash = |making: &mut ChainNetChangesBuilder| making.hasher.hash_row(cells);
        match about[1].unwrap_or_default() {
            b"t" => {
                self.db
                    .execute_batch("DELETE FROM now; DELETE FROM successors")?;
                (self.truncated, self.has_patches) = (true, false);
                Ok(())
            }
            b"d" if self.identity.keyless => {
                let hash = hash(self);
                self.add_row_delta(hash, -1, cells)
            }
            b"i" if self.identity.keyless => {
                let hash = hash(self);
                self.add_row_delta(hash, 1, cells)
            }
            b"d" => {
                let hash = hash(self);
                self.set_state(hash, 0, None, None)
            }
            b"i" => {
                let hash = hash(self);
                let row: Vec<CellOverride> = to_owned_cells(cells).into_iter().map(Some).collect();
                self.set_state(hash, 1, None, Some(&row))
            }
            b"k" => {
                self.old_key = Some(to_owned_cells(cells));
                Ok(())
            }
            b"p" => match self.old_key.take() {
                Some(before) => self.patch(&before, about[2].unwrap_or(b"[]"), cells),
                None => Err(ChangeLoadError::InvalidChange(
                    "contains an update record without a preceding key record",
                )),
            },
            _ => Err(ChangeLoadError::InvalidChange(
                "contains a change record with an unknown operation",
            )),
        }
    }

    fn add_row_delta(
        &mut self,
        hash: u128,
        by: i64,
        cells: &[Option<&[u8]>],
    ) -> std::result::Result<(), ChangeLoadError> {
        self.key_filter.add(hash);
        let row: Vec<CellOverride> = to_owned_cells(cells).into_iter().map(Some).collect();
        let mut count = self.db.prepare_cached(ADD_DELTA_SQL)?;
        count.execute(params![hash_bytes(hash), by, pack_cells(&row)])?;
        Ok(())
    }

    /// Replaces the state of `key`.
    fn set_state(
        &mut self,
        key: u128,
        copies: i64,
        origin: Option<u128>,
        row: Option<&[CellOverride]>,
    ) -> std::result::Result<(), ChangeLoadError> {
        self.key_filter.add(key);
        if self.has_patches {
            self.db
                .prepare_cached(UNLINK_ORIGIN_SQL)?
                .execute([hash_bytes(key)])?;
        }
        let mut put = self.db.prepare_cached(UPSERT_STATE_SQL)?;
        put.execute(params![
            hash_bytes(key),
            copies,
            origin.map(hash_bytes),
            row.map(pack_cells)
        ])?;
        if let Some(origin) = origin {
            let mut link = self
                .db
                .prepare_cached("INSERT INTO successors VALUES (?1, ?2)")?;
            link.execute([hash_bytes(origin), hash_bytes(key)])?;
            self.has_patches = true;
        }
        Ok(())
    }

    /// Updates the row with the key in `before` to `cells`, except for the unchanged columns listed
    /// in `unchanged`.
    fn patch(
        &mut self,
        before: &[Option<Vec<u8>>],
        unchanged: &[u8],
        cells: &[Option<&[u8]>],
    ) -> std::result::Result<(), ChangeLoadError> {
        let wrong = |_| {
            ChangeLoadError::InvalidChange(
                "contains an update record with an invalid list of unchanged columns",
            )
        };
        let unchanged: Vec<String> = serde_json::from_slice(unchanged).map_err(wrong)?;
        let borrowed: Vec<Option<&[u8]>> = before.iter().map(Option::as_deref).collect();
        let from = self.hasher.hash_row(&borrowed);
        let sql = "SELECT copies, of, row FROM now WHERE key = ?1";
        let found: Option<StoredKeyState> = { self.db.prepare_cached(sql)? }
            .query_row([hash_bytes(from)], |row| {
                Ok((row.get(0)?, row.get(1)?, row.get(2)?))
            })
            .optional()?;
        let (copies, origin, held) = match found {
            None if self.truncated => return Ok(()),
            None => (0, Some(from), vec![None; cells.len()]),
            Some((copies, origin, Some(row))) => {
                (copies, origin.map(u128::from_be_bytes), unpack_cells(&row))
            }
            // An earlier change deleted the row. This is not corruption: values omitted from the
            // change log are re-read from the source later, when another row may have this key.
            Some((_, _, None)) => return Ok(()),
        };
        let now = self.column_names.iter().zip(cells).zip(held);
        let now: Vec<CellOverride> = now
            .map(|((name, cell), held)| {
                if unchanged.contains(name) {
                    held
                } else {
                    Some(cell.map(<[u8]>::to_vec))
                }
            })
            .collect();
        let key = now.iter().zip(&borrowed).map(|(now, before)| match now {
            Some(now) => now.as_deref(),
            None => *before,
        });
        let key: Vec<Option<&[u8]>> = key.collect();
        let to = self.hasher.hash_row(&key);
        if to != from {
            self.set_state(from, 0, None, None)?;
        }
        self.set_state(to, copies, origin, Some(&now))
    }

    pub(crate) fn finish(self) -> Result<ChainNetChanges> {
        let finished = self.db.execute_batch(FINISH_SQL);
        finished.map_err(|error| self.identity.to_error(error.into()))?;
        Ok(ChainNetChanges {
            db: Mutex::new(self.db),
            identity: self.identity,
            truncated: self.truncated,
            has_patches: self.has_patches,
            key_filter: self.key_filter,
        })
    }
}

impl ChainNetChanges {
    fn db(&self) -> MutexGuard<'_, Connection> {
        self.db.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the index and action of each entry in `keys` whose row is deleted or updated. For a
    /// keyless table, the counter tracks the duplicates already deleted.
    pub(crate) fn row_actions(
        &self,
        keys: &[u128],
        deleted: &mut KeylessDeleteCounter,
    ) -> Result<Vec<(usize, BaseRowAction)>> {
        let found = self.query_row_actions(keys, deleted);
        found.map_err(|error| self.identity.to_error(error.into()))
    }

    fn query_row_actions(
        &self,
        keys: &[u128],
        deleted: &mut KeylessDeleteCounter,
    ) -> rusqlite::Result<Vec<(usize, BaseRowAction)>> {
        let db = self.db();
        let mut copies = db.prepare_cached("SELECT copies FROM now WHERE key = ?1")?;
        let mut successor = db.prepare_cached(
            "SELECT row FROM successors JOIN now USING (key) WHERE successors.of = ?1",
        )?;
        let mut actions = Vec::new();
        for (at, key) in keys
            .iter()
            .enumerate()
            .filter(|(_, key)| self.key_filter.may_contain(**key))
        {
            if self.has_patches {
                let row: Option<Vec<u8>> = successor
                    .query_row([hash_bytes(*key)], |row| row.get(0))
                    .optional()?;
                if let Some(row) = row {
                    actions.push((at, BaseRowAction::Update(unpack_cells(&row))));
                    continue;
                }
            }
            let copies: Option<i64> = copies
                .query_row([hash_bytes(*key)], |row| row.get(0))
                .optional()?;
            let is_deleted = match (copies, self.identity.keyless) {
                (Some(copies), true) => deleted.try_delete(hash_bytes(*key), -copies)?,
                (copies, _) => copies.is_some(),
            };
            if is_deleted {
                actions.push((at, BaseRowAction::Delete));
            }
        }
        Ok(actions)
    }

    /// Returns one page of the inserted rows whose key hashes are in `from..=last`.
    pub(crate) fn inserted_rows(&self, from: u128, last: u128) -> Result<InsertedRowsPage> {
        let found = self.query_inserted_rows(from, last);
        found.map_err(|error| self.identity.to_error(error.into()))
    }

    fn query_inserted_rows(&self, from: u128, last: u128) -> rusqlite::Result<InsertedRowsPage> {
        let db = self.db();
        let mut some = db.prepare_cached(
            "SELECT key, copies, row FROM now WHERE key BETWEEN ?1 AND ?2 AND copies > 0 ORDER BY key",
        )?;
        let mut some = some.query([hash_bytes(from), hash_bytes(last)])?;
        let (mut found, mut bytes) = (Vec::new(), 0);
        while let Some(row) = some.next()? {
            let (key, copies): ([u8; 16], i64) = (row.get(0)?, row.get(1)?);
            let cells: Vec<u8> = row.get(2)?;
            bytes += cells.len();
            found.push((copies, unpack_cells(&cells)));
            if bytes >= BATCH_BYTES {
                let next = u128::from_be_bytes(key).checked_add(1);
                return Ok((found, next.filter(|next| *next <= last)));
            }
        }
        Ok((found, None))
    }

    /// Checks that every delete in a keyless table matched a row of the full backup.
    pub(crate) fn check_deletes_matched(&self, deleted: &KeylessDeleteCounter) -> Result<()> {
        if !self.identity.keyless {
            return Ok(());
        }
        let sql = "SELECT coalesce(sum(-copies), 0) FROM now WHERE copies < 0";
        let expected: rusqlite::Result<i64> = self.db().query_row(sql, [], |row| row.get(0));
        let counted = expected.and_then(|expected| Ok(expected == deleted.total()?));
        if counted.map_err(|error| self.identity.to_error(error.into()))? {
            Ok(())
        } else {
            let why = "deletes rows that do not exist in the preceding backups";
            Err(self.identity.to_error(ChangeLoadError::InvalidChange(why)))
        }
    }
}

const CREATE_COUNTS_SQL: &str = "
    PRAGMA journal_mode = OFF;
    PRAGMA synchronous = OFF;
    PRAGMA cache_size = -2048;
    CREATE TABLE gone (key BLOB PRIMARY KEY, copies INTEGER NOT NULL) WITHOUT ROWID;
    BEGIN;";
const INCREMENT_COUNT_SQL: &str = "INSERT INTO gone VALUES (?1, 1) ON CONFLICT (key) DO UPDATE \
                        SET copies = copies + 1 WHERE copies < ?2";

/// Counts the duplicates of each row dropped during one scan of a keyless table. Every row may be
/// distinct and deleted, so the counts are kept in a temporary SQLite database, created on the
/// first delete.
#[derive(Default)]
pub(crate) struct KeylessDeleteCounter(Option<Connection>);

impl KeylessDeleteCounter {
    /// Counts one more deleted duplicate of `row` and returns `true`, unless `limit` have already
    /// been deleted.
    fn try_delete(&mut self, row: [u8; 16], limit: i64) -> rusqlite::Result<bool> {
        if limit <= 0 {
            return Ok(false);
        }
        if self.0.is_none() {
            let db = Connection::open("")?;
            db.execute_batch(CREATE_COUNTS_SQL)?;
            self.0 = Some(db);
        }
        let Some(db) = &self.0 else {
            return Ok(false);
        };
        let counted = db
            .prepare_cached(INCREMENT_COUNT_SQL)?
            .execute(params![row, limit])?;
        Ok(counted > 0)
    }

    /// Returns the total number of deleted rows.
    fn total(&self) -> rusqlite::Result<i64> {
        let sql = "SELECT coalesce(sum(copies), 0) FROM gone";
        let db = self.0.as_ref();
        db.map_or(Ok(0), |db| db.query_row(sql, [], |row| row.get(0)))
    }
}

#[cfg(test)]
mod tests {
    use common::schema::{CanonicalType, Column};

    use super::*;

    fn table(key: &[&str]) -> TableSchema {
        let column = |name: &str| Column {
            always_has_fraction: false,
            is_implicit: false,
            name: name.to_owned(),
            native_type: "text".to_owned(),
            canonical: CanonicalType::Text { max_chars: None },
            nullable: true,
            default: None,
            auto_increment: false,
            charset: None,
            collation: None,
            updates_itself: false,
            stored_as: None,
            generated: None,
            comment: String::new(),
        };
        TableSchema {
            schema: None,
            member: None,
            name: "t".to_owned(),
            columns: ["id", "body", "n"].map(column).to_vec(),
            primary_key: key.iter().map(|name| (*name).to_owned()).collect(),
            indexes: Vec::new(),
            foreign_keys: Vec::new(),
            auto_increment: None,
            native_options: String::new(),
            native_ddl: None,
            native_key: None,
            non_transactional: false,
            admits_violations: false,
            sequence_ddl: Vec::new(),
            checks: Vec::new(),
            comment: String::new(),
            rows_estimate: 0,
            bytes_estimate: 0,
        }
    }

    /// Builds a batch from rows of space-separated cells, where `-` is NULL.
    fn batch(columns: usize, rows: &[&str]) -> RowBatch {
        let mut batch = RowBatch::new(columns);
        for word in rows.iter().flat_map(|row| row.split(' ')) {
            match word {
                "-" => batch.push_null(),
                word => batch.push(word.as_bytes()),
            }
        }
        batch
    }

    /// Builds net changes from records that give the transaction number, operation, unchanged columns
    /// and cells.
    fn build_net_changes(
        table: &TableSchema,
        changes: &[&str],
        until: Option<u64>,
    ) -> ChainNetChanges {
        let mut making =
            ChainNetChangesBuilder::new(table, CellForm::Canonical, 100).expect("opened");
        making.add_batch(&batch(6, changes), until).expect("taken");
        making.finish().expect("whole")
    }

    /// Returns the inserted rows as sorted strings.
    fn sorted_inserts(net: &ChainNetChanges) -> Vec<String> {
        let (found, rest) = net.inserted_rows(0, u128::MAX).expect("readable");
        assert_eq!(rest, None);
        let mut rows: Vec<String> = Vec::new();
        for (copies, row) in found {
            let cells = row.into_iter().map(|cell| match cell {
                Some(Some(cell)) => String::from_utf8(cell).expect("a word"),
                Some(None) => "-".to_owned(),
                None => "?".to_owned(),
            });
            let row = cells.collect::<Vec<_>>().join(" ");
            rows.extend((0..copies).map(|_| row.clone()));
        }
        rows.sort();
        rows
    }

    fn hash_keys(net: &ChainNetChanges, rows: &[&str]) -> Vec<u128> {
        let mut hashes = net.identity.hasher();
        let columns = net.identity.key.len();
        crate::backup::change_compaction::iter_rows(&batch(columns, rows))
            .map(|row| hashes.hash_key(row.into_iter()))
            .collect()
    }

    fn text_cell(text: &str) -> CellOverride {
        Some(Some(text.as_bytes().to_vec()))
    }

    #[test]
    fn changes_reduce_to_final_state() {
        let changes = [
            "0 d - 1 - -",
            "0 i - 2 new x",
            // The change log omits unchanged TOAST values.
            "1 k - 3 - -",
            r#"1 p ["body"] 30 - y"#,
            "2 i - 3 again z",
            "3 k - 30 - -",
            r#"3 p ["id","body"] - - w"#,
            "3 k - 2 - -",
            r#"3 p ["id","body"] - - v"#,
            // An update of a row that was already deleted.
            "3 k - 1 - -",
            r#"3 p ["body"] 7 - v"#,
            "4 i - 9 nine q",
            "5 d - 9 - -",
        ];
        let net = build_net_changes(&table(&["id"]), &changes, Some(5));
        assert_eq!(sorted_inserts(&net), ["2 new v", "3 again z", "9 nine q"]);
        let keys = hash_keys(&net, &["1", "2", "3", "4", "9"]);
        let actions = net
            .row_actions(&keys, &mut KeylessDeleteCounter::default())
            .expect("known");
        let moved = vec![text_cell("30"), None, text_cell("w")];
        let expected = [
            (0, BaseRowAction::Delete),
            (1, BaseRowAction::Delete),
            (2, BaseRowAction::Update(moved)),
            (4, BaseRowAction::Delete),
        ];
        assert_eq!(actions, expected);
        let net = build_net_changes(&table(&["id"]), &changes, None);
        assert_eq!(sorted_inserts(&net), ["2 new v", "3 again z"]);
        // Finally, delete the row whose key changed.
        let mut changes = changes.to_vec();
        changes.push("6 d - 30 - -");
        let net = build_net_changes(&table(&["id"]), &changes, None);
        let keys = hash_keys(&net, &["3"]);
        let actions = net
            .row_actions(&keys, &mut KeylessDeleteCounter::default())
            .expect("known");
        assert_eq!(actions, [(0, BaseRowAction::Delete)]);
    }

    #[test]
    fn keyless_duplicates_are_counted() {
        let changes = ["0 d - a b -", "0 d - a b -", "1 i - c d -", "1 i - c d -"];
        let net = build_net_changes(&table(&[]), &changes, None);
        assert_eq!(sorted_inserts(&net), ["c d -", "c d -"]);
        let mut deleted = KeylessDeleteCounter::default();
        let keys = hash_keys(&net, &["a b -", "x y -"]);
        assert_eq!(
            net.row_actions(&keys, &mut deleted).expect("known").len(),
            1
        );
        net.check_deletes_matched(&deleted)
            .expect_err("one delete is still unmatched");
        let keys = hash_keys(&net, &["a b -", "a b -"]);
        assert_eq!(
            net.row_actions(&keys, &mut deleted).expect("known").len(),
            1
        );
        net.check_deletes_matched(&deleted).expect("both went");
    }

    #[test]
    fn truncation_discards_earlier_rows() {
        let changes = [
            "0 i - 1 old -",
            "1 t - - - -",
            "1 i - 2 new -",
            "2 k - 5 - -",
            r#"2 p ["body"] 6 - -"#,
        ];
        let net = build_net_changes(&table(&["id"]), &changes, None);
        assert!(net.truncated);
        assert_eq!(sorted_inserts(&net), ["2 new -"]);
    }
}
