//! Looks up target rows by non-key columns, and finds rows whose parent row is missing.

use common::plan::TablePlan;
use common::value::RowBatch;

use crate::connector::Result;
use crate::connector::search::{Among, Search, columns_at, orphans, planned};
use crate::connector::sqlite::insert::Insert;
use crate::connector::sqlite::layout::Layout;
use crate::connector::sqlite::session::{Arguments, Row, Session, quote, scan};

/// Returns the target rows that match `search`, up to its limit.
pub async fn run(session: &mut Session, tables: &[TablePlan], search: &Search) -> Result<RowBatch> {
    let plan = planned(tables, search.table)?;
    let columns = columns_at(&plan.target, &search.by);
    let mut arguments = Arguments::new();
    let condition = match &search.among {
        Among::Values(values) => {
            let insert = Insert::new(plan);
            for (cell, place) in values.cells().zip(search.by.iter().cycle()) {
                arguments.push(insert.value(*place, cell)?.to_value());
            }
            let names = columns.iter().map(|one| format!("s.{}", quote(&one.name)));
            let names = names.collect::<Vec<_>>().join(", ");
            let row = format!("({})", vec!["?"; columns.len()].join(","));
            let rows = vec![row; values.rows()].join(",");
            // Without the subquery, SQLite uses no index for a multi-column `IN` list.
            format!("({names}) IN (SELECT * FROM (VALUES {rows}))")
        }
        Among::Orphans(parent, referenced) => {
            let parent = &planned(tables, *parent)?.target;
            let referenced = columns_at(parent, referenced);
            orphans(("s", &columns), (&quote(&parent.name), &referenced), quote)
        }
    };
    let (layout, list) = Layout::new(&search.request(plan), session.is_wide().await?)?;
    let (list, table) = (list.join(", "), quote(&plan.target.name));
    let sql = format!(
        "SELECT {list} FROM {table} AS s WHERE {condition} LIMIT {}",
        search.limit
    );
    let place = session.place();
    let reading = session.call(move |conn| {
        let mut rows = Vec::new();
        let read = scan(conn, &sql, &arguments, |row| {
            rows.push(Row::keep(row)?);
            Ok(true)
        });
        read.map(|_| rows)
            .map_err(|error| place.error(&sql, &error))
    });
    let mut batch = RowBatch::new(layout.width());
    for row in reading.await?? {
        layout.append(&row, &mut batch)?;
    }
    Ok(batch)
}
