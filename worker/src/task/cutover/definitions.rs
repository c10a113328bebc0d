//! The cutover tasks of the replication job, which reads from the old side and writes to the new
//! one: they compare the two schemas and rehearse what the cutover will create.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::cdc::refresh_planned_objects::former_objects;
use common::cutover::{CutoverTask, Side, schema_changes};
use common::plan::Plan;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use common::protocol::task::TaskResult;
use common::schema::access_limits::{AccessLimits, row_security_by_table};
use common::schema::{ObjectStage, TableRef, TableSchema};
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};
use connector_base::{Result, Role, TargetSchema};

use super::endpoint::CutoverEndpoint;
use super::{measure_downtime, new_databases};
use crate::preflight::{self, access_control::AccessMigration, access_widening, target_exposure};
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::target_objects;
use crate::task::cdc::find_new_tables;
use crate::task::inspect::inventory;
use crate::task::schema::create_foreign_keys::CONSTRAINT_COMMENT;
use crate::task::verify::{key_collation, missing_parents, schema_check};

/// Runs the checks that need the replication job's plan, and lists the source's current omissions.
pub(super) async fn check(ctx: &TaskContext, step: &CutoverTask) -> Result<TaskResult> {
    let mut checks = Box::pin(check_new_side(ctx, step)).await?;
    checks.extend(Box::pin(missing_parents::check(ctx, step.to.end())).await?);
    checks.extend(check_created_tables(ctx, step)?);
    checks.extend(Box::pin(check_notations(ctx, step)).await?);
    checks.extend(Box::pin(new_databases::check_objects(ctx)).await);
    let mut omitted = Vec::new();
    let listed = if ctx.job.spec.is_reverse() {
        Box::pin(inventory::check_active_side(ctx))
            .await
            .map(|check| checks.extend(check))
    } else {
        Box::pin(inventory::inspect_again(ctx))
            .await
            .map(|(_, found)| omitted = found)
    };
    let searched = Box::pin(key_collation::review(ctx)).await;
    if let Err(error) = listed.and(searched.map(|found| omitted.extend(found))) {
        checks.push(check_not_run(
            inventory::LATE_CHECK,
            CheckScope::Both,
            error,
        ));
    }
    match Box::pin(measure_downtime::run(ctx, step)).await {
        // This replaces the coordinator's check, which has the planned sizes.
        Ok(current) => {
            let tables = &current.final_sync_tables() - &step.dropped;
            checks.extend(current.check_final_sync(&ctx.job.spec, &tables));
        }
        Err(error) => {
            tracing::warn!(lease = %ctx.lease, %error, "cannot estimate the write downtime")
        }
    }
    Ok(ctx
        .plan()?
        .attach_items(TaskResult::Checked(checks), omitted))
}

/// Names the tables that reverse replication has created in another dialect, without privileges.
fn check_created_tables(ctx: &TaskContext, step: &CutoverTask) -> Result<Option<Check>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let created = (0..plan.tables.len() as u32).map(TableNo).filter(|no| {
        spec.translates_schema() && plan.has_created(spec, *no) && !step.dropped.contains(no)
    });
    let names = Vec::from_iter(created.map(|no| plan.table(no).target.full_name()));
    let found = format!(
        "the job's account has created {} on the new side",
        format_name_list(&names)
    );
    let check = Check::warning(
        "new-table-privileges",
        CheckScope::Both,
        Code::Privileges,
        found,
    )
    .means("owners and privileges are not translated, so the application may lack access")
    .fix("-- grant the application's account access to these tables and their sequences");
    Ok((!names.is_empty()).then_some(check))
}

/// Names the columns that reverse replication may have added in another notation than the application's.
async fn check_notations(ctx: &TaskContext, step: &CutoverTask) -> Result<Option<Check>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    if step.to != Side::Source || !spec.translates_schema() {
        return Ok(None);
    }
    let altered = schema_check::load_checkpoint(ctx).await?.altered;
    let numbers = (0..plan.tables.len() as u32).map(TableNo);
    let kept = numbers.filter(|no| !step.dropped.contains(no));
    let tables = Vec::from_iter(kept.filter_map(|no| {
        let created = plan.has_created(spec, no).then(|| plan.table(no));
        altered.get(&no).or(created)
    }));
    Ok(schema_changes::check_mapped_notations(plan, &tables))
}

