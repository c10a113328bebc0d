//! Computes the net effect of a chain's incremental backups on one table: the rows of the full
//! backup that are deleted or updated, and the rows that are inserted.
//!
//! Rows are identified by a 128-bit hash of the key, computed as for row digests. The changes may
//! not fit in memory, so they are kept in a temporary SQLite database, which spills to disk as it
//! grows.

use std::sync::{Mutex, MutexGuard, PoisonError};

use common::code::Code;
use common::limits::BATCH_BYTES;
use common::schema::{CellForm, TableSchema};
use common::value::{DigestColumn, RowBatch};
use rusqlite::{Connection, OptionalExtension, params};

use super::fold::{Hashes, rows};
use super::gone::Gone;
use super::layout::CHANGE_COLUMNS;
use crate::connector::{Error, Result};

/// Schema of the temporary database.
///
/// Table "now" holds the final state of each changed key. Its column "copies" is the number of rows
/// to insert or, if negative, the number of duplicates to delete from a keyless table. Column "of"
/// identifies the full backup row that a partial update applies to. An entry supersedes the full
/// backup row with the same key, unless table "heirs" maps that row to its updated version.
const TABLES: &str = "
    PRAGMA journal_mode = OFF;
    PRAGMA synchronous = OFF;
    PRAGMA cache_size = -8192;
    CREATE TABLE now (key BLOB PRIMARY KEY, copies INTEGER NOT NULL, of BLOB, row BLOB) WITHOUT ROWID;
    CREATE TABLE heirs (of BLOB PRIMARY KEY, key BLOB NOT NULL) WITHOUT ROWID;
    BEGIN;";
/// SQL that commits and shrinks the page cache after all changes are loaded.
const WHOLE: &str = "COMMIT; PRAGMA cache_size = -2048; PRAGMA shrink_memory";
const PUT: &str = "INSERT INTO now VALUES (?1, ?2, ?3, ?4) ON CONFLICT (key) DO UPDATE \
                   SET copies = excluded.copies, of = excluded.of, row = excluded.row";
const COUNT: &str = "INSERT INTO now VALUES (?1, ?2, NULL, ?3) ON CONFLICT (key) DO UPDATE \
                     SET copies = copies + excluded.copies";
const DISOWN: &str = "DELETE FROM heirs WHERE of = (SELECT of FROM now WHERE key = ?1)";

/// The new value of a cell: `None` if unchanged since the full backup, `Some(None)` for NULL.
pub type Known = Option<Option<Vec<u8>>>;

/// The stored state of a key: row count, hash of the original key, and packed cells.
type Standing = (i64, Option<[u8; 16]>, Option<Vec<u8>>);

/// A failure to load changes: an error in the temporary database, or an invalid change record.
enum Trouble {
    Store(rusqlite::Error),
    Change(&'static str),
}

impl From<rusqlite::Error> for Trouble {
    fn from(error: rusqlite::Error) -> Trouble {
        Trouble::Store(error)
    }
}

/// A page of inserted rows with their duplicate counts, and the key hash at which the next page
/// starts, if any.
pub type Page = (Vec<(i64, Vec<Known>)>, Option<u128>);

/// Builds an [`Upshot`] from change records supplied in apply order.
pub struct Making {
    db: Connection,
    rows: Rows,
    names: Vec<String>,
    hashes: Hashes,
    /// Whether the table was truncated, which deletes all rows of the full backup.
    emptied: bool,
    /// The old key from a `k` record, held for the `p` record that follows.
    before: Option<Vec<Option<Vec<u8>>>>,
    patched: bool,
    seen: Seen,
}

/// The columns that identify a row of an archived table.
#[derive(Clone)]
pub struct Rows {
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
pub struct Upshot {
    db: Mutex<Connection>,
    pub rows: Rows,
    pub emptied: bool,
    patched: bool,
    seen: Seen,
}

/// The effect of incremental backups on one row of the full backup.
#[derive(Debug, PartialEq, Eq)]
pub enum Fate {
    Goes,
    /// Keep the row, but replace these cells.
    Changes(Vec<Known>),
}

/// A single-hash Bloom filter of changed keys, which avoids a database lookup for most unchanged
/// rows.
struct Seen(Vec<u64>);

impl Seen {
    /// Creates a filter with about eight bits per change, up to 1 MiB.
    fn new(changes: u64) -> Seen {
        let words = (changes / 8).clamp(1, 1 << 17).next_power_of_two();
        Seen(vec![0; words as usize])
    }

