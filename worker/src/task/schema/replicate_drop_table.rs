//! Drops a target table that was dropped on the source during CDC.
//!
//! If the table cannot be dropped, the job does not fail: all other tables are verified by then,
//! and the report names the table.

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::protocol::task::{TaskKind, TaskResult};
use connector_base::{Error, Result, Role};

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::row_scope;

pub async fn run(ctx: &TaskContext, table: TableNo) -> Result<TaskResult> {
    let plan = ctx.plan()?.tables.get(table.0 as usize);
    let missing = || {
        Error::permanent(
            Code::Internal,
            format!("table {table} is not in the job's plan"),
        )
    };
    let plan = plan.ok_or_else(missing)?;
    let planned = &plan.source;
    let name = planned.full_name();
    let source = ctx.source()?;
    let inspecting = source.inspect(Role::Source, &ctx.job.spec);
    let seen = ctx.meter.timed(WaitOn::Source, inspecting).await?;
    let stays = |why: &str| {
        let note =
            format!("table {name} was dropped on the source but is kept on the target: {why}");
        Ok(TaskResult::Noted(vec![note]))
    };
    if seen.tables.iter().any(|table| table.full_name() == name) {
        return stays("a table with this name exists on the source again");
    }
    let table_ref = planned.place();
    let query = source.confirm_gone(&table_ref);
    match ctx.meter.timed(WaitOn::Source, query).await {
        Err(error) if error.class == ErrorClass::Permanent => return stays(&error.failure.what),
        confirmed => confirmed?,
    }
    let (target, scope) = (ctx.target()?, row_scope::table_scope(ctx, plan)?);
    if row_scope::may_hold_foreign_rows(&*target, plan, &scope.target).await? {
        return stays("it may hold rows that the job does not own");
    }
    match ctx.run_ddl(TaskKind::Drop { table }).await {
        Err(error) if error.class == ErrorClass::Permanent => stays(&error.failure.what),
        dropped => dropped,
    }
}