/// Checks for schema changes that the new side lacks, and whether it accepts the objects, owners and
/// privileges that it is about to get.
async fn check_new_side(ctx: &TaskContext, step: &CutoverTask) -> Result<Vec<Check>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let mut checks = Vec::new();
    if plan.surveyed {
        let found = check_schema_changes(ctx, step).await;
        checks = found.unwrap_or_else(|error| {
            // A rule does not fit a renamed or dropped column until CDC has applied that change.
            let is_outdated = error.failure.code == Code::RuleInvalid;
            let mut check = schema_changes::unreadable_catalog_warning(error.failure);
            if is_outdated {
                check.grade = CheckOutcome::Failed;
                check = check.fix(
                    "-- first wait for the job to apply the schema change; see `sterna status`",
                );
            }
            vec![check]
        });
    }
    let (source, target) = (ctx.source()?, ctx.target()?);
    if plan.source.engine != plan.target.engine {
        checks.extend(target_exposure::check_default_privileges(&*target, spec).await);
        return Ok(checks);
    }
    let migration = AccessMigration {
        source: &*source,
        target: &*target,
        engine: plan.source.engine,
        spec,
        plan: Some(plan),
    };
    let creates_objects = spec.creates_objects() && !spec.translates_schema();
    let migrates_grants = spec.grants && creates_objects;
    if creates_objects {
        let is_unchanged =
            step.dropped.is_empty() && checks.iter().all(schema_changes::is_unchanged);
        // The foreign key of a comment may not exist yet.
        let objects = plan
            .objects
            .iter()
            .filter(|object| object.kind != CONSTRAINT_COMMENT);
        // A mirroring job's plan is as old as the last cutover, and its objects exist already.
        let objects = objects
            .filter(|object| object.stage == ObjectStage::AfterData && !spec.mirrors_schema());
        let objects = objects.cloned().map(|mut object| {
            // The source may have changed the object since planning.
            object.optional |= !is_unchanged;
            object
        });
        let with_rules = migrates_grants || migrates_some_access(plan, spec);
        checks.push(migration.rehearse(with_rules, objects.collect()).await);
        if step.is_first {
            checks.extend(Box::pin(check_later_owners(ctx, &migration, is_unchanged)).await?);
            checks.extend(check_new_objects(target.writable()?.schema(), plan, spec).await?);
        }
    }
    if plan.surveyed && target.writable()?.enforces_access_limits() {
        // The `definitions` check reports an unreadable catalog.
        let check = if spec.is_reverse() && !spec.mirrors_schema() {
            Box::pin(compare_row_security(ctx, step)).await
        } else {
            Box::pin(check_row_security(ctx)).await
        };
        checks.extend(check.unwrap_or_default());
    }
    if !migrates_grants {
        checks.extend(migration.compare().await?);
    }
    Ok(checks)
}

/// Checks that the first cutover can create the plan's objects as the source has them.
async fn check_new_objects(
    target: &dyn TargetSchema,
    plan: &Plan,
    spec: &JobSpec,
) -> Result<Vec<Check>> {
    let namesakes = target.check_namesakes(plan, spec).await?;
    let definers = target.check_definers(plan, spec).await?;
    Ok(namesakes.into_iter().chain(definers).collect())
}

/// Names the added or altered tables that will have row-level security only on the new side. Sterna
/// does not disable it, because an administrator may have enabled it.
async fn check_row_security(ctx: &TaskContext) -> Result<Option<Check>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let altered = schema_check::load_checkpoint(ctx).await?.altered;
    if altered.is_empty() {
        return Ok(None);
    }
    let source = ctx.source()?.inspect(Role::Source, spec).await?.objects;
    let target = target_objects(&*ctx.target()?, spec, altered.values()).await?;
    let [planned, source, target] = [former_objects(plan), &source[..], &target[..]]
        .map(|objects| AccessLimits::default().with_row_security(objects, spec));
    let kept = altered.values().filter(|table| {
        target.has_row_security(&table.target)
            && !planned.has_row_security(&table.target)
            && !source.has_row_security(&table.source)
    });
    let names = Vec::from_iter(kept.map(|table| table.target.full_name()));
    let found = format!(
        "only the new side has row-level security on {}",
        format_name_list(&names)
    );
    let check = Check::warning(
        "row-security-kept",
        CheckScope::Both,
        Code::Privileges,
        found,
    )
    .means("the application may see no rows in these tables")
    .fix("-- unless this is intended, run ALTER TABLE ... DISABLE ROW LEVEL SECURITY there");
    Ok((!names.is_empty()).then_some(check))
}

