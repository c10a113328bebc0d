//! Updates the inactive side of a job that was cut over: its views, routines and other objects at a
//! cutover, and also after a table was reloaded or altered, which may have dropped some of them.

use std::sync::Arc;

use common::base::error_code::Code;
use common::cdc::refresh_planned_objects::is_alteration;
use common::cutover::mirrored_objects::{
    ObjectUpdate, accept_unchanged, needs_single_pass, object_changes, removals, restricts_rows,
};
use common::cutover::schema_changes;
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::SchemaObject;
use common::schema::access_limits::is_routine;
use common::verify::schema_drift_and_failures::summarize_differences;
use connector_base::{Error, Result, Role};

use super::{restricted_ddl, saved_access};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::verify::schema_check;

/// Gives the new side of a cutover the planned objects, and refreshes its materialized views.
pub(crate) async fn sync_for_cutover(ctx: &TaskContext) -> Result<()> {
    let mut wanted = ctx.plan()?.objects.clone();
    wanted.retain(|object| !is_alteration(object));
    let checkpoint = schema_check::load_checkpoint(ctx).await?;
    let has_reloaded = checkpoint.joining.is_some()
        || !checkpoint.since.is_empty()
        || !checkpoint.altered.is_empty();
    sync(ctx, &wanted, has_reloaded).await?;
    wanted.retain(|object| object.is_state() && !object.is_value());
    run_ddl(ctx, wanted).await?;
    // Other targets have no row-level security, and writes may be blocked during this comparison.
    if !ctx.target()?.writable()?.enforces_access_limits() {
        return Ok(());
    }
    let lifted = Box::pin(restricted_ddl::disabled_row_security(ctx)).await?;
    run_ddl(ctx, lifted).await?;
    let mut unsafe_differences = schema_check::find_schema_changes(ctx).await?;
    unsafe_differences.retain(|difference| restricts_rows(&difference.kind));
    if unsafe_differences.is_empty() {
        return Ok(());
    }
    let what = summarize_differences(&unsafe_differences);
    let mut error = Error::permanent(Code::SchemaDrift, what);
    error.failure = error
        .failure
        .fix("give both sides the same row-level security, then run the command again");
    Err(error)
}

/// Returns the views that a reload may drop, or `None` if the job does not mirror the schema.
pub(crate) async fn mirrored_views(ctx: &TaskContext) -> Result<Option<Arc<[String]>>> {
    if !ctx.job.spec.mirrors_schema() {
        return Ok(None);
    }
    // The plan dates from the last switch. An earlier reload may have mirrored newer views.
    let source = ctx.source()?.inspect(Role::Source, &ctx.job.spec).await?;
    let created = Box::pin(saved_access::created_objects(ctx)).await?;
    let objects = ctx
        .plan()?
        .objects
        .iter()
        .chain(&source.objects)
        .chain(&created);
    let views = objects.filter(|object| object.kind.ends_with("view"));
    Ok(Some(views.map(|view| view.name.clone()).collect()))
}

/// In a mirroring job, restores the objects of reloaded or altered tables, except those that would
/// act on replicated changes.
pub(crate) async fn sync_after_reload(ctx: &TaskContext) -> Result<()> {
    if !ctx.job.spec.mirrors_schema() {
        return Ok(());
    }
    let seen = ctx.source()?.inspect(Role::Source, &ctx.job.spec).await?;
    let (mut current, _) = schema_check::replan(ctx, seen)?;
    let writers = Vec::from_iter(schema_changes::writing_objects(&current).cloned());
    let target = ctx.target()?.inspect(Role::Source, &ctx.job.spec).await?;
    current.objects.retain(|object| !writers.contains(object));
    // The existing triggers and events stay as they are.
    let is_writer = |object: &SchemaObject| writers.iter().any(|writer| writer.kind == object.kind);
    current
        .objects
        .extend(target.objects.into_iter().filter(is_writer));
    sync(ctx, &current.objects, false).await
}

/// Mirrors the `wanted` objects. Those that it or an earlier step dropped get their grants back.
async fn sync(ctx: &TaskContext, wanted: &[SchemaObject], has_reloaded: bool) -> Result<()> {
    // Such a target replaces an object and restores its grants in one transaction.
    let is_atomic = ctx.target()?.writable()?.enforces_access_limits();
    for update in [ObjectUpdate::InPlace, ObjectUpdate::Recreate] {
        let mut target = ctx.target()?.inspect(Role::Source, &ctx.job.spec).await?;
        accept_unchanged(ctx.plan()?, wanted, &mut target.objects, has_reloaded);
        let created = Box::pin(saved_access::record_created(ctx, wanted, &target.objects)).await?;
        let mut changes = removals(&created, wanted, &target.objects);
        let is_final =
            changes.is_empty() && needs_single_pass(ctx.plan()?, wanted, &target.objects);
        changes.extend(object_changes(ctx.plan()?, wanted, target.objects, update));
        if !is_atomic && changes.iter().any(is_routine) {
            Box::pin(saved_access::save_grants(ctx)).await?;
        }
        run_ddl(ctx, changes).await?;
        if is_final {
            break;
        }
    }
    Box::pin(saved_access::restore_grants(ctx, wanted)).await
}

async fn run_ddl(ctx: &TaskContext, objects: Vec<SchemaObject>) -> Result<()> {
    if !objects.is_empty() {
        let tables = ctx.plan()?.tables.iter().map(TablePlan::definitions);
        restricted_ddl::run(ctx, TaskKind::Objects, tables.collect(), objects).await?;
    }
    Ok(())
}
