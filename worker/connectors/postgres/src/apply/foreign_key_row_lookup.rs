//! Finds target rows by non-key columns, so that cascading foreign key actions can be replicated.

use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::{Engine, TableSchema};
use connector_base::Result;
use connector_base::api::foreign_key_row_search::{
    RowSearch, SearchCondition, columns_at, find_table_plan, orphan_condition,
};

use super::row_conditions::RowMatcher;
use crate::connection::quote::{ident, idents, qualified};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::load::copy_in::CopyInSpec;
use crate::read::reader::read_matching_rows;

/// Returns the target rows that have the given column values, or that lack a parent row. Implements
/// `TargetApplier::search`.
pub(crate) async fn search_rows(
    session: &mut PgSession,
    host: &PgEndpoint,
    tables: &[TablePlan],
    search: &RowSearch,
) -> Result<RowBatch> {
    let plan = find_table_plan(tables, search.table)?;
    let columns = columns_at(&plan.target, &search.by);
    let condition = match &search.among {
        SearchCondition::Values(values) => {
            let cells: Vec<Option<&[u8]>> = values.cells().collect();
            let values: Vec<&[Option<&[u8]>]> = cells.chunks(columns.len().max(1)).collect();
            let rows = RowMatcher::from_columns(
                plan,
                &CopyInSpec::new(host, plan).fields,
                &[],
                search.by.clone(),
            );
            let names = idents(columns.iter().map(|column| column.name.as_str()));
            format!("({names}) IN (SELECT * FROM {})", rows.keys_sql(&values)?)
        }
        SearchCondition::Orphans(parent, referenced) => {
            let parent = &find_table_plan(tables, *parent)?.target;
            let name = |table: &TableSchema| {
                qualified(host.schema_of(table.schema.as_deref()), &table.name)
            };
            let names = [&plan.target, parent].map(name);
            let referenced = columns_at(parent, referenced);
            orphan_condition((&names[0], &columns), (&names[1], &referenced), ident)
        }
    };
    let which = search.clause(plan, Engine::Postgres, &condition);
    session.read_deadline_ms = search.deadline_ms();
    session.switch_to_utc(true).await?;
    let rows = read_matching_rows(session, host, &search.request(plan), vec![which]).await;
    // This fails in an aborted transaction, whose rollback restores the zone.
    let restored = session.switch_to_utc(false).await;
    let rows = rows?;
    restored?;
    Ok(rows)
}
