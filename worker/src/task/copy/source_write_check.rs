//! Checks whether the source was modified during a copy without CDC, by comparing its write
//! counters. If the target is on the same server, the job's own writes change the counters, and the
//! result is unknown.
//!
//! A modified source may also have been altered, so its catalog is checked too. Re-reading rows
//! verifies only the copied columns and would miss an added column or a changed type.

use common::base::id::TableNo;
use common::protocol::task::{TaskResult, WriteDetectionResult};
use common::schema::WriteCounters;
use connector_base::{Result, Role};

use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::schema_drift;
use crate::task::verify::changed_rows;
use crate::task::verify::schema_check::write_tracked_tables;

pub(crate) async fn run(ctx: &TaskContext, before: Option<WriteCounters>) -> Result<TaskResult> {
    let source = ctx.source()?;
    let now = match &before {
        Some(_) => source.write_counters().await?,
        None => None,
    };
    // If the write counters do not cover every table, all tables are read again.
    let plan = ctx.plan()?;
    let covers_all = write_tracked_tables(plan).len() == plan.tables.len();
    if before.is_some() && now == before && covers_all {
        return Ok(TaskResult::Settled(WriteDetectionResult::Unmoved));
    }
    let found = source.inspect(Role::Source, &ctx.job.spec).await?.tables;
    if !ctx.job.spec.allow_changing_source {
        schema_drift::ensure_same_columns(ctx, &found)?;
    }
    schema_drift::ensure_same_types(ctx, &found)?;
    Ok(TaskResult::Settled(WriteDetectionResult::Unknown))
}

/// Compares only the write counters, and adds the target's horizon for the table's read-back.
pub(crate) async fn probe(
    ctx: &TaskContext,
    table: TableNo,
    before: WriteCounters,
) -> Result<TaskResult> {
    let is_busy = ctx.source()?.write_counters().await?.as_ref() != Some(&before);
    let horizon = Box::pin(changed_rows::target_horizon(ctx, table, &before, is_busy)).await?;
    let found = if is_busy {
        WriteDetectionResult::Unknown
    } else {
        WriteDetectionResult::Unmoved
    };
    Ok(TaskResult::Probed(found, horizon))
}
