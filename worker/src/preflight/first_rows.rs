//! Searches the first rows of each source table for values that call for a decision.

use std::time::Duration;

use common::plan::{Plan, TablePlan};
use common::row::column_search::{ColumnSearch, ColumnTest};
use common::schema::{CellForm, TableSchema};
use connector_base::{Connector, ReadRequest, Result};

/// One deadline for all tables would leave the last ones of a large or distant source unread.
const TABLE_DEADLINE: Duration = Duration::from_secs(5);

/// Returns the table and column names in which a value fails one of the `tests` of its table. The search
/// skips a table that cannot be read in time, which other checks report.
pub(super) async fn find_columns(
    source: &dyn Connector,
    plan: &Plan,
    tests: &(dyn Fn(&TablePlan) -> Vec<ColumnTest> + Sync),
) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for table in &plan.tables {
        let tests = tests(table);
        if table.form == CellForm::Canonical && !tests.is_empty() {
            let searching = Box::pin(search(source, &table.source, tests));
            if let Ok(Ok(failed)) = tokio::time::timeout(TABLE_DEADLINE, searching).await {
                found.extend(failed);
            }
        }
    }
    found
}

async fn search(
    source: &dyn Connector,
    table: &TableSchema,
    tests: Vec<ColumnTest>,
) -> Result<Vec<(String, String)>> {
    let mut search = ColumnSearch::new(table, tests);
    let mut reader = source.read(ReadRequest::all_rows(&search.table)).await?;
    search.observe(&reader.next().await?.unwrap_or_default());
    let names = search.failed_columns().into_iter();
    Ok(names.map(|column| (table.full_name(), column)).collect())
}
