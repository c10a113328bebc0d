//! Looks up rows by non-key columns on the source or target, for example to replicate foreign key
//! cascades.

use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::{CellForm, Column, Engine};
use connector_base::api::foreign_key_row_search::{
    RowSearch, SearchCondition, columns_at, columns_named, find_table_plan, orphan_condition,
};
use connector_base::{ReadRequest, Result};

use super::row_conditions::RowMatcher;
use crate::connection::bulk_read_client::TextProtocolClient;
use crate::connection::quote::{quote_ident, table_name};
use crate::connection::session::{MysqlHost, MysqlSession, SqlSession};
use crate::read::reader::{MysqlReader, read_matching_rows};

/// Returns the target rows that have one of the searched values, or that lack a parent row.
pub(crate) async fn search_target(
    session: &mut MysqlSession,
    database: &str,
    tables: &[TablePlan],
    search: &RowSearch,
) -> Result<RowBatch> {
    let plan = find_table_plan(tables, search.table)?;
    let columns = columns_at(&plan.target, &search.by);
    let condition = match &search.among {
        SearchCondition::Values(values) => match_any_value(session, &columns, plan.form, values),
        SearchCondition::Orphans(parent, referenced) => {
            let parent = &find_table_plan(tables, *parent)?.target;
            let names = [&plan.target, parent].map(|table| table_name(database, table));
            let referenced = columns_at(parent, referenced);
            orphan_condition((&names[0], &columns), (&names[1], &referenced), quote_ident)
        }
    };
    let which = search.clause(plan, Engine::Mysql, &condition);
    read_matching_rows(
        session,
        database,
        &search.request(plan),
        &which,
        search.deadline_ms(),
    )
    .await
}

/// Opens a reader for the source rows whose columns `names` equal one of the rows in `values`.
pub(crate) async fn search_source(
    host: &MysqlHost,
    request: &ReadRequest,
    names: &[String],
    values: &RowBatch,
) -> Result<MysqlReader> {
    let session = TextProtocolClient::open(host).await?;
    let columns = columns_named(&request.table, names);
    let condition = match_any_value(&session, &columns, request.form, values);
    MysqlReader::with_condition(session, &host.database, request, &condition)
}

fn match_any_value(
    session: &dyn SqlSession,
    columns: &[&Column],
    form: CellForm,
    values: &RowBatch,
) -> String {
    let cells: Vec<Option<&[u8]>> = values.cells().collect();
    let rows: Vec<&[Option<&[u8]>]> = cells.chunks(columns.len().max(1)).collect();
    RowMatcher::from_columns(columns, form).match_any_key(&rows, session.info().mariadb)
}
