//! Creates the schema objects that must follow the data, such as views, triggers and sequence
//! values. Sequence values are read from the source again, because they may have advanced since
//! planning and the change log omits them.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::cdc::FollowMode;
use common::cutover::schema_changes;
use common::plan::TablePlan;
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::SchemaObject;
use connector_base::Result;

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::verify::schema_check;

pub async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let plan = ctx.plan()?;
    let mut objects = plan.objects.clone();
    // Skip views that the source has replaced with tables, which the target already has.
    let tables = plan.tables.iter().map(|table| table.target.full_name());
    let tables: BTreeSet<String> = tables.collect();
    objects.retain(|object| !object.kind.ends_with("view") || !tables.contains(&object.name));
    match plan.follow {
        FollowMode::Off => refresh_sequence_values(ctx, &mut objects).await?,
        _ => refresh(ctx, &mut objects).await?,
    }
    if ctx.job.spec.grants {
        // Accounts contain password hashes, so they are not in the plan, which is stored and
        // displayed.
        let source = ctx.source()?;
        let query = source.accounts(plan, &ctx.job.spec);
        objects.extend(ctx.meter.timed(WaitOn::Source, query).await?);
    }
    let creating = ctx.run_ddl_with(
        TaskKind::Objects,
        plan.tables.iter().map(TablePlan::definitions).collect(),
        objects,
    );
    let done = creating.await?;
    if plan.former.is_none() {
        return Ok(done);
    }
    // The target may have rejected revised objects, and a cutover does not verify the schema after
    // this step.
    match Box::pin(schema_check::run(ctx, None)).await {
        Err(error) if error.class == ErrorClass::Permanent => Ok(done),
        checked => checked,
    }
}

async fn refresh(ctx: &TaskContext, objects: &mut Vec<SchemaObject>) -> Result<()> {
    let source = ctx.source()?;
    let refreshing = source.refresh(objects, &ctx.job.spec);
    ctx.meter.timed(WaitOn::Source, refreshing).await
}

/// Reads the current sequence values from the source. Even without CDC, the copy may include rows
/// that were inserted after planning.
async fn refresh_sequence_values(ctx: &TaskContext, objects: &mut [SchemaObject]) -> Result<()> {
    let values = Vec::from_iter(objects.iter_mut().filter(|object| object.is_value()));
    if values.is_empty() {
        return Ok(());
    }
    let mut now = Vec::from_iter(values.iter().map(|value| SchemaObject::clone(value)));
    refresh(ctx, &mut now).await?;
    for (value, now) in values.into_iter().zip(now) {
        *value = now;
    }
    Ok(())
}

/// Drops the target objects, such as triggers and scheduled events, that would modify data while
/// changes are being applied.
pub async fn drop_active_objects(ctx: &TaskContext) -> Result<TaskResult> {
    let plan = ctx.plan()?;
    // No existing object has this kind, so the statements are always executed.
    let removal = |object: &SchemaObject| SchemaObject {
        kind: format!("removal of {}", object.kind),
        statements: object.undo.clone(),
        undo: Vec::new(),
        optional: false,
        ..object.clone()
    };
    let removals = schema_changes::writing_objects(plan).map(removal).collect();
    ctx.run_ddl_with(
        TaskKind::Objects,
        plan.tables.iter().map(TablePlan::definitions).collect(),
        removals,
    )
    .await
}