    fn place(&self, hash: u128) -> (usize, u64) {
        let hash = hash as u64;
        let word = (hash >> 6) as usize & (self.0.len() - 1);
        (word, 1 << (hash & 63))
    }

    fn add(&mut self, hash: u128) {
        let (word, bit) = self.place(hash);
        self.0[word] |= bit;
    }

    fn has(&self, hash: u128) -> bool {
        let (word, bit) = self.place(hash);
        self.0[word] & bit != 0
    }
}

impl Rows {
    /// Determines the identifying columns of `table`, whose cells are stored in `form`.
    pub fn new(table: &TableSchema, form: CellForm) -> Rows {
        let digested = table.columns.iter();
        let digested = digested.map(|column| DigestColumn::new(&column.canonical, form));
        // An archive stores generated columns like any other, so they can be part of the key.
        let mut kept = table.clone();
        for column in &mut kept.columns {
            column.generated = None;
        }
        let names = kept.change_key();
        let place = |name: &String| kept.columns.iter().position(|column| column.name == *name);
        let mut key: Vec<usize> = names.iter().filter_map(place).collect();
        let keyless = key.is_empty();
        if keyless {
            // Generated columns are determined by the other columns.
            let made = |at: &usize| table.columns[*at].generated.is_some();
            key = (0..table.columns.len()).filter(|at| !made(at)).collect();
        }
        Rows {
            table: table.full_name(),
            digest: digested.collect(),
            key,
            keyless,
        }
    }

    pub fn hashes(&self) -> Hashes {
        Hashes::new(self.digest.clone(), self.key.clone())
    }

