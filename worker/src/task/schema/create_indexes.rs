//! Creates the primary key and indexes of one table, and sets its next auto-increment value.
//!
//! With CDC or a snapshot, that value is read from the source again. The source may have generated
//! more values since planning, even for rows that no longer exist, and the change log does not
//! record that.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::FollowMode;
use common::plan::TablePlan;
use common::protocol::task::{TaskKind, TaskResult};
use connector_base::{Error, Result};

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::schema_drift;

/// Creates the primary key of a table that was loaded without it. On failure, checks whether the
/// source's primary key changed during the copy.
pub async fn create_primary_key(ctx: &TaskContext, table: TableNo) -> Result<TaskResult> {
    match ctx.run_ddl(TaskKind::Key { table }).await {
        Err(error) => {
            Err(schema_drift::explain_table_error(ctx, &ctx.table(table)?, error, false).await)
        }
        result => result,
    }
}

pub async fn run(ctx: &TaskContext, table: TableNo) -> Result<TaskResult> {
    let plan = ctx.plan()?;
    let mut tables = plan.tables.clone();
    if let Some(planned) = tables.get_mut(table.0 as usize)
        && (plan.follow != FollowMode::Off || plan.snapshot)
    {
        refresh_auto_increment(ctx, planned).await?;
    }
    let objects = plan.objects.clone();
    let creating = ctx.run_ddl_with(TaskKind::Index { table }, tables, objects);
    creating
        .await
        .map_err(|error| add_reload_remedy(ctx, table, error))
}

/// Adds the reload remedy if a unique index may have been rejected. If the source has the same key,
/// duplicates come from unlogged changes, and a retry cannot help.
fn add_reload_remedy(ctx: &TaskContext, table: TableNo, mut error: Error) -> Error {
    let (spec, code) = (&ctx.job.spec, error.failure.code);
    let (Ok(plan), Ok(table)) = (ctx.plan(), ctx.table(table)) else {
        return error;
    };
    let can_reload = plan.follow != FollowMode::Off && spec.makes_tables() && spec.reload.is_none();
    let has_unique = table.target.indexes.iter().any(|index| index.unique);
    if code == Code::TargetRejected && can_reload && has_unique && error.failure.fixes.is_empty() {
        let reload = spec
            .reload_remedy(&table.source.full_name())
            .effect("copies this table again, which helps if the source has no duplicates");
        error.failure.add_remedies([code.remedy(), reload]);
    }
    error
}

async fn refresh_auto_increment(ctx: &TaskContext, table: &mut TablePlan) -> Result<()> {
    let target = &mut table.target;
    if target
        .columns
        .iter()
        .chain(&table.source.columns)
        .any(|column| column.auto_increment)
    {
        let source = ctx.source()?;
        let query = source.next_value(&table.source);
        let next = ctx.meter.timed(WaitOn::Source, query).await?;
        target.auto_increment = target.auto_increment.max(next);
    }
    if ctx.job.spec.has_rows() {
        // The rows and indexes were loaded by another tool, so only the auto-increment value is
        // updated.
        target.indexes.clear();
        target.native_ddl = None;
    }
    Ok(())
}
