//! Creates the schema objects that must follow the data, such as views, triggers and sequence
//! values. Sequence values are read from the source again, because they may have advanced since
//! planning and the change log omits them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{counters, named_sequences};
use common::base::error_code::ErrorClass;
use common::cdc::FollowMode;
use common::cutover::{Side, schema_changes};
use common::plan::objects::is_other_product;
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::{Plan, TablePlan};
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::inventory::Item;
use common::schema::{Catalog, SchemaObject};
use common::spec::job::JobSpec;
use connector_base::api::extension_data::OBJECT_KIND;
use connector_base::{Connector, Error, Result};

use super::create_foreign_keys::CONSTRAINT_COMMENT;
use super::extension_data::inspection::has_undated_jobs;
use super::{
    extension_data, mirror_objects, port_objects, rejected_objects, restricted_ddl, saved_access,
};
use crate::preflight::access_control::AccessMigration;
use crate::preflight::access_widening::review_later_owners;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::verify::repair::missing_keys;
use crate::task::verify::schema_check;

pub(crate) async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    if ctx
        .job
        .spec
        .repair()
        .is_some_and(|repair| repair.repairs_schema)
    {
        return Box::pin(missing_keys::create(ctx)).await;
    }
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let (source, target) = (ctx.source()?, ctx.target()?);
    let access = AccessMigration {
        source: &*source,
        target: &*target,
        engine: plan.source.engine,
        spec,
        plan: Some(plan),
    };
    let (owners, ownerless) = Box::pin(review_later_owners(&access, plan, &plan.objects)).await?;
    ownerless.require_acceptance(spec).map_err(Error::refused)?;
    let mut ctx = ctx.clone();
    if owners != plan.strategy.kept_owners {
        let mut plan = plan.clone();
        plan.strategy.kept_owners = owners;
        ctx.job = Arc::new(ctx.job.with_whole_plan(Arc::new(plan)));
    }
    let result = Box::pin(create(&ctx, access)).await?;
    Ok(plan.attach_items(result, ownerless.items))
}

async fn create(ctx: &TaskContext, access: AccessMigration<'_>) -> Result<TaskResult> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let access = AccessMigration {
        plan: Some(plan),
        ..access
    };
    let mut rules = Vec::new();
    let keeps_owners = !plan.strategy.kept_owners.is_empty();
    if (spec.grants || spec.migrates_database_settings() || keeps_owners)
        && !spec.target.is_archive()
    {
        rules = ctx
            .meter
            .timed(WaitOn::Source, access.read_migrated_rules())
            .await?;
    }
    if spec.grants && !spec.target.is_archive() {
        let retained = Box::pin(saved_access::dropped_table_rules(ctx, &rules)).await?;
        rules.extend(retained);
        // Policies and definers refer to accounts. A MySQL view also needs its definer's privileges.
        access.apply(rules.clone(), ctx.lease_check()).await?;
    }
    let created = Box::pin(extension_data::absent_tables(ctx)).await?;
    let result = if spec.mirrors_schema() {
        Box::pin(mirror_objects::sync_for_cutover(ctx)).await?;
        TaskResult::Done
    } else if plan.strategy.ports_objects {
        Box::pin(port_objects::run(ctx)).await?
    } else {
        create_planned_objects(ctx).await?
    };
    Box::pin(counters::restore_previous(ctx)).await?;
    if spec.loads_live_database() && !plan.translated_sequences().is_empty() {
        Box::pin(named_sequences::advance(ctx, plan, Side::Target)).await?;
    }
    Box::pin(extension_data::sync(ctx, &created)).await?;
    if !rules.is_empty() {
        access.apply(rules, ctx.lease_check()).await?;
    }
    let rejected = Box::pin(rejected_objects::find(ctx)).await?;
    if plan.former.is_none() {
        return Ok(plan.attach_items(result, rejected));
    }
    // The target may have rejected revised objects, and a cutover does not verify the schema after
    // this step.
    let result = match Box::pin(schema_check::run(ctx, None)).await {
        Err(error) if error.class == ErrorClass::Permanent => TaskResult::Done,
        checked => checked?,
    };
    Ok(plan.attach_items(result, rejected))
}

