//! Runs the DDL that creates tables and other objects, which must not be more open than they are on
//! the source. The source's privileges are read only if the target could exceed them.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::cdc::refresh_planned_objects::{altered_kind, former_objects};
use common::plan::{TablePlan, naming};
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::access_limits::{AccessLimits, is_routine, row_security_removals};
use common::schema::restricted_objects::SECRET_PLACEHOLDER;
use common::schema::{ObjectStage, SchemaObject, TableSchema};
use common::spec::job::TargetMode;
use common::transform::table_schema::rename_object_schemas;
use connector_base::{DdlRequest, Inspection, Result, Role};

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

pub(super) async fn run(
    ctx: &TaskContext,
    kind: TaskKind,
    tables: Vec<TablePlan>,
    mut objects: Vec<SchemaObject>,
) -> Result<TaskResult> {
    if kind == TaskKind::Objects && ctx.job.spec.copies_secrets() {
        add_secrets(ctx, &mut objects).await?;
    }
    define(ctx, ctx.ddl_request(kind, tables, objects)?).await
}

/// Makes each object set its passwords in the transaction that creates it.
async fn add_secrets(ctx: &TaskContext, objects: &mut [SchemaObject]) -> Result<()> {
    let has_placeholder = |object: &SchemaObject| {
        object
            .statements
            .iter()
            .any(|sql| sql.contains(SECRET_PLACEHOLDER))
    };
    if !objects.iter().any(has_placeholder) {
        return Ok(());
    }
    let secrets = ctx.source()?.server_objects().object_secrets().await?;
    // Titles and statements may name a schema that the job renames.
    let secrets = secrets.into_iter().map(|(title, sql)| SchemaObject {
        kind: String::new(),
        name: title,
        stage: ObjectStage::AfterData,
        statements: vec![sql],
        undo: Vec::new(),
        optional: false,
        needs: Vec::new(),
    });
    let secrets = rename_object_schemas(secrets.collect(), &ctx.job.spec, &mut Default::default());
    for object in objects.iter_mut().filter(|object| has_placeholder(object)) {
        let title = format!("{} {}", altered_kind(object), object.name);
        if let Some(secret) = secrets.iter().find(|secret| secret.name == title) {
            object.statements.extend_from_slice(&secret.statements);
        }
    }
    Ok(())
}

/// Creates tables after the copy. The target refuses a create task as stale by then, because it can
/// drop or empty tables. A batch in append mode cannot, and is fenced like any other DDL.
pub(crate) async fn create_missing_tables(
    ctx: &TaskContext,
    tables: Vec<TablePlan>,
    objects: Vec<SchemaObject>,
) -> Result<()> {
    let mut work = ctx.ddl_request(TaskKind::Batch(vec![TaskKind::Create]), tables, objects)?;
    work.spec.target_mode = TargetMode::Append;
    define(ctx, work).await.map(drop)
}

async fn define(ctx: &TaskContext, mut work: DdlRequest) -> Result<TaskResult> {
    let (plan, target) = (ctx.plan()?, ctx.target()?);
    let target = target.writable()?;
    if work.spec.is_reload() || matches!(work.kind, TaskKind::Batch(_)) {
        // These objects were inspected again, and include those that the target has already refused.
        let optional = plan.objects.iter().filter(|object| object.optional);
        let optional = BTreeSet::from_iter(optional.map(SchemaObject::title));
        for object in &mut work.objects {
            object.optional |= object.is_restricted() || optional.contains(&object.title());
        }
    }
    let mut limits = AccessLimits::default();
    if target.enforces_access_limits() && plan.source.engine == plan.target.engine {
        limits = ctx
            .meter
            .timed(WaitOn::Source, Box::pin(read_limits(ctx, &work)))
            .await?
            .with_kept_owners(&plan.strategy.kept_owners);
    }
    ctx.meter
        .timed(WaitOn::Target, target.define_restricted(work, limits))
        .await?;
    Ok(TaskResult::Done)
}

/// Returns the objects that lift the planned row-level security as far as the source has since lifted
/// it. The copy of a table that the source has dropped stays protected.
pub(crate) async fn disabled_row_security(ctx: &TaskContext) -> Result<Vec<SchemaObject>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let mut removals = row_security_removals(former_objects(plan), &plan.objects);
    if removals.is_empty() || !spec.lifts_row_security() {
        return Ok(Vec::new());
    }
    let source = ctx.source()?.inspect(Role::Source, spec).await?;
    let open = tables_without_row_security(ctx, &source, |_| true).await?;
    // A table whose row-level security is still enabled can only have lost its FORCE.
    let current = AccessLimits::default().with_row_security(&plan.objects, spec);
    let tables = plan.tables.iter().filter(|table| {
        open.contains(&table.source.full_name()) || current.has_row_security(&table.target)
    });
    Ok(tables
        .filter_map(|table| removals.remove(&table.target.full_name()))
        .collect())
}

/// Returns the full names of the selected tables that exist on the source without row-level security.
pub(super) async fn tables_without_row_security(
    ctx: &TaskContext,
    source: &Inspection,
    is_selected: impl Fn(&String) -> bool,
) -> Result<BTreeSet<String>> {
    let spec = &ctx.job.spec;
    let limits = AccessLimits::default().with_row_security(&source.objects, spec);
    let open = { source.tables.iter() }.filter(|table| !limits.has_row_security(table));
    let mut open = BTreeSet::from_iter(open.map(TableSchema::full_name));
    open.retain(is_selected);
    if open.is_empty() {
        return Ok(open);
    }
    // An inspection reads the objects after the tables, so a table that was dropped or renamed in
    // between appears to have lost its row-level security.
    let existing = ctx.source()?.source_tables(spec).await?;
    Ok(&open & &BTreeSet::from_iter(existing.iter().map(TableSchema::full_name)))
}

async fn read_limits(ctx: &TaskContext, work: &DdlRequest) -> Result<AccessLimits> {
    let (limits, spec) = (read_privileges(ctx, work).await?, &ctx.job.spec);
    // The plan of such a job omits or renames the objects that enable row-level security.
    let needs_catalog = spec.is_reload()
        || work.kind != TaskKind::Create
        || !spec.rules.is_empty()
        || !spec.schema_map.is_empty()
        || naming::default_schema_rename(spec).is_some();
    if *work.kind.first_member() == TaskKind::Create
        && needs_catalog
        && (spec.adopt || !spec.has_rows())
    {
        let source = ctx.source()?.inspect(Role::Source, spec).await?;
        return Ok(limits.with_row_security(&source.objects, spec));
    }
    Ok(limits
        .with_row_security(&work.objects, spec)
        .with_filtered_views(&work.objects))
}

async fn read_privileges(ctx: &TaskContext, work: &DdlRequest) -> Result<AccessLimits> {
    let (source, spec) = (&ctx.plan()?.source, &ctx.job.spec);
    let limits = |rules| AccessLimits::from_rules(rules, source.engine, &spec.reading(source));
    // Routines are public even without default privileges.
    let has_routines = work
        .objects
        .iter()
        .any(|object| is_routine(object) || object.kind == "extension");
    if !has_routines
        && ctx
            .target()?
            .privileges()
            .automatic_grantees(Role::Target)
            .await?
            .is_empty()
    {
        return Ok(AccessLimits::default());
    }
    match ctx.source()?.access_rules(spec).await {
        Err(error) if error.class == ErrorClass::Permanent => {
            tracing::info!(lease = %ctx.lease, %error, "the source's privileges are unknown");
            Ok(AccessLimits::default())
        }
        rules => rules.map(limits),
    }
}