/// Names the tables whose row-level security or policies differ between the sides, for reverse
/// replication that leaves both alone.
async fn compare_row_security(ctx: &TaskContext, step: &CutoverTask) -> Result<Option<Check>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let active = ctx.source()?.inspect(Role::Source, spec).await?.objects;
    let new = target_objects(&*ctx.target()?, spec, &plan.tables).await?;
    let [active, new] = [&active, &new].map(|objects| row_security_by_table(objects));
    let tables = (0u32..).map(TableNo).zip(&plan.tables);
    let differing = tables.filter(|(no, table)| {
        !step.dropped.contains(no)
            && active.get(&table.source.full_name()) != new.get(&table.target.full_name())
    });
    let names = Vec::from_iter(differing.map(|(_, table)| table.target.full_name()));
    let found = format!(
        "the new side has other row-level security or policies on {}",
        format_name_list(&names)
    );
    let check = Check::warning(
        "row-security-differs",
        CheckScope::Both,
        Code::Privileges,
        found,
    )
    .means("this job does not update them, so roles may see more or fewer rows after the switch")
    .fix("-- give these tables the row-level security and policies of the active side");
    Ok((!names.is_empty()).then_some(check))
}

/// Returns whether the job migrates some owners or settings even without `--grants`.
fn migrates_some_access(plan: &Plan, spec: &JobSpec) -> bool {
    !plan.strategy.kept_owners.is_empty() || spec.migrates_database_settings()
}

/// Fails if an object that the source has gained would run as Sterna's role.
async fn check_later_owners(
    ctx: &TaskContext,
    access: &AccessMigration<'_>,
    is_unchanged: bool,
) -> Result<Option<Check>> {
    if is_unchanged {
        return Ok(None);
    }
    let seen = access.source.inspect(Role::Source, access.spec).await?;
    // The `definitions` check reports a source that cannot be planned.
    let Ok((now, _)) = schema_check::replan(ctx, seen) else {
        return Ok(None);
    };
    let reviewing = access_widening::review_later_owners(access, ctx.plan()?, &now.objects);
    Ok(Box::pin(reviewing).await?.1.check(access.spec))
}

async fn check_schema_changes(ctx: &TaskContext, step: &CutoverTask) -> Result<Vec<Check>> {
    let (plan, changed) = (ctx.plan()?, schema_check::find_schema_changes(ctx).await?);
    let changed =
        schema_changes::without_dropped_tables(changed, plan, &ctx.job.spec, &step.dropped);
    let mut check = schema_changes::check_schema_changes(&changed, plan, &ctx.job.spec);
    if check.grade != CheckOutcome::Failed
        && let Some(failure) = Box::pin(find_unplanned_tables(ctx)).await?
    {
        let failed = Check::failed(&check.name, CheckScope::Both, failure.code, failure.what)
            .means("their rows would be missing after the cutover");
        check = failure.fixes.into_iter().fold(failed, Check::fix);
    }
    let mut checks = vec![schema_changes::with_side_names(check, &ctx.job.spec)];
    if ctx.job.spec.mirrors_schema() {
        let target = ctx.target()?;
        let schema = target.writable()?.schema();
        checks.extend(schema.check_replacements(&changed).await?);
    }
    Ok(checks)
}

/// Reports the new tables that CDC has not found yet. Comparing the catalogs misses those that were
/// created on both sides.
async fn find_unplanned_tables(ctx: &TaskContext) -> Result<Option<Failure>> {
    let spec = &ctx.job.spec;
    if spec.has_fixed_tables() {
        return Ok(None);
    }
    let seen = ctx.source()?.inspect(Role::Source, spec).await?.tables;
    let planned = Vec::from_iter(&ctx.plan()?.tables);
    let names = Vec::from_iter(find_new_tables(ctx, seen, &planned)?);
    Ok(names.first().map(|first| {
        let what = format!(
            "new tables are not replicated: {}",
            format_name_list(&names)
        );
        Failure::new(Code::SchemaDrift, what).remedy(spec.reload_remedy(first))
    }))
}

/// Fails if a database, table or column was added on the old side after the checks, because its
/// data would be lost. Reads the full catalog, which can take seconds, only if an unknown name
/// appears.
pub(crate) async fn reject_late_ddl(ctx: &TaskContext, step: &CutoverTask) -> Result<()> {
    Box::pin(new_databases::settle(ctx)).await?;
    if !ctx.plan()?.surveyed {
        return Ok(());
    }
    let old = CutoverEndpoint::open(ctx, step, Side::Source)?;
    let mut columns = old.connector.write_blocker()?.columns(&old.work).await?;
    let tables = old.work.tables.iter();
    let known: BTreeMap<TableRef, &TableSchema> =
        tables.map(|planned| (planned.place(), planned)).collect();
    columns.retain(|(table, column)| {
        { known.get(table) }.is_none_or(|known| known.column(column).is_none())
    });
    let names: BTreeSet<String> = columns.iter().map(|(table, _)| table.to_string()).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    if ctx.job.spec.select(&names).0.is_empty() {
        return Ok(());
    }
    let found = check_schema_changes(ctx, step).await?;
    preflight::blocking_error(&found).map_or(Ok(()), Err)
}
