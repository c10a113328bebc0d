//! Counts the rows of a full backup that have been dropped during one scan of a keyless table.
//! Every row may be distinct and deleted, so the counts are kept in a temporary SQLite database.

use rusqlite::{Connection, params};

const TABLE: &str = "
    PRAGMA journal_mode = OFF;
    PRAGMA synchronous = OFF;
    PRAGMA cache_size = -2048;
    CREATE TABLE gone (key BLOB PRIMARY KEY, copies INTEGER NOT NULL) WITHOUT ROWID;
    BEGIN;";
const ONE_MORE: &str = "INSERT INTO gone VALUES (?1, 1) ON CONFLICT (key) DO UPDATE \
                        SET copies = copies + 1 WHERE copies < ?2";

/// Counts the duplicates of each row dropped during one scan of a keyless table. Every row may be
/// distinct and deleted, so the counts are kept in a temporary SQLite database, created on the
/// first delete.
#[derive(Default)]
pub struct Gone(Option<Connection>);

impl Gone {
    /// Counts one more deleted duplicate of `row` and returns `true`, unless `most` have already
    /// been deleted.
    pub fn takes(&mut self, row: [u8; 16], most: i64) -> rusqlite::Result<bool> {
        if most <= 0 {
            return Ok(false);
        }
        if self.0.is_none() {
            let db = Connection::open("")?;
            db.execute_batch(TABLE)?;
            self.0 = Some(db);
        }
        let Some(db) = &self.0 else {
            return Ok(false);
        };
        let counted = db.prepare_cached(ONE_MORE)?.execute(params![row, most])?;
        Ok(counted > 0)
    }

    /// Returns the total number of deleted rows.
    pub fn count(&self) -> rusqlite::Result<i64> {
        let sql = "SELECT coalesce(sum(copies), 0) FROM gone";
        let db = self.0.as_ref();
        db.map_or(Ok(0), |db| db.query_row(sql, [], |row| row.get(0)))
    }
}
