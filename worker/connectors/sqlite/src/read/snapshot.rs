//! Read transactions that stay open for the whole copy.
//!
//! Without a WAL a read transaction blocks every writer. Such a file is therefore first read without one, for as long
//! as it does not change. A write invalidates that snapshot, and the next one is a temporary copy of the file.

use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use common::protocol::snapshot_task::TableCount;
use common::schema::WriteCounters;
use connector_base::api::snapshot::{
    Snapshot, SnapshotRequest, snapshot_lost_error, table_invalidated_error,
};
use connector_base::shared::read::snapshot_session_pool::{BorrowedSession, SnapshotPool};
use connector_base::{ReadRequest, Result, Role, SourceReader};
use tempfile::NamedTempFile;

use super::reader::{SqliteReader, row_count};
use super::source_write_detection;
use crate::connection::database_file;
use crate::connection::session::{OpenMode, SqliteSession};

/// A consistent view of a SQLite database: either open read transactions, or a change marker that
/// must stay the same.
pub(crate) enum SqliteSnapshot {
    Held(Arc<SnapshotPool<SqliteSession>>),
    /// Read transactions on a copy that has no name any more.
    Copied(Arc<SnapshotPool<SqliteSession>>),
    WhileUnchanged {
        path: PathBuf,
        mark: WriteCounters,
        sessions: u32,
    },
}

pub(crate) async fn open_snapshot(
    path: &Path,
    request: &SnapshotRequest,
) -> Result<SqliteSnapshot> {
    let mut first = open_snapshot_session(path).await?;
    let is_wal = first.is_wal_mode().await?;
    if request.protected.is_empty() && !is_wal {
        let marker = source_write_detection::change_marker(path).await?;
        first.close().await;
        return Ok(SqliteSnapshot::WhileUnchanged {
            path: path.to_owned(),
            mark: marker,
            sessions: request.sessions,
        });
    }
    // Without space for a copy, the snapshot holds the lock until it has to yield.
    if !is_wal && let Ok(copy) = copy_file(path).await {
        first.close().await;
        let mut sessions = Vec::new();
        for _ in 0..request.sessions.max(1) {
            sessions.push(open_snapshot_session(copy.path()).await?);
        }
        return Ok(SqliteSnapshot::Copied(SnapshotPool::new(sessions, |_| {
            true
        })));
    }
    let mut sessions = vec![first];
    for _ in 1..request.sessions {
        sessions.push(open_snapshot_session(path).await?);
    }
    // A cancelled call leaves a session usable.
    Ok(SqliteSnapshot::Held(SnapshotPool::new(sessions, |_| true)))
}

/// Copies a database without a WAL to a file with mode 0600. The caller must hold a read transaction.
async fn copy_file(path: &Path) -> io::Result<NamedTempFile> {
    let file = database_file::open(path)?;
    let (mut copy, mut offset) = (NamedTempFile::new()?, 0);
    // Copy in steps, so that dropping the future stops the work.
    while offset < file.metadata()?.len() {
        let file = Arc::clone(&file);
        let step = tokio::task::spawn_blocking(move || {
            let mut buffer = vec![0; 4 << 20];
            let read = file.read_at(&mut buffer, offset)?;
            copy.write_all(&buffer[..read])?;
            io::Result::Ok((copy, offset + read as u64))
        });
        (copy, offset) = step.await??;
    }
    Ok(copy)
}

async fn open_snapshot_session(path: &Path) -> Result<SqliteSession> {
    let mut session = SqliteSession::open_pooled(path, Role::Source, OpenMode::Read, 64).await?;
    session.begin_snapshot().await?;
    Ok(session)
}

impl SqliteSnapshot {
    /// Returns a session whose transaction sees the snapshot. Fails if the snapshot is no longer
    /// valid.
    async fn session(&self, request: &ReadRequest) -> Result<BorrowedSession<SqliteSession>> {
        let pool = match self {
            SqliteSnapshot::Held(pool) | SqliteSnapshot::Copied(pool) => Arc::clone(pool),
            SqliteSnapshot::WhileUnchanged { path, mark, .. } => {
                let session = open_snapshot_session(path).await?;
                if source_write_detection::change_marker(path).await? != *mark {
                    return Err(table_invalidated_error(
                        &request.table,
                        "the database was modified after the snapshot was taken",
                    ));
                }
                SnapshotPool::new(vec![session], |_| true)
            }
        };
        let mut session = pool.borrow().await?;
        // SQLite rolls back a transaction automatically after some errors.
        if session.call(|conn| conn.is_autocommit()).await? {
            return Err(snapshot_lost_error("its read transaction was rolled back"));
        }
        Ok(session)
    }
}

#[async_trait]
impl Snapshot for SqliteSnapshot {
    fn sessions(&self) -> u32 {
        match self {
            SqliteSnapshot::Held(pool) | SqliteSnapshot::Copied(pool) => pool.size(),
            SqliteSnapshot::WhileUnchanged { sessions, .. } => *sessions,
        }
    }

    fn is_synchronized(&self) -> bool {
        !matches!(self, SqliteSnapshot::Held(_)) || self.sessions() == 1
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let mut session = self.session(&request).await?;
        let wide_text = session.is_utf16().await?;
        Ok(Box::new(
            SqliteReader::start_in_snapshot(session, request, wide_text).await?,
        ))
    }

    async fn count(&self, requests: &[ReadRequest]) -> Result<Vec<TableCount>> {
        let counts = self.count_with_nulls(requests).await?;
        Ok(counts.into_iter().map(|(count, _)| count).collect())
    }

    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<(TableCount, Vec<u64>)>> {
        let mut counts = Vec::with_capacity(requests.len());
        if let Some(first) = requests.first() {
            let mut session = self.session(first).await?;
            for request in requests {
                let counted = row_count::count_in_ranges(&mut session, request).await?;
                let count = TableCount {
                    rows: counted.rows,
                    in_snapshot: true,
                };
                counts.push((count, counted.nulls));
            }
        }
        Ok(counts)
    }

    async fn keep_alive(&self) -> Result<()> {
        Ok(())
    }
}
