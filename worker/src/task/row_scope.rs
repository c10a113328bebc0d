//! Limits reads to the rows in a job's scope, and looks for target rows outside it.

use common::base::error_code::{Code, Failure};
use common::plan::TablePlan;
use common::plan::scope::{RowScope, TableScope, TargetFilter};
use common::spec::job::{FollowMode, JobSpec};
use connector_base::{Connector, Error, ReadRequest, Result, TargetTableState};

use crate::runtime::work_unit_context::TaskContext;

pub(super) fn table_scope(ctx: &TaskContext, table: &TablePlan) -> Result<TableScope> {
    Ok(ctx.plan()?.scope(&ctx.job.spec, table))
}

/// Returns whether the job owns all rows of a filtered table only because the target lacks the
/// filtered values, although other writers may have added rows since the copy.
fn is_untestable(spec: &JobSpec, scope: &TableScope) -> bool {
    let only_copies = spec.moves_rows() && spec.follow != FollowMode::Live;
    let is_exclusive = only_copies
        || spec.fills_shard()
        || spec.is_reload()
        || spec.target.is_archive()
        || spec.overwrite_active_target;
    scope.target.is_all() && !scope.source.is_all() && !is_exclusive
}

/// Returns the target rows that the job may delete without a source change that names them.
pub(super) fn deletable_rows(ctx: &TaskContext, table: &TablePlan) -> Result<RowScope> {
    let scope = table_scope(ctx, table)?;
    if is_untestable(&ctx.job.spec, &scope) {
        return Ok(RowScope::Unknown);
    }
    Ok(scope.target)
}

/// Fails if the filter cannot show that the rows which `action` is about to delete are the job's.
pub(super) fn ensure_testable(
    ctx: &TaskContext,
    table: &TablePlan,
    code: Code,
    action: &str,
) -> Result<()> {
    if !is_untestable(&ctx.job.spec, &table_scope(ctx, table)?) {
        return Ok(());
    }
    let what = format!(
        "table {} lacks the values that its filter reads, so {action} could delete rows of other \
         writers",
        table.target.full_name()
    );
    let fix = "if only this job writes to the table, add --overwrite-active-target (job file: \
               `overwrite_active = true` under [target])";
    Err(Error::refused(Failure::new(code, what).fix(fix)))
}

/// Returns the SQL with which the source skips rows that the table's filter excludes. The worker
/// still evaluates the filter for the rows that arrive.
pub(super) fn source_condition(ctx: &TaskContext, scope: &TableScope) -> Option<String> {
    let predicate = scope.source.predicate()?;
    (!ctx.job.spec.source.is_archive()).then(|| predicate.candidate_sql(None))
}

/// Returns the SQL that excludes the target rows that certainly belong to other writers.
pub(super) fn target_condition(scope: &TableScope) -> Option<String> {
    Some(scope.target_bound.as_ref()?.sql(None))
}

/// Returns whether the target table exists and has a row that satisfies `condition`.
pub(crate) async fn has_target_rows(
    target: &dyn Connector,
    table: &TablePlan,
    condition: Option<String>,
) -> Result<bool> {
    let states = target.writable()?.occupied(&[table.target.place()]).await?;
    let holds_rows = states.contains(&TargetTableState::HoldsRows);
    if !holds_rows || condition.is_none() {
        return Ok(holds_rows);
    }
    let counting = target
        .queries()
        .count_rows(ReadRequest::target(table).matching(condition));
    Ok(counting.await.map_err(Error::of_target)? != Some(0))
}

/// Returns whether emptying, replacing or dropping the target table could remove a row that the job
/// does not own.
pub(crate) async fn may_hold_foreign_rows(
    target: &dyn Connector,
    table: &TablePlan,
    scope: &RowScope,
) -> Result<bool> {
    if scope.is_all() {
        return Ok(false);
    }
    if let Some(filter) = scope.filter(table) {
        return Box::pin(has_excluded_rows(target, table, filter))
            .await
            .map_err(Error::of_target);
    }
    let others = scope
        .predicate()
        .map(|own| format!("NOT {}", own.sql(None)));
    Box::pin(has_target_rows(target, table, others)).await
}

async fn has_excluded_rows(
    target: &dyn Connector,
    table: &TablePlan,
    filter: TargetFilter,
) -> Result<bool> {
    if !has_target_rows(target, table, None).await? {
        return Ok(false);
    }
    let mut reader = target.read(ReadRequest::target(table)).await?;
    while let Some(batch) = reader.next().await? {
        if filter.own_rows(&batch).rows() < batch.rows() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fails unless deleting the table's copied partitions spares the rows of other writers. Without the
/// filter in SQL, such a row could arrive between a search and the deletion.
pub(super) async fn ensure_discardable(ctx: &TaskContext, table: &TablePlan) -> Result<()> {
    let spec = &ctx.job.spec;
    let is_exclusive = spec.overwrite_active_target || spec.staging().is_some();
    if is_exclusive || table_scope(ctx, table)?.target != RowScope::Evaluated {
        return ensure_no_excluded_rows(ctx, table, Code::SourceChanged, "copying it again").await;
    }
    let what = format!(
        "the filter of {} has no SQL form, so copying the table again could delete rows of other \
         writers",
        table.target.full_name()
    );
    let fix = "if only this job writes to the table, add --overwrite-active-target";
    Err(Error::refused(
        Failure::new(Code::SourceChanged, what).fix(fix),
    ))
}

/// Fails if a statement that empties the table or a key range could delete rows that fail a filter
/// without an SQL form. `action` names the cause.
pub(super) async fn ensure_no_excluded_rows(
    ctx: &TaskContext,
    table: &TablePlan,
    code: Code,
    action: &str,
) -> Result<()> {
    let (target, scope) = (ctx.target()?, table_scope(ctx, table)?.target);
    if scope != RowScope::Evaluated || !may_hold_foreign_rows(&*target, table, &scope).await? {
        return Ok(());
    }
    let name = table.target.full_name();
    let what =
        format!("table {name} holds rows outside the job's scope, which {action} would delete");
    let fix = "use --resync, which changes only the rows that pass the filter";
    Err(Error::refused(Failure::new(code, what).fix(fix)))
}
