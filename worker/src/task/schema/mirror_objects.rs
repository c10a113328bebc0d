//! Updates the inactive side of a job that was cut over: its views, routines and other objects at a
//! cutover, and also after a table reload, which may have dropped some of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use common::base::error_code::{Code, ErrorClass};
use common::cdc::refresh_planned_objects::{former_objects, is_alteration};
use common::cutover::mirrored_objects::{
    ObjectUpdate, accept_unchanged, object_changes, restricts_rows,
};
use common::cutover::schema_changes;
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::SchemaObject;
use common::schema::access_control::{AccessKind, AccessRule};
use common::schema::access_limits::is_routine;
use common::verify::schema_drift_and_failures::summarize_differences;
use connector_base::api::access_control::{AccessMode, AccessRequest};
use connector_base::{Error, Result, Role};

use super::restricted_ddl;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::verify::schema_check;

/// Gives the new side of a cutover the planned objects, and refreshes its materialized views.
pub async fn sync_for_cutover(ctx: &TaskContext) -> Result<()> {
    let mut wanted = ctx.plan()?.objects.clone();
    wanted.retain(|object| !is_alteration(object));
    let checkpoint = schema_check::load_checkpoint(ctx).await?;
    let has_reloaded = checkpoint.joining.is_some() || !checkpoint.since.is_empty();
    sync(ctx, &wanted, has_reloaded, Vec::new()).await?;
    wanted.retain(|object| object.is_state() && !object.is_value());
    run_ddl(ctx, wanted).await?;
    let mut unsafe_differences = schema_check::find_schema_changes(ctx).await?;
    unsafe_differences.retain(|difference| restricts_rows(&difference.kind));
    if unsafe_differences.is_empty() {
        return Ok(());
    }
    let what = summarize_differences(&unsafe_differences);
    let mut error = Error::permanent(Code::SchemaDrift, what);
    error.failure = error
        .failure
        .fix("give both sides the same row-level security, then start the cutover again");
    Err(error)
}

/// Returns the views that a reload may drop, or `None` if the job does not mirror the schema.
pub async fn mirrored_views(ctx: &TaskContext) -> Result<Option<Arc<[String]>>> {
    if !ctx.job.spec.mirrors_schema() {
        return Ok(None);
    }
    // The plan dates from the last switch. An earlier reload may have mirrored newer views.
    let source = ctx.source()?.inspect(Role::Source, &ctx.job.spec).await?;
    let objects = ctx.plan()?.objects.iter().chain(&source.objects);
    let views = objects.filter(|object| object.kind.ends_with("view"));
    Ok(Some(views.map(|view| view.name.clone()).collect()))
}

/// Reads the owners and privileges of the inactive side's objects that a table swap may drop.
pub async fn read_object_access(ctx: &TaskContext) -> Result<Vec<AccessRule>> {
    let target = ctx.target()?;
    // Other engines keep the privileges of a dropped view, or have none.
    if !ctx.job.spec.mirrors_schema() || !target.writable()?.enforces_access_limits() {
        return Ok(Vec::new());
    }
    let mut rules = target.access_rules(&ctx.job.spec).await?;
    rules.retain(is_object_rule);
    Ok(rules)
}

fn is_object_rule(rule: &AccessRule) -> bool {
    rule.table.is_none() && matches!(rule.kind, AccessKind::Owner | AccessKind::Privilege)
}

