//! Looks up target rows by non-key columns, and finds rows whose parent row is missing.

use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::Engine;
use connector_base::Result;
use connector_base::api::foreign_key_row_search::{
    RowSearch, SearchCondition, columns_at, find_table_plan, orphan_condition,
};

use crate::connection::session::{SqliteParams, SqliteRow, SqliteSession, quote, scan_rows};
use crate::load::batch_insert::BatchInserter;
use crate::read::row_decoder::SqliteRowDecoder;

/// Returns the target rows that match `search`, up to its limit.
pub(crate) async fn lookup_rows(
    session: &mut SqliteSession,
    tables: &[TablePlan],
    search: &RowSearch,
) -> Result<RowBatch> {
    let plan = find_table_plan(tables, search.table)?;
    let columns = columns_at(&plan.target, &search.by);
    let mut arguments = SqliteParams::new();
    let condition = match &search.among {
        SearchCondition::Values(values) => {
            let insert = BatchInserter::new(plan);
            for (cell, location) in values.cells().zip(search.by.iter().cycle()) {
                arguments.push(insert.decode_value(*location, cell)?);
            }
            let names = columns
                .iter()
                .map(|column| format!("s.{}", quote(&column.name)));
            let names = names.collect::<Vec<_>>().join(", ");
            let row = format!("({})", vec!["?"; columns.len()].join(","));
            let rows = vec![row; values.rows()].join(",");
            // Without the subquery, SQLite uses no index for a multi-column `IN` list.
            format!("({names}) IN (SELECT * FROM (VALUES {rows}))")
        }
        SearchCondition::Orphans(parent, referenced) => {
            let parent = &find_table_plan(tables, *parent)?.target;
            let referenced = columns_at(parent, referenced);
            orphan_condition(("s", &columns), (&quote(&parent.name), &referenced), quote)
        }
    };
    let (layout, list) = SqliteRowDecoder::new(&search.request(plan), session.is_utf16().await?)?;
    let (list, table) = (list.join(", "), quote(&plan.target.name));
    let sql = format!(
        "SELECT {list} FROM {table} AS s WHERE {}",
        search.clause(plan, Engine::Sqlite, &condition)
    );
    let location = session.error_context();
    let reading = session.call(move |conn| {
        let mut rows = Vec::new();
        let read = scan_rows(conn, &sql, &arguments, |row| {
            rows.push(SqliteRow::copy_from(row)?);
            Ok(true)
        });
        read.map(|_| rows)
            .map_err(|error| location.error(&sql, &error))
    });
    let mut batch = RowBatch::new(layout.width());
    for row in reading.await?? {
        layout.append(&row, &mut batch)?;
    }
    Ok(batch)
}
