//! Keeps shards mergeable: their sequences generate different keys, and their copies of reference tables
//! are equal at a failback.

use common::base::error_code::Code;
use common::cutover::key_generators::check_shard_counters;
use common::cutover::sequence_values::map_sequence_values;
use common::cutover::{CutoverOperation, CutoverTask, Side};
use common::plan::Plan;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};
use connector_base::{Connector, Result};

use super::endpoint::{group_of, plan_without_dropped, write_block_request};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::schema_drift;
use crate::task::verify::range_comparison::count_differing_rows;

/// Confines the sequences of `side` to the series of that shard, if it is the target of a split.
pub(super) async fn interleave_sequences(ctx: &TaskContext, plan: &Plan, side: Side) -> Result<()> {
    let Some(series) = group_of(ctx)
        .and_then(|it| it.key_series())
        .filter(|_| side == Side::Target)
    else {
        return Ok(());
    };
    let (source, target) = (ctx.source()?, ctx.target()?);
    let [at_source, at_target] = [Side::Source, Side::Target]
        .map(|side| write_block_request(ctx, plan.tables.clone(), side));
    let increments = source.guardable()?.sequence_increments(&at_source).await?;
    let increments = map_sequence_values(plan, Side::Target, increments);
    target
        .guardable()?
        .interleave_sequences(&at_target, series, &increments)
        .await
}

/// Interleaves the sequences of a split that completes without a cutover.
pub async fn interleave_at_completion(ctx: &TaskContext) -> Result<()> {
    if !ctx.job.spec.loads_live_database() || group_of(ctx).and_then(|it| it.key_series()).is_none()
    {
        return Ok(());
    }
    let current = ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job);
    if Box::pin(current).await?.1.has_switched {
        return Ok(());
    }
    let plan = ctx.whole_plan().await?;
    interleave_sequences(ctx, &plan, Side::Target).await
}

/// Fails if the auto-increment columns of a split's target could generate the keys of another shard.
pub async fn check_counters(target: &dyn Connector, plan: &Plan) -> Option<Check> {
    let series = plan.strategy.group.as_ref()?.key_series()?;
    match target.guardable().ok()?.auto_increment_series().await {
        Ok(actual) => check_shard_counters(plan, series, actual?),
        Err(error) => Some(check_not_run("shard-counters", CheckScope::Target, error)),
    }
}

/// Runs the checks with which the switch of a split begins.
pub(super) async fn check(ctx: &TaskContext, step: &CutoverTask) -> Result<Option<Check>> {
    if group_of(ctx).is_none() || step.to.is_source() {
        return Box::pin(compare_reference_tables(ctx, step)).await;
    }
    let (target, plan) = (ctx.target()?, plan_without_dropped(ctx, step)?);
    Ok(check_counters(&*target, &plan).await)
}

/// Compares a shard's reference tables with the source, which has received the primary's. Until writes
/// are blocked, a difference may be in flight and is only a warning.
pub(super) async fn compare_reference_tables(
    ctx: &TaskContext,
    step: &CutoverTask,
) -> Result<Option<Check>> {
    let Some(group) = group_of(ctx).filter(|it| it.leaves_to_primary(step.to)) else {
        return Ok(None);
    };
    let (plan, mut names, mut differs) = (ctx.plan()?, Vec::new(), false);
    let (tables, mut current) = (&plan.reference_tables() - &step.dropped, Vec::new());
    if step.act == CutoverOperation::Look && !tables.is_empty() {
        current = ctx.target()?.writable()?.definitions().await?;
    }
    for no in tables {
        let table = plan.table(no);
        let name = table.target.full_name();
        let now = current
            .iter()
            .filter(|it| it.place() == table.target.place());
        let added = now
            .flat_map(|it| &it.columns)
            .filter(|it| table.target.column(&it.name).is_none());
        names.extend(
            added.map(|it| format!("{name}.{} (a new column, which is not compared)", it.name)),
        );
        match Box::pin(count_differing_rows(ctx, table.clone())).await {
            Ok(0) => {}
            Ok(_) => {
                differs = true;
                names.push(name);
            }
            Err(error) => {
                let error =
                    Box::pin(schema_drift::explain_table_error(ctx, table, error, false)).await;
                if error.failure.code != Code::SchemaDrift {
                    return Err(error);
                }
                names.push(format!("{name} (altered, so its rows are not compared)"));
            }
        }
    }
    let (shard, first) = (group.label(), &group.members[0]);
    let found = format!(
        "reference tables of shard {shard} may differ from those replicated from shard {first}: {}",
        format_name_list(&names)
    );
    let mut check = Check::warning("reference-copies", CheckScope::Target, Code::Differences, found)
        .means("a failback keeps only the first shard's rows, so it is rolled back if they still differ when writes stop")
        .fix("-- give these tables the same rows on every shard");
    if differs && step.act == CutoverOperation::Settle {
        check.grade = CheckOutcome::Failed;
    }
    Ok((!names.is_empty()).then_some(check))
}
