//! Creates the planned tables on the target, with the objects on which they depend.

use std::collections::BTreeMap;

use super::counters;
use common::base::error_code::{Code, ErrorClass};
use common::base::remedy::{Action, Remedy};
use common::plan::TablePlan;
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::CellForm;
use common::schema::inventory::{Item, Reason};
use common::schema::log_gap::LogGap;
use connector_base::{Error, Result};

use super::{extension_data, restricted_ddl, saved_access, target_only};
use crate::preflight::access_control::AccessMigration;
use crate::preflight::{self, overwrite_after_cutover, row_ownership};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

pub(crate) async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    if ctx.job.spec.is_destructive() {
        Box::pin(check_before_destroying(ctx)).await?;
    }
    let plan = ctx.plan()?;
    let for_creation = |table: &TablePlan| {
        let mut table = table.definitions();
        // Native DDL does not depend on the source's columns, which take half of the memory.
        if table.form == CellForm::Native
            && ctx.job.spec.makes_tables()
            && plan.target.archive.is_none()
        {
            table.source.columns = Vec::new();
        }
        table
    };
    // Without a copy, only table syncs write to these tables, so they need no transactions.
    let is_validated = |table: &&TablePlan| {
        let copies = ctx.job.spec.moves_rows() && !ctx.job.spec.has_rows();
        let is_kept = !copies && table.target.keeps_storage_engine();
        (!ctx.job.spec.is_reverse() && !is_kept)
            || plan.log_gap(table) != Some(LogGap::NonTransactional)
    };
    let tables = plan
        .tables
        .iter()
        .filter(is_validated)
        .map(for_creation)
        .collect();
    let mut objects = plan.objects.clone();
    if ctx.job.spec.is_reverse() {
        // The active side is not changed before the commit point, and has these objects anyway.
        objects.clear();
    }
    let created = Box::pin(extension_data::absent_tables(ctx)).await?;
    let result = restricted_ddl::run(ctx, TaskKind::Create, tables, objects).await;
    let result = result.map_err(|error| add_remedies(ctx, error))?;
    Box::pin(counters::restore_previous(ctx)).await?;
    Box::pin(extension_data::sync_early(ctx, &created)).await?;
    Box::pin(target_only::keep(ctx, &TaskKind::Create, &plan.tables)).await?;
    Box::pin(saved_access::record_initial(ctx)).await?;
    let mut omitted = Vec::new();
    if plan.target.archive.is_some() {
        omitted = Box::pin(back_up_accounts(ctx)).await?;
        let source = ctx.source()?;
        if let Some(mut locale) = source.locale(&ctx.job.spec).await? {
            locale.time_zone = source.monitor().default_time_zone().await?;
            ctx.target()?.writable()?.record_locale(&locale).await?;
        }
    }
    Ok(plan.attach_items(result, omitted))
}

/// Stores the source's accounts, owners and privileges in the backup. Only `--grants` makes it an error
/// that the source's account may not read them; otherwise this returns the omission.
async fn back_up_accounts(ctx: &TaskContext) -> Result<Vec<Item>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let (source, target) = (ctx.source()?, ctx.target()?);
    let access = AccessMigration {
        source: &*source,
        target: &*target,
        engine: plan.source.engine,
        spec,
        plan: Some(plan),
    };
    let mut rules = match ctx.meter.timed(WaitOn::Source, access.read_rules()).await {
        Err(error) if error.class == ErrorClass::Permanent && !spec.grants => {
            tracing::info!(lease = %ctx.lease, %error, "the backup omits owners and privileges");
            let item =
                Item::omitted_definition("owners and privileges", "", Reason::MissingPrivilege);
            let note = "the source's account may not read owners and privileges";
            let has_accounts = !plan.source.engine.facts().is_file;
            return Ok(Vec::from_iter(has_accounts.then(|| item.with_note(note))));
        }
        rules => rules?,
    };
    let names = plan
        .tables
        .iter()
        .map(|table| (table.source.full_name(), table.target.full_name()));
    let names = BTreeMap::from_iter(names);
    for rule in &mut rules {
        rule.table = rule
            .table
            .as_ref()
            .and_then(|name| names.get(name).cloned());
    }
    access.apply(rules, ctx.lease_check()).await?;
    Ok(Vec::new())
}

/// Before tables are dropped or truncated, checks that the backup to restore is intact, that no
/// cutover made the target active, and that all rows are in the job's scope. Runs on every attempt,
/// because a job can be resumed long after its preflight checks.
async fn check_before_destroying(ctx: &TaskContext) -> Result<()> {
    let (source, target, spec) = (ctx.source()?, ctx.target()?, &ctx.job.spec);
    let tables = ctx.plan()?.tables.iter();
    let names: Vec<_> = tables
        .map(|table| (table.source.place(), table.target.place()))
        .collect();
    if spec.source.is_archive()
        && !overwrite_after_cutover::find_tables_at_risk(&*target, &names)
            .await?
            .is_empty()
    {
        ctx.meter
            .timed(WaitOn::Source, source.verify_checksums(spec))
            .await?;
    }
    let cutover = overwrite_after_cutover::find_cutover(&*source, &*target, spec, &names).await?;
    let scope = row_ownership::check_overwrite(&*target, spec, ctx.plan()?).await?;
    preflight::blocking_error(cutover.or(scope).as_slice()).map_or(Ok(()), Err)
}

/// Adds remedies for DDL that the target rejected. A resumed job keeps its plan, so a fix on the
/// source takes effect only after a restart.
fn add_remedies(ctx: &TaskContext, mut error: Error) -> Error {
    let (spec, failure) = (&ctx.job.spec, &mut error.failure);
    let is_refused = error.class == ErrorClass::Permanent && failure.code == Code::TargetRejected;
    if is_refused && failure.fixes.is_empty() && spec.makes_tables() && !spec.is_reload() {
        failure.add_remedies([
            Remedy::on_target("fix the cause on the target").then(Action::Resume),
            Remedy::step("or change the source")
                .then(Action::Recreate)
                .effect("restarts the job with a new plan"),
        ]);
    }
    error
}
