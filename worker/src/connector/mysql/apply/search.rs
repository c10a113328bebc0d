//! Looks up rows by non-key columns on the source or target, for example to replicate foreign key
//! cascades.

use common::plan::TablePlan;
use common::schema::{CellForm, Column};
use common::value::RowBatch;

use super::rows::Rows;
use crate::connector::mysql::quote::{ident, table_name};
use crate::connector::mysql::reader::{Reader, rows_on};
use crate::connector::mysql::session::{Duty, Host, Session};
use crate::connector::search::{Among, Search, columns_at, columns_named, orphans, planned};
use crate::connector::{ReadRequest, Result, Role};

/// Returns the target rows that have one of the searched values, or that lack a parent row.
pub async fn at_target(
    session: &mut Session,
    database: &str,
    tables: &[TablePlan],
    search: &Search,
) -> Result<RowBatch> {
    let plan = planned(tables, search.table)?;
    let columns = columns_at(&plan.target, &search.by);
    let condition = match &search.among {
        Among::Values(values) => any_of(session, &columns, plan.form, values),
        Among::Orphans(parent, referenced) => {
            let parent = &planned(tables, *parent)?.target;
            let names = [&plan.target, parent].map(|table| table_name(database, table));
            let referenced = columns_at(parent, referenced);
            orphans((&names[0], &columns), (&names[1], &referenced), ident)
        }
    };
    let which = format!("{condition} LIMIT {}", search.limit);
    session.read_deadline_ms = search.deadline_ms();
    rows_on(session, database, &search.request(plan), &which).await
}

/// Opens a reader for the source rows whose columns `names` equal one of the rows in `values`.
pub async fn at_source(
    host: &Host,
    request: &ReadRequest,
    names: &[String],
    values: &RowBatch,
) -> Result<Reader> {
    let session = host.open(Role::Source, Duty::Read).await?;
    let columns = columns_named(&request.table, names);
    let condition = any_of(&session, &columns, request.form, values);
    Reader::of_some(session, &host.database, request, &condition)
}

fn any_of(session: &Session, columns: &[&Column], form: CellForm, values: &RowBatch) -> String {
    let cells: Vec<Option<&[u8]>> = values.cells().collect();
    let rows: Vec<&[Option<&[u8]>]> = cells.chunks(columns.len().max(1)).collect();
    Rows::by(columns, form).any_of(&rows, session.facts.mariadb)
}
