//! Read transactions that stay open for the whole copy.
//!
//! Without a WAL a read transaction blocks every writer. Such a file is therefore first read without one, for as long
//! as it does not change. A write invalidates that snapshot, and the next one holds the lock.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use common::schema::SourceMark;
use common::snapshot::TableCount;

use super::evidence;
use super::reader::{Reader, count};
use super::session::{Access, Session};
use crate::connector::snapshot::pool::{Loan, Pool};
use crate::connector::snapshot::{Snapshot, SnapshotRequest, invalidated, lost};
use crate::connector::{ReadRequest, Result, Role, SourceReader};

/// A consistent view of a SQLite database: either open read transactions, or a change marker that
/// must stay the same.
pub enum FileSnapshot {
    Held(Arc<Pool<Session>>),
    WhileUnchanged {
        path: PathBuf,
        mark: SourceMark,
        sessions: u32,
    },
}

pub async fn open(path: &Path, request: &SnapshotRequest) -> Result<FileSnapshot> {
    let mut first = begin(path).await?;
    if request.protected.is_empty() && !first.has_log().await? {
        let mark = evidence::mark(path).await?;
        first.close().await;
        return Ok(FileSnapshot::WhileUnchanged {
            path: path.to_owned(),
            mark,
            sessions: request.sessions,
        });
    }
    let mut sessions = vec![first];
    for _ in 1..request.sessions {
        sessions.push(begin(path).await?);
    }
    // A cancelled call leaves a session usable.
    Ok(FileSnapshot::Held(Pool::new(sessions, |_| true)))
}

async fn begin(path: &Path) -> Result<Session> {
    let mut session = Session::open(path, Role::Source, Access::Read, 64).await?;
    session.begin_snapshot().await?;
    Ok(session)
}

impl FileSnapshot {
    /// Returns a session whose transaction sees the snapshot. Fails if the snapshot is no longer
    /// valid.
    async fn session(&self, request: &ReadRequest) -> Result<Loan<Session>> {
        let pool = match self {
            FileSnapshot::Held(pool) => Arc::clone(pool),
            FileSnapshot::WhileUnchanged { path, mark, .. } => {
                let session = begin(path).await?;
                if evidence::mark(path).await? != *mark {
                    return Err(invalidated(&request.table, "the database was modified after the snapshot was taken"));
                }
                Pool::new(vec![session], |_| true)
            }
        };
        let mut session = pool.borrow().await?;
        // SQLite rolls back a transaction automatically after some errors.
        if session.call(|conn| conn.is_autocommit()).await? {
            return Err(lost("its read transaction was rolled back"));
        }
        Ok(session)
    }
}

#[async_trait]
impl Snapshot for FileSnapshot {
    fn sessions(&self) -> u32 {
        match self {
            FileSnapshot::Held(pool) => pool.size(),
            FileSnapshot::WhileUnchanged { sessions, .. } => *sessions,
        }
    }

    fn is_synchronized(&self) -> bool {
        matches!(self, FileSnapshot::WhileUnchanged { .. }) || self.sessions() == 1
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let mut session = self.session(&request).await?;
        let wide_text = session.is_wide().await?;
        Ok(Box::new(
            Reader::borrowing(session, request, wide_text).await?,
        ))
    }

    async fn count(&self, requests: &[ReadRequest]) -> Result<Vec<TableCount>> {
        let mut counts = Vec::with_capacity(requests.len());
        if let Some(first) = requests.first() {
            let mut session = self.session(first).await?;
            for request in requests {
                let rows = count::on_session(&mut session, request).await?;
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
