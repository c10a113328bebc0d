//! Searches the first rows of each source table for values that call for a decision.

use std::time::Duration;

use common::plan::{Plan, TablePlan};
use common::schema::{CellForm, Column, TableSchema};
use connector_base::{Connector, ReadRequest, Result};

const DEADLINE: Duration = Duration::from_secs(5);

/// Returns the table and column names of those `candidates` in which a value `matches`. The search ends
/// at a deadline, and skips a table that cannot be read, which other checks report.
pub(super) async fn find_columns(
    source: &dyn Connector,
    plan: &Plan,
    candidates: fn(&Plan, &TablePlan) -> Vec<Column>,
    matches: &(dyn Fn(&Column, &[u8]) -> bool + Sync),
) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let searching = async {
        for table in &plan.tables {
            let columns = candidates(plan, table);
            if table.form == CellForm::Canonical && !columns.is_empty() {
                let table = TableSchema {
                    columns,
                    ..table.source.clone()
                };
                found.extend(search(source, &table, matches).await.unwrap_or_default());
            }
        }
    };
    let _ = tokio::time::timeout(DEADLINE, Box::pin(searching)).await;
    found
}

async fn search(
    source: &dyn Connector,
    table: &TableSchema,
    matches: &(dyn Fn(&Column, &[u8]) -> bool + Sync),
) -> Result<Vec<(String, String)>> {
    let mut reader = source.read(ReadRequest::all_rows(table)).await?;
    let batch = reader.next().await?.unwrap_or_default();
    let columns = table.columns.iter().enumerate().filter(|(index, column)| {
        let cells = batch.cells().skip(*index).step_by(table.columns.len());
        cells.flatten().any(|cell| matches(column, cell))
    });
    let names = columns.map(|(_, column)| (table.full_name(), column.name.clone()));
    Ok(names.collect())
}
