//! Read transactions that stay open for the whole copy.
//!
//! Without a WAL a read transaction blocks every writer. Such a file is therefore first read without one, for as long
//! as it does not change. A write invalidates that snapshot, and the next one holds the lock.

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

use super::reader::{SqliteReader, row_count};
use super::source_write_detection;
use crate::connection::session::{OpenMode, SqliteSession};

/// A consistent view of a SQLite database: either open read transactions, or a change marker that
/// must stay the same.
pub enum SqliteSnapshot {
    Held(Arc<SnapshotPool<SqliteSession>>),
    WhileUnchanged {
        path: PathBuf,
        mark: WriteCounters,
        sessions: u32,
    },
}

pub async fn open_snapshot(path: &Path, request: &SnapshotRequest) -> Result<SqliteSnapshot> {
    let mut first = open_snapshot_session(path).await?;
    if request.protected.is_empty() && !first.is_wal_mode().await? {
        let marker = source_write_detection::change_marker(path).await?;
        first.close().await;
        return Ok(SqliteSnapshot::WhileUnchanged {
            path: path.to_owned(),
            mark: marker,
            sessions: request.sessions,
        });
    }
    let mut sessions = vec![first];
    for _ in 1..request.sessions {
        sessions.push(open_snapshot_session(path).await?);
    }
    // A cancelled call leaves a session usable.
    Ok(SqliteSnapshot::Held(SnapshotPool::new(sessions, |_| true)))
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
            SqliteSnapshot::Held(pool) => Arc::clone(pool),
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
            SqliteSnapshot::Held(pool) => pool.size(),
            SqliteSnapshot::WhileUnchanged { sessions, .. } => *sessions,
        }
    }

    fn is_synchronized(&self) -> bool {
        matches!(self, SqliteSnapshot::WhileUnchanged { .. }) || self.sessions() == 1
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let mut session = self.session(&request).await?;
        let wide_text = session.is_utf16().await?;
        Ok(Box::new(
            SqliteReader::start_in_snapshot(session, request, wide_text).await?,
        ))
    }

    async fn count(&self, requests: &[ReadRequest]) -> Result<Vec<TableCount>> {
        let mut counts = Vec::with_capacity(requests.len());
        if let Some(first) = requests.first() {
            let mut session = self.session(first).await?;
            for request in requests {
                let rows = row_count::count_in_ranges(&mut session, request).await?;
                counts.push(TableCount {
                    rows,
                    in_snapshot: true,
                });
            }
        }
        Ok(counts)
    }

    async fn keep_alive(&self) -> Result<()> {
        Ok(())
    }
}
