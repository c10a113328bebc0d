//! Checks for source values that exceed the target's index key size limit. Schema inspection
//! reports foreign key violations separately.

use std::time::Duration;

use async_trait::async_trait;
use common::check::Check;
use common::schema::{Column, Engine, TableSchema};
use tokio::time::timeout;

use super::super::Sqlite;
use super::super::session::{Session, args, quote};
use crate::connector::counting::Counter;
use crate::connector::long_keys;

/// Counts the rows whose index keys are too long for engine `to`. Returns no checks if the source
/// cannot be opened.
pub async fn run(file: &Sqlite, tables: &[TableSchema], to: Engine) -> Vec<Check> {
    let Ok(session) = file.open_source().await else {
        return Vec::new();
    };
    Vec::from_iter(long_keys::check(&mut At(session), tables, (Engine::Sqlite, to)).await)
}

struct At(Session);

#[async_trait]
impl Counter for At {
    fn table(&self, table: &TableSchema) -> String {
        quote(&table.name)
    }

    fn column(&self, name: &str) -> String {
        quote(name)
    }

    /// Returns an expression for a value's size in bytes. The size is approximate for a UTF-16
    /// database.
    fn bytes(&self, column: &Column) -> String {
        format!("length(CAST({} AS BLOB))", quote(&column.name))
    }

    /// Runs a count with a timeout. No query follows one that timed out, and dropping the session
    /// interrupts it.
    async fn count(&mut self, sql: &str, time: Duration) -> Option<u64> {
        let counted = timeout(time, self.0.number(sql, args([]))).await;
        counted.ok()?.ok()??.try_into().ok()
    }
}
