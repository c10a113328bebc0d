//! The SQLite backend of the conformance suite. Each database is a new temporary file.

use async_trait::async_trait;
use common::base::id::JobUid;

use super::support::{query_column, run_script};
use crate::conformance::backend::{ScratchDatabase, TestBackend};

pub struct SqliteBackend;

fn path(at: &ScratchDatabase) -> &std::path::Path {
    at.endpoint.url.trim_start_matches("sqlite:").as_ref()
}

#[async_trait]
impl TestBackend for SqliteBackend {
    async fn empty_database(&self, name: &str) -> Option<ScratchDatabase> {
        Some(ScratchDatabase::sqlite_file(name))
    }

    async fn source(&self, name: &str) -> Option<ScratchDatabase> {
        let database = ScratchDatabase::sqlite_file(name);
        run_script(path(&database), "PRAGMA journal_mode = WAL").await;
        Some(database)
    }

    async fn leftovers(&self, at: &ScratchDatabase, _: &JobUid) -> Vec<String> {
        let sql = "SELECT name FROM sqlite_master WHERE name LIKE 'sterna%'";
        query_column(path(at), sql).await
    }

    async fn run(&self, at: &ScratchDatabase, statements: &[&str]) {
        run_script(path(at), &statements.join("; ")).await;
    }
}
