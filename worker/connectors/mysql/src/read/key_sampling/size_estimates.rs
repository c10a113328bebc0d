//! Finds large tables whose statistics call them small.
//!
//! InnoDB updates a table's size only when it analyzes the table. Its row count follows writes,
//! but reverts to the analyzed value when the server restarts. Only tables whose catalog entry
//! looks outdated are probed, many per round trip, and no probe reads a large table to its end.

use std::collections::BTreeSet;

use common::base::limits;
use common::plan::hash_split::CLASSES_MAX;
use common::schema::TableSchema;

use crate::connection::quote::{database_of, quote_ident, table_name, text_literal};
use crate::connection::session::{MysqlSession, SqlSession};
use crate::error::MysqlError;

/// The bytes of an InnoDB row's header, transaction ID and undo pointer.
const ROW_OVERHEAD_BYTES: u64 = 18;
/// Number of rows from which the average row size is estimated.
const MEASURED_ROWS: u32 = 32;
const TABLES_AT_ONCE: usize = 64;

/// Raises the size estimates of the tables that are demonstrably larger.
pub(crate) async fn correct_size_estimates(
    session: &mut MysqlSession,
    database: &str,
    tables: &mut [TableSchema],
    split_bytes_min: u64,
) -> Result<(), MysqlError> {
    let mut names = BTreeSet::new();
    for database in session.databases().await? {
        // Free extents do not come from the statistics, and only a file of several megabytes has any.
        let sql = format!(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = {} AND engine = 'InnoDB' \
         AND (table_rows * {ROW_OVERHEAD_BYTES} > data_length OR (data_free > 0 AND data_length < {split_bytes_min}))",
            text_literal(&database)
        );
        let rows = session
            .query_with_timeout(&sql, limits::CATALOG_DEADLINE_MS)
            .await?;
        names.extend(
            rows.into_iter()
                .flatten()
                .flatten()
                .map(|name| (database.clone(), name)),
        );
    }
    let mut suspects: Vec<&mut TableSchema> = tables
        .iter_mut()
        .filter(|table| {
            names.contains(&(database_of(database, table).to_owned(), table.name.clone()))
        })
        .collect();
    if !suspects.is_empty() {
        session.run("SET SESSION lock_wait_timeout = 1").await?;
    }
    for tables in suspects.chunks_mut(TABLES_AT_ONCE) {
        match measure(session, database, tables, split_bytes_min).await {
            // The copy reports a locked or unreadable table, with a remedy.
            Err(failed) if failed.number != 0 => {
                tracing::warn!(error = %failed.error, "cannot measure tables with outdated statistics");
            }
            result => result?,
        }
    }
    Ok(())
}

async fn measure(
    session: &mut MysqlSession,
    database: &str,
    tables: &mut [&mut TableSchema],
    split_bytes_min: u64,
) -> Result<(), MysqlError> {
    let queries: Vec<String> = tables
        .iter()
        .map(|table| row_size_sql(database, table))
        .collect();
    let sizes = query_sums(session, &queries).await?;
    let sizes: Vec<u64> = sizes
        .iter()
        .map(|bytes| bytes + ROW_OVERHEAD_BYTES)
        .collect();
    let mut queries = Vec::new();
    for (table, row_bytes) in tables.iter().zip(&sizes) {
        // Sampling corrects the row count of a table that is already known to be large.
        let limit = if table.rows_estimate * row_bytes < split_bytes_min {
            split_bytes_min.min(limits::SPLIT_BYTES_MIN) * u64::from(CLASSES_MAX) / row_bytes + 1
        } else {
            0
        };
        let name = table_name(database, table);
        queries.push(format!(
            "SELECT COUNT(*) FROM (SELECT 1 FROM {name} LIMIT {limit}) AS head"
        ));
    }
    let counts = query_sums(session, &queries).await?;
    for ((table, row_bytes), rows) in tables.iter_mut().zip(sizes).zip(counts) {
        table.rows_estimate = table.rows_estimate.max(rows);
        table.bytes_estimate = table.bytes_estimate.max(table.rows_estimate * row_bytes);
    }
    Ok(())
}

/// Returns a query for the length of each value in the table's first rows.
fn row_size_sql(database: &str, table: &TableSchema) -> String {
    let lengths = table
        .copied_columns()
        .map(|column| format!(", LENGTH({})", quote_ident(&column.name)));
    let (lengths, name) = (lengths.collect::<String>(), table_name(database, table));
    format!("SELECT 0{lengths} FROM {name} LIMIT {MEASURED_ROWS}")
}

/// Returns, for each query, the sum of a row's numbers, averaged over the rows.
async fn query_sums(
    session: &mut MysqlSession,
    queries: &[String],
) -> Result<Vec<u64>, MysqlError> {
    let mut sums = Vec::new();
    for output in session
        .run_statements(queries, limits::CATALOG_DEADLINE_MS)
        .await?
    {
        let cells = output.rows.iter().flatten().flatten();
        let sum: u64 = cells.filter_map(|cell| cell.parse::<u64>().ok()).sum();
        sums.push(sum / output.rows.len().max(1) as u64);
    }
    Ok(sums)
}
