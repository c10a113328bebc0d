//! Pools the connections to databases with large schemas, which SQLite parses for each connection.
//!
//! A pooled connection is outside a transaction and has its initial settings. It is reused only if
//! the database file has been neither replaced nor modified while the connection was idle.
//!
//! Connections to a target in WAL mode are never pooled: only the last connection to close
//! checkpoints and deletes the WAL, which must happen before the job ends.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use common::spec::job::Endpoint;
use connector_base::shared::connection::pool::{ConnectionPool, PoolTicket};
use rusqlite::Connection;
use tokio::task::{JoinHandle, spawn_blocking};

/// Minimum number of schema objects for which connections are pooled.
const SCHEMA_OBJECTS_MIN: i64 = 200;

#[derive(Clone, Copy, PartialEq, Eq)]
struct FileVersion {
    device_and_inode: (u64, u64),
    changed_at: (i64, i64),
}

async fn file_version(path: &Path) -> Option<FileVersion> {
    let file = tokio::fs::metadata(path).await.ok()?;
    Some(FileVersion {
        device_and_inode: (file.dev(), file.ino()),
        changed_at: (file.ctime(), file.ctime_nsec()),
    })
}

fn pool(path: &Path, writes: bool) -> ConnectionPool {
    let url = format!("sqlite:{}?writes={writes}", path.display());
    ConnectionPool::new(&Endpoint::new(url.as_str()), None)
}

/// Closes idle read-only connections, which would keep a writer from deleting the WAL.
pub(crate) fn close_idle_readers(path: &Path) {
    pool(path, false).close_idle();
}

/// Returns whether a new connection should be pooled after use.
pub(crate) fn is_poolable(conn: &Connection, writes: bool) -> rusqlite::Result<bool> {
    // Targets are read in the same way as sources, so the fence table identifies them.
    let sql = "SELECT count(*), total(name = 'sterna_fence') > 0 FROM sqlite_master";
    let (objects, is_target): (i64, bool) =
        conn.query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?)))?;
    if objects < SCHEMA_OBJECTS_MIN {
        return Ok(false);
    }
    let mode: String = conn.query_row("PRAGMA journal_mode", [], |row| row.get(0))?;
    Ok(mode != "wal" || !(writes || is_target))
}

/// Rolls back the open transaction, if any. Returns whether that succeeded.
pub(super) fn end_transaction(conn: &Connection) -> bool {
    conn.is_autocommit() || conn.execute_batch("ROLLBACK").is_ok()
}

/// The permission of a connection to enter the pool, and the file to which it is connected.
pub(super) struct ReuseTicket {
    ticket: PoolTicket,
    path: PathBuf,
    file: FileVersion,
}

impl ReuseTicket {
    /// Returns the ticket of a connection that is about to be opened.
    pub(super) async fn issue(path: &Path, writes: bool) -> Option<Box<ReuseTicket>> {
        let file = file_version(path).await?;
        let ticket = pool(path, writes).new_ticket();
        let path = path.to_owned();
        Some(Box::new(ReuseTicket { ticket, path, file }))
    }

    /// Takes an idle connection. `None` means that the caller must connect.
    pub(super) async fn take(path: &Path, writes: bool) -> Option<(Connection, Box<ReuseTicket>)> {
        let idle = pool(path, writes);
        let ((conn, file), ticket) = idle.take::<(Connection, FileVersion)>(None).await?;
        if file_version(path).await? != file {
            return None;
        }
        // A locked database is left to a new connection, which waits for the lock.
        let probe = spawn_blocking(move || {
            let read = conn.query_row("PRAGMA schema_version", [], |row| row.get::<_, i64>(0));
            read.is_ok().then_some(conn)
        });
        let conn = probe.await.ok()??;
        let path = path.to_owned();
        Some((conn, Box::new(ReuseTicket { ticket, path, file })))
    }

    /// Pools the connection when its last call has finished.
    pub(super) fn put(self, last_call: JoinHandle<Connection>) {
        let ReuseTicket { ticket, path, file } = self;
        ticket.put(async move {
            let conn = last_call.await.ok()?;
            let reset = spawn_blocking(move || end_transaction(&conn).then_some(conn));
            let conn = reset.await.ok()??;
            let now = file_version(&path).await?;
            (now.device_and_inode == file.device_and_inode).then_some((conn, now))
        });
    }
}
