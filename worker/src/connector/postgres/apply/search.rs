//! Finds target rows by non-key columns, so that cascading foreign key actions can be replicated.

use common::plan::TablePlan;
use common::schema::TableSchema;
use common::value::RowBatch;

use super::rows::Rows;
use crate::connector::Result;
use crate::connector::postgres::copyin::Load;
use crate::connector::postgres::quote::{ident, idents, qualified};
use crate::connector::postgres::reader::rows_on;
use crate::connector::postgres::session::{Host, Session};
use crate::connector::search::{Among, Search, columns_at, orphans, planned};

/// Returns the target rows that have the given column values, or that lack a parent row. Implements
/// `TargetApplier::search`.
pub async fn run(
    session: &mut Session,
    host: &Host,
    tables: &[TablePlan],
    search: &Search,
) -> Result<RowBatch> {
    let plan = planned(tables, search.table)?;
    let columns = columns_at(&plan.target, &search.by);
    let condition = match &search.among {
        Among::Values(values) => {
            let cells: Vec<Option<&[u8]>> = values.cells().collect();
            let values: Vec<&[Option<&[u8]>]> = cells.chunks(columns.len().max(1)).collect();
            let rows = Rows::by(plan, &Load::new(host, plan).fields, &[], search.by.clone());
            let names = idents(columns.iter().map(|column| column.name.as_str()));
            format!("({names}) IN (SELECT * FROM {})", rows.values(&values)?)
        }
        Among::Orphans(parent, referenced) => {
            let parent = &planned(tables, *parent)?.target;
            let name = |table: &TableSchema| {
                qualified(host.schema_of(table.schema.as_deref()), &table.name)
            };
            let names = [&plan.target, parent].map(name);
            let referenced = columns_at(parent, referenced);
            orphans((&names[0], &columns), (&names[1], &referenced), ident)
        }
    };
    let which = format!("{condition} LIMIT {}", search.limit);
    session.read_deadline_ms = search.deadline_ms();
    rows_on(session, host, &search.request(plan), vec![which]).await
}