    fn broken(&self, trouble: Trouble) -> Error {
        let table = &self.table;
        match trouble {
            Trouble::Store(error) => {
                let what = format!(
                    "table {table}: cannot merge incremental backups in a temporary file \
                     (check free space and permissions in TMPDIR): {error}"
                );
                Error::transient(Code::SourceFailed, what)
            }
            Trouble::Change(why) => {
                let what = format!("table {table}: an incremental backup {why}");
                Error::permanent(Code::ArchiveDamaged, what)
            }
        }
    }
}

fn packed(row: &[Known]) -> Vec<u8> {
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

/// Decodes the output of [`packed`].
fn unpacked(mut rest: &[u8]) -> Vec<Known> {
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

fn owned(cells: &[Option<&[u8]>]) -> Vec<Option<Vec<u8>>> {
    cells.iter().map(|cell| cell.map(<[u8]>::to_vec)).collect()
}

fn blob(hash: u128) -> [u8; 16] {
    hash.to_be_bytes()
}

impl Making {
    /// Creates a builder sized for approximately `changes` change records.
    pub fn new(table: &TableSchema, form: CellForm, changes: u64) -> Result<Making> {
        let rows = Rows::new(table, form);
        let opened = Connection::open("").and_then(|db| {
            db.execute_batch(TABLES)?;
            Ok(db)
        });
        Ok(Making {
            db: opened.map_err(|error| rows.broken(error.into()))?,
            hashes: rows.hashes(),
            rows,
            names: { table.columns.iter() }
                .map(|column| column.name.clone())
                .collect(),
            emptied: false,
            before: None,
            patched: false,
            seen: Seen::new(changes),
        })
    }

    /// Adds records from a change file, limited to the first `until` transactions. Returns `false`
    /// once that limit is reached.
    pub fn take(&mut self, batch: &RowBatch, until: Option<u64>) -> Result<bool> {
        for row in rows(batch) {
            let no = row[0].and_then(|no| std::str::from_utf8(no).ok()?.parse::<u64>().ok());
            if until.is_some_and(|until| no.is_none_or(|no| no >= until)) {
                return Ok(false);
            }
            let taken = self.change(&row);
            taken.map_err(|trouble| self.rows.broken(trouble))?;
        }
        Ok(true)
    }

    fn change(&mut self, row: &[Option<&[u8]>]) -> std::result::Result<(), Trouble> {
        let (about, cells) = row.split_at(CHANGE_COLUMNS);
        let hash = |making: &mut Making| making.hashes.of_row(cells);
        match about[1].unwrap_or_default() {
            b"t" => {
                self.db
                    .execute_batch("DELETE FROM now; DELETE FROM heirs")?;
                (self.emptied, self.patched) = (true, false);
                Ok(())
            }
            b"d" if self.rows.keyless => {
                let hash = hash(self);
                self.count(hash, -1, cells)
            }
            b"i" if self.rows.keyless => {
                let hash = hash(self);
                self.count(hash, 1, cells)
            }
            b"d" => {
                let hash = hash(self);
                self.put(hash, 0, None, None)
            }
            b"i" => {
                let hash = hash(self);
                let row: Vec<Known> = owned(cells).into_iter().map(Some).collect();
                self.put(hash, 1, None, Some(&row))
            }
            b"k" => {
                self.before = Some(owned(cells));
                Ok(())
            }
            b"p" => match self.before.take() {
                Some(before) => self.patch(&before, about[2].unwrap_or(b"[]"), cells),
                None => Err(Trouble::Change("contains an update record without a preceding key record")),
            },
            _ => Err(Trouble::Change("contains a change record with an unknown operation")),
        }
    }

    fn count(
        &mut self,
        hash: u128,
        by: i64,
        cells: &[Option<&[u8]>],
    ) -> std::result::Result<(), Trouble> {
        self.seen.add(hash);
        let row: Vec<Known> = owned(cells).into_iter().map(Some).collect();
        let mut count = self.db.prepare_cached(COUNT)?;
        count.execute(params![blob(hash), by, packed(&row)])?;
        Ok(())
    }

    /// Replaces the state of `key`.
    fn put(
        &mut self,
        key: u128,
        copies: i64,
        of: Option<u128>,
        row: Option<&[Known]>,
    ) -> std::result::Result<(), Trouble> {
        self.seen.add(key);
        if self.patched {
            self.db.prepare_cached(DISOWN)?.execute([blob(key)])?;
        }
        let mut put = self.db.prepare_cached(PUT)?;
        put.execute(params![blob(key), copies, of.map(blob), row.map(packed)])?;
        if let Some(of) = of {
            let mut heir = self
                .db
                .prepare_cached("INSERT INTO heirs VALUES (?1, ?2)")?;
            heir.execute([blob(of), blob(key)])?;
            self.patched = true;
        }
        Ok(())
    }

    /// Updates the row with the key in `before` to `cells`, except for the unchanged columns listed
    /// in `same`.
    fn patch(
        &mut self,
        before: &[Option<Vec<u8>>],
        same: &[u8],
        cells: &[Option<&[u8]>],
    ) -> std::result::Result<(), Trouble> {
        let wrong = |_| Trouble::Change("contains an update record with an invalid list of unchanged columns");
        let same: Vec<String> = serde_json::from_slice(same).map_err(wrong)?;
        let borrowed: Vec<Option<&[u8]>> = before.iter().map(Option::as_deref).collect();
        let from = self.hashes.of_row(&borrowed);
        let sql = "SELECT copies, of, row FROM now WHERE key = ?1";
        let found: Option<Standing> = { self.db.prepare_cached(sql)? }
            .query_row([blob(from)], |row| {
                Ok((row.get(0)?, row.get(1)?, row.get(2)?))
            })
            .optional()?;
        let (copies, of, held) = match found {
            None if self.emptied => return Ok(()),
            None => (0, Some(from), vec![None; cells.len()]),
            Some((copies, of, Some(row))) => (copies, of.map(u128::from_be_bytes), unpacked(&row)),
            // An earlier change deleted the row. This is not corruption: values omitted from the
            // change log are re-read from the source later, when another row may have this key.
            Some((_, _, None)) => return Ok(()),
        };
        let now = self.names.iter().zip(cells).zip(held);
        let now: Vec<Known> = now
            .map(|((name, cell), held)| {
                if same.contains(name) {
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
        let to = self.hashes.of_row(&key);
        if to != from {
            self.put(from, 0, None, None)?;
        }
        self.put(to, copies, of, Some(&now))
    }

    pub fn finish(self) -> Result<Upshot> {
        let finished = self.db.execute_batch(WHOLE);
        finished.map_err(|error| self.rows.broken(error.into()))?;
        Ok(Upshot {
            db: Mutex::new(self.db),
            rows: self.rows,
            emptied: self.emptied,
            patched: self.patched,
            seen: self.seen,
        })
    }
}

impl Upshot {
    fn db(&self) -> MutexGuard<'_, Connection> {
        self.db.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the index and action of each entry in `keys` whose row is deleted or updated. For a
    /// keyless table, the counter tracks the duplicates already deleted.
    pub fn fates(&self, keys: &[u128], gone: &mut Gone) -> Result<Vec<(usize, Fate)>> {
        let found = self.try_fates(keys, gone);
        found.map_err(|error| self.rows.broken(error.into()))
    }

    fn try_fates(&self, keys: &[u128], gone: &mut Gone) -> rusqlite::Result<Vec<(usize, Fate)>> {
        let db = self.db();
        let mut copies = db.prepare_cached("SELECT copies FROM now WHERE key = ?1")?;
        let mut heir =
            db.prepare_cached("SELECT row FROM heirs JOIN now USING (key) WHERE heirs.of = ?1")?;
        let mut fates = Vec::new();
        for (at, key) in keys
            .iter()
            .enumerate()
            .filter(|(_, key)| self.seen.has(**key))
        {
            if self.patched {
                let row: Option<Vec<u8>> =
                    heir.query_row([blob(*key)], |row| row.get(0)).optional()?;
                if let Some(row) = row {
                    fates.push((at, Fate::Changes(unpacked(&row))));
                    continue;
                }
            }
            let copies: Option<i64> = copies
                .query_row([blob(*key)], |row| row.get(0))
                .optional()?;
            let goes = match (copies, self.rows.keyless) {
                (Some(copies), true) => gone.takes(blob(*key), -copies)?,
                (copies, _) => copies.is_some(),
            };
            if goes {
                fates.push((at, Fate::Goes));
            }
        }
        Ok(fates)
    }

    /// Returns one page of the inserted rows whose key hashes are in `from..=last`.
    pub fn come(&self, from: u128, last: u128) -> Result<Page> {
        let found = self.try_come(from, last);
        found.map_err(|error| self.rows.broken(error.into()))
    }

    fn try_come(&self, from: u128, last: u128) -> rusqlite::Result<Page> {
        let db = self.db();
        let mut some = db.prepare_cached(
            "SELECT key, copies, row FROM now WHERE key BETWEEN ?1 AND ?2 AND copies > 0 ORDER BY key",
        )?;
        let mut some = some.query([blob(from), blob(last)])?;
        let (mut found, mut bytes) = (Vec::new(), 0);
        while let Some(row) = some.next()? {
            let (key, copies): ([u8; 16], i64) = (row.get(0)?, row.get(1)?);
            let cells: Vec<u8> = row.get(2)?;
            bytes += cells.len();
            found.push((copies, unpacked(&cells)));
            if bytes >= BATCH_BYTES {
                let next = u128::from_be_bytes(key).checked_add(1);
                return Ok((found, next.filter(|next| *next <= last)));
            }
        }
        Ok((found, None))
    }

    /// Checks that every delete in a keyless table matched a row of the full backup.
    pub fn check(&self, gone: &Gone) -> Result<()> {
        if !self.rows.keyless {
            return Ok(());
        }
        let sql = "SELECT coalesce(sum(-copies), 0) FROM now WHERE copies < 0";
        let wanted: rusqlite::Result<i64> = self.db().query_row(sql, [], |row| row.get(0));
        let counted = wanted.and_then(|wanted| Ok(wanted == gone.count()?));
        if counted.map_err(|error| self.rows.broken(error.into()))? {
            Ok(())
        } else {
            let why = "deletes rows that do not exist in the preceding backups";
            Err(self.rows.broken(Trouble::Change(why)))
        }
    }
}

#[cfg(test)]
#[path = "upshot_tests.rs"]
mod tests;
