//! The sessions of a live drill's write load. Its scratch databases are files in its own directory.

use std::path::Path;

use async_trait::async_trait;
use connector_base::shared::connection::scratch_database::ScratchSession;
use connector_base::{Result, Role};

use super::session::{OpenMode, SqliteSession, args, cell};

/// Opens the file, or creates it in WAL mode.
pub(crate) async fn open_client(path: &Path) -> Result<Box<dyn ScratchSession>> {
    let mut session = SqliteSession::open(path, Role::Target, OpenMode::Create, 2).await?;
    // Writers that sync every commit would hold the only write lock most of the time.
    for sql in ["PRAGMA journal_mode = WAL", "PRAGMA synchronous = NORMAL"] {
        session.run_timed(sql, args([])).await?;
    }
    Ok(Box::new(session))
}

#[async_trait]
impl ScratchSession for SqliteSession {
    async fn run_sql(&mut self, sql: &str) -> Result<Vec<i64>> {
        let rows = self.query(sql, args([])).await?;
        rows.iter().map(|row| cell::<i64>(row, 0)).collect()
    }
}
