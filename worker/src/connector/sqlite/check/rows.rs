//! Rows that are too long for the target's indexes. Those that break a foreign key are found by the inspection.

use std::time::Duration;

use async_trait::async_trait;
use common::check::Check;
use common::schema::{Column, Engine, TableSchema};
use tokio::time::timeout;

use super::super::Sqlite;
use super::super::session::{Session, args, quote};
use crate::connector::counting::Counter;
use crate::connector::long_keys;

/// See [`crate::connector::Connector::check_rows`].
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

    /// Of a file in UTF-16 it is about right.
    fn bytes(&self, column: &Column) -> String {
        format!("length(CAST({} AS BLOB))", quote(&column.name))
    }

    /// A statement that is late is the last one, and ends with the session.
    async fn count(&mut self, sql: &str, time: Duration) -> Option<u64> {
        let counted = timeout(time, self.0.number(sql, args([]))).await;
        counted.ok()?.ok()??.try_into().ok()
    }
}
