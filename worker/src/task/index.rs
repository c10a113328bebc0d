//! Makes the primary key and the indexes of one table and sets what its ids go on from. Where the
//! source was followed, it has given out more since the plan was made, also for rows that are gone;
//! that isn't in its log.

use common::change::FollowMode;
use common::code::Code;
use common::id::TableNo;
use common::plan::TablePlan;
use common::task::{TaskKind, TaskResult};

use crate::connector::{Error, Result};
use crate::meter::Wait;
use crate::task::altered;
use crate::unit::TaskContext;

/// The primary key of a table that was filled without it. Rows that break it were read when the source had another.
pub async fn key(ctx: &TaskContext, table: TableNo) -> Result<TaskResult> {
    match ctx.define(TaskKind::Key { table }).await {
        Err(error) => Err(altered::if_changed(ctx, &ctx.table(table)?, error, false).await),
        made => made,
    }
}

pub async fn run(ctx: &TaskContext, table: TableNo) -> Result<TaskResult> {
    let plan = ctx.plan()?;
    let mut tables = plan.tables.clone();
    if let Some(planned) = tables.get_mut(table.0 as usize)
        && (plan.follow != FollowMode::Off || plan.snapshot)
    {
        refresh(ctx, planned).await?;
    }
    let objects = plan.objects.clone();
    let made = ctx.define_with(TaskKind::Index { table }, tables, objects);
    made.await.map_err(|error| advised(ctx, table, error))
}

/// A unique key that the source has too is broken by rows that the log didn't tell of: to try again mends nothing.
fn advised(ctx: &TaskContext, table: TableNo, mut error: Error) -> Error {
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

async fn refresh(ctx: &TaskContext, table: &mut TablePlan) -> Result<()> {
    let target = &mut table.target;
    if target
        .columns
        .iter()
        .chain(&table.source.columns)
        .any(|column| column.auto_increment)
    {
        let source = ctx.source()?;
        let asking = source.next_value(&table.source);
        let next = ctx.meter.timed(Wait::Source, asking).await?;
        target.auto_increment = target.auto_increment.max(next);
    }
    if ctx.job.spec.has_rows() {
        // Whoever brought the rows has made the indexes, and nothing else carries the numbers.
        target.indexes.clear();
        target.native_ddl = None;
    }
    Ok(())
}
