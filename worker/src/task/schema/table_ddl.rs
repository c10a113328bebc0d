//! Builds DDL requests that contain only the tables of one task.

use common::base::id::TableNo;
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::SchemaObject;
use common::schema::access_limits::is_routine;
use connector_base::Result;

use super::restricted_ddl;
use crate::runtime::work_unit_context::TaskContext;

/// Returns the plan of each member's table.
pub(crate) fn member_tables(ctx: &TaskContext, kind: &TaskKind) -> Result<Vec<TablePlan>> {
    let tables = kind.members().iter().filter_map(TaskKind::table);
    tables.map(|table| ctx.table(table)).collect()
}

/// Runs a DDL task on the target. `tables` starts with the members' tables, in order.
pub(super) async fn run(
    ctx: &TaskContext,
    kind: &TaskKind,
    tables: Vec<TablePlan>,
    objects: Vec<SchemaObject>,
) -> Result<()> {
    let kind = match kind {
        // In a request with several tables, a single task names its table by position.
        TaskKind::Index { .. } if tables.len() > 1 => TaskKind::Index { table: TableNo(0) },
        kind => kind.clone(),
    };
    // An index task creates the optional functions that its indexes turn out to need.
    if objects
        .iter()
        .any(|object| object.optional && is_routine(object))
    {
        return Box::pin(restricted_ddl::run(ctx, kind, tables, objects))
            .await
            .map(drop);
    }
    ctx.run_ddl_with(kind, tables, objects).await.map(drop)
}
