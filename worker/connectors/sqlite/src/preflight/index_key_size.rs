//! Checks for source values that exceed the target's index key size limit. Schema inspection
//! reports foreign key violations separately.

use std::time::Duration;

use async_trait::async_trait;
use common::plan::preflight_result::Check;
use common::schema::{Column, Engine, TableSchema};
use connector_base::shared::preflight::invalid_row_counts::RowCounter;
use connector_base::shared::preflight::long_index_keys;
use tokio::time::timeout;

use crate::SqliteConnector;
use crate::connection::session::{SqliteSession, args, quote};

/// Counts the rows whose index keys are too long for engine `to`. Returns no checks if the source
/// cannot be opened.
pub(crate) async fn check_key_lengths(
    file: &SqliteConnector,
    tables: &[TableSchema],
    to: Engine,
) -> Vec<Check> {
    let Ok(session) = file.open_source().await else {
        return Vec::new();
    };
    Vec::from_iter(
        long_index_keys::check(
            &mut SqliteViolationCounter(session),
            tables,
            (Engine::Sqlite, to),
        )
        .await,
    )
}

struct SqliteViolationCounter(SqliteSession);

#[async_trait]
impl RowCounter for SqliteViolationCounter {
    fn table_sql(&self, table: &TableSchema) -> String {
        quote(&table.name)
    }

    fn column_sql(&self, name: &str) -> String {
        quote(name)
    }

    /// Returns an expression for a value's size in bytes. The size is approximate for a UTF-16
    /// database.
    fn byte_length_sql(&self, column: &Column) -> String {
        format!("length(CAST({} AS BLOB))", quote(&column.name))
    }

    /// Runs a count with a timeout. No query follows one that timed out, and dropping the session
    /// interrupts it.
    async fn count(&mut self, sql: &str, time: Duration) -> Option<u64> {
        let counted = timeout(time, self.0.query_i64(sql, args([]))).await;
        counted.ok()?.ok()??.try_into().ok()
    }
}
