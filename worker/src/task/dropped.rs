//! Drops a target table that was dropped on the source during CDC.
//!
//! If the table cannot be dropped, the job does not fail: all other tables are verified by then,
//! and the report names the table.

use common::code::{Code, ErrorClass};
use common::id::TableNo;
use common::task::{TaskKind, TaskResult};

use crate::connector::{Error, Result, Role};
use crate::meter::Wait;
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext, table: TableNo) -> Result<TaskResult> {
    let plan = ctx.plan()?.tables.get(table.0 as usize);
    let missing = || Error::permanent(Code::Internal, format!("table {table} is not in the job's plan"));
    let planned = &plan.ok_or_else(missing)?.source;
    let name = planned.full_name();
    let source = ctx.source()?;
    let looking = source.inspect(Role::Source, &ctx.job.spec);
    let seen = ctx.meter.timed(Wait::Source, looking).await?;
    let stays = |why: &str| {
        let note = format!("table {name} was dropped on the source but is kept on the target: {why}");
        Ok(TaskResult::Noted(vec![note]))
    };
    if seen.tables.iter().any(|table| table.full_name() == name) {
        return stays("a table with this name exists on the source again");
    }
    let place = planned.place();
    let asking = source.confirm_gone(&place);
    match ctx.meter.timed(Wait::Source, asking).await {
        Err(error) if error.class == ErrorClass::Permanent => return stays(&error.failure.what),
        confirmed => confirmed?,
    }
    match ctx.define(TaskKind::Drop { table }).await {
        Err(error) if error.class == ErrorClass::Permanent => stays(&error.failure.what),
        dropped => dropped,
    }
}