/// Returns the active side's rules for the views and routines that an interrupted attempt dropped:
/// those of the last switch that are not among the `existing` objects and have no `saved` rules.
async fn read_lost_access(
    ctx: &TaskContext,
    existing: &[SchemaObject],
    saved: &[AccessRule],
) -> Result<Vec<AccessRule>> {
    let unquoted = |name: &str| name.replace(['"', '`'], "");
    let present = BTreeSet::from_iter(existing.iter().map(|object| (&object.kind, &object.name)));
    let mut lost = Vec::new();
    for object in former_objects(ctx.plan()?) {
        if (is_routine(object) || object.kind.ends_with("view"))
            && !present.contains(&(&object.kind, &object.name))
        {
            // Rules qualify names and argument types, which objects may not.
            lost.extend(object.name.split('(').next().map(unquoted));
        }
    }
    if lost.is_empty() {
        return Ok(Vec::new());
    }
    let remaining = ctx.target()?.access_rules(&ctx.job.spec).await?;
    let mut rules = ctx.source()?.access_rules(&ctx.job.spec).await?;
    let known = BTreeSet::from_iter(
        remaining
            .iter()
            .chain(saved)
            .map(|rule| unquoted(&rule.object)),
    );
    rules.retain(|rule| {
        let object = unquoted(&rule.object);
        let name = object.split('(').next().unwrap_or_default();
        let mut prefixes = lost
            .iter()
            .filter_map(|lost: &String| name.strip_suffix(lost.as_str()));
        is_object_rule(rule)
            && !known.contains(&object)
            && prefixes.any(|prefix| prefix.ends_with([' ', '.']))
    });
    Ok(rules)
}

/// Restores the objects of reloaded tables. Those that the swap dropped get back their `rules`, which
/// [`read_object_access`] returned before it.
pub async fn sync_after_reload(ctx: &TaskContext, mut rules: Vec<AccessRule>) -> Result<()> {
    let remaining = read_object_access(ctx).await?;
    let remaining = BTreeSet::from_iter(remaining.into_iter().map(|rule| rule.object));
    rules.retain(|rule| !remaining.contains(&rule.object));
    sync_passive_objects(ctx, rules).await
}

async fn restore_access(ctx: &TaskContext, rules: Vec<AccessRule>) -> Result<()> {
    if !rules.is_empty() {
        let request = AccessRequest {
            rules,
            mode: AccessMode::Apply,
            current: ctx.lease_check(),
        };
        let target = ctx.target()?;
        for gap in target.writable()?.sync_access(request).await? {
            tracing::warn!(lease = %ctx.lease, gap = %gap.what, "cannot restore a privilege on a recreated object");
        }
    }
    Ok(())
}

/// Mirrors the objects, except those that would act on replicated changes.
async fn sync_passive_objects(ctx: &TaskContext, rules: Vec<AccessRule>) -> Result<()> {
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
    sync(ctx, &current.objects, false, rules).await
}

/// Mirrors the `wanted` objects, and applies the `rules` of those that were dropped.
async fn sync(
    ctx: &TaskContext,
    wanted: &[SchemaObject],
    has_reloaded: bool,
    mut rules: Vec<AccessRule>,
) -> Result<()> {
    for update in [ObjectUpdate::InPlace, ObjectUpdate::Recreate] {
        let mut target = ctx.target()?.inspect(Role::Source, &ctx.job.spec).await?;
        if matches!(update, ObjectUpdate::InPlace) {
            let lost = Box::pin(read_lost_access(ctx, &target.objects, &rules)).await;
            match lost {
                Err(error) if error.class == ErrorClass::Permanent => {
                    tracing::warn!(lease = %ctx.lease, %error, "cannot read the privileges of missing objects");
                }
                lost => rules.extend(lost?),
            }
        }
        accept_unchanged(ctx.plan()?, wanted, &mut target.objects, has_reloaded);
        let changes = object_changes(ctx.plan()?, wanted, target.objects, update);
        run_ddl(ctx, changes).await?;
    }
    restore_access(ctx, rules).await
}

async fn run_ddl(ctx: &TaskContext, objects: Vec<SchemaObject>) -> Result<()> {
    if !objects.is_empty() {
        let tables = ctx.plan()?.tables.iter().map(TablePlan::definitions);
        restricted_ddl::run(ctx, TaskKind::Objects, tables.collect(), objects).await?;
    }
    Ok(())
}