async fn create_planned_objects(ctx: &TaskContext) -> Result<TaskResult> {
    let plan = ctx.plan()?;
    let mut objects = plan.objects.clone();
    // The plan of a CDC job keeps the triggers that were excluded later.
    objects.retain(|object| ctx.job.spec.excluding(object).is_none());
    // Skip views that the source has replaced with tables, which the target already has.
    let tables = plan.tables.iter().map(|table| table.target.full_name());
    let tables: BTreeSet<String> = tables.collect();
    objects.retain(|object| !object.kind.ends_with("view") || !tables.contains(&object.name));
    match plan.follow {
        FollowMode::Off => refresh_sequence_values(ctx, &mut objects).await?,
        _ => refresh(ctx, &mut objects).await?,
    }
    for object in &mut objects {
        // A foreign key may be omitted or postponed.
        object.optional |= object.kind == CONSTRAINT_COMMENT;
    }
    objects.extend(Box::pin(restricted_ddl::disabled_row_security(ctx)).await?);
    let tables = plan.tables.iter().map(TablePlan::definitions).collect();
    restricted_ddl::run(ctx, TaskKind::Objects, tables, objects).await
}

async fn refresh(ctx: &TaskContext, objects: &mut Vec<SchemaObject>) -> Result<()> {
    let source = ctx.source()?;
    let refreshing = source.refresh_objects(objects, &ctx.job.spec);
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

/// Starts the scheduled jobs of a completed job, so that they cannot disturb its verification. After a
/// cutover, they already run on the active side. Returns an item that names those that stay paused.
pub(crate) async fn start_scheduled_jobs(ctx: &TaskContext) -> Result<Option<Item>> {
    let spec = &ctx.job.spec;
    if !spec.loads_live_database() {
        return Ok(None);
    }
    let plan = ctx.whole_plan().await?;
    if !may_have_scheduled_jobs(&plan)
        || (spec.has_recovery_target() && Box::pin(has_undated_jobs(&*ctx.source()?, spec)).await?)
    {
        return Ok(None);
    }
    let current = ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job);
    let current = Box::pin(current).await?;
    if current.has_switched {
        return Ok(None);
    }
    let is_released_live_job = spec.follow == FollowMode::Live && !plan.strategy.gates_every_harm;
    let starts = is_released_live_job || spec.starts_scheduled_jobs(current.has_excluded_tables);
    let paused = ctx
        .target()?
        .server_objects()
        .start_scheduled_jobs(&plan.objects, !starts)
        .await?;
    let note = format!(
        "scheduled jobs are paused on the target; to start them, run there: {}",
        paused.join("; ")
    );
    Ok((!paused.is_empty()).then(|| Item::excluded("start of", "scheduled jobs").with_note(note)))
}

/// Adds a note if the job copies scheduled jobs and leaves them paused.
pub(crate) fn note_paused_jobs(spec: &JobSpec, catalog: &mut Catalog) {
    let note = "events and pg_cron jobs start only with a cutover or --start-scheduled-jobs, so that \
                they do not run twice";
    if spec.loads_live_database()
        && !spec.starts_scheduled_jobs(catalog.findings.inventory.has_excluded_tables())
        && !is_other_product(&catalog.source, &catalog.target)
        && catalog
            .objects
            .iter()
            .any(|object| is_scheduler(object) && spec.selects_object(object))
    {
        catalog.notes.push(note.to_owned());
    }
}

fn is_scheduler(object: &SchemaObject) -> bool {
    object.kind == "event" || object.title() == "extension pg_cron"
}

fn may_have_scheduled_jobs(plan: &Plan) -> bool {
    plan.objects
        .iter()
        .any(|object| object.kind == "event" || object.kind == OBJECT_KIND)
}

/// Returns a warning if opening a side has left jobs paused. An error would keep the clients waiting.
pub(crate) async fn confirm_scheduled_jobs(plan: &Plan, side: &dyn Connector) -> TaskResult {
    if may_have_scheduled_jobs(plan)
        && let Err(Error { failure, .. }) = side
            .server_objects()
            .start_scheduled_jobs(&plan.objects, false)
            .await
    {
        let check = Check::warning("jobs-paused", CheckScope::Both, failure.code, failure.what)
            .means("scheduled jobs may run on neither side: start them on the active side");
        return TaskResult::Checked(vec![check]);
    }
    TaskResult::Done
}

/// Drops the target objects, such as triggers and scheduled events, that would modify data while
/// changes are being applied.
pub(crate) async fn drop_active_objects(ctx: &TaskContext) -> Result<TaskResult> {
    let plan = ctx.plan()?;
    // No existing object has this kind, so the statements are always executed.
    let removal = |object: &SchemaObject| SchemaObject {
        kind: format!("{}{}", schema_changes::REMOVAL_PREFIX, object.kind),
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
