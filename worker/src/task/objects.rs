//! Makes what had to wait for the data: views, triggers, sequence values, …. The source's sequences may have
//! moved since the plan was made, and no log tells that. See also [`common::revision`].

use std::collections::BTreeSet;

use common::change::FollowMode;
use common::code::ErrorClass;
use common::cutover::definitions;
use common::schema::SchemaObject;
use common::task::{TaskKind, TaskResult};

use crate::connector::Result;
use crate::meter::Wait;
use crate::task::catalogue;
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let plan = ctx.plan()?;
    let mut objects = plan.objects.clone();
    // Where the source has made a table in the place of a view since then, the target has that.
    let tables = plan.tables.iter().map(|table| table.target.full_name());
    let tables: BTreeSet<String> = tables.collect();
    objects.retain(|object| !object.kind.ends_with("view") || !tables.contains(&object.name));
    match plan.follow {
        FollowMode::Off => refresh_values(ctx, &mut objects).await?,
        _ => refresh(ctx, &mut objects).await?,
    }
    if ctx.job.spec.grants {
        // Not in the plan, which is stored and shown.
        let source = ctx.source()?;
        let asking = source.accounts(plan, &ctx.job.spec);
        objects.extend(ctx.meter.timed(Wait::Source, asking).await?);
    }
    let making = ctx.define_with(TaskKind::Objects, plan.tables.clone(), objects);
    let done = making.await?;
    if plan.former.is_none() {
        return Ok(done);
    }
    // The target may have refused what was revised, and a cutover looks at no catalogue after this.
    match Box::pin(catalogue::run(ctx, None)).await {
        Err(error) if error.class == ErrorClass::Permanent => Ok(done),
        surveyed => surveyed,
    }
}

async fn refresh(ctx: &TaskContext, objects: &mut Vec<SchemaObject>) -> Result<()> {
    let source = ctx.source()?;
    let refreshing = source.refresh(objects, &ctx.job.spec);
    ctx.meter.timed(Wait::Source, refreshing).await
}

/// Without a log too, rows are read later than the plan: those that came between have had their keys.
async fn refresh_values(ctx: &TaskContext, objects: &mut [SchemaObject]) -> Result<()> {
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

/// Removes those that would act on what is applied at the target, or beside it.
pub async fn take_back(ctx: &TaskContext) -> Result<TaskResult> {
    let plan = ctx.plan()?;
    // No target has one of this kind, so its statements are run.
    let removal = |object: &SchemaObject| SchemaObject {
        kind: format!("removal of {}", object.kind),
        statements: object.undo.clone(),
        undo: Vec::new(),
        optional: false,
        ..object.clone()
    };
    let removals = definitions::acting(plan).map(removal).collect();
    ctx.define_with(TaskKind::Objects, plan.tables.clone(), removals)
        .await
}
