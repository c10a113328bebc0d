//! Keeps shards mergeable: their counters generate different keys, and their copies of reference tables
//! are equal at a failback. Also checks the sequences of a merge.

use std::collections::BTreeSet;
use std::sync::Arc;

use common::base::error_code::Code;
use common::cutover::key_generators::{ShardGenerators, check_merged_series, check_shard_counters};
use common::cutover::merged_sequences::{self, MergedSequences};
use common::cutover::{CutoverOperation, CutoverTask, Side};
use common::plan::Plan;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use common::schema::TableSchema;
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};
use connector_base::{Connector, Error, Result, Role, WriteBlockRequest};

use super::endpoint::{CutoverEndpoint, group_of, plan_without_dropped};
use super::prechecks::needs_reverse;
use super::shard_sequences;
use crate::connector;
use crate::preflight::blocking_error;
use crate::preflight::group::merge::differing_tables;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::mapped_definitions;

/// Fails if the auto-increment columns of a split's target could generate the keys of another shard.
pub(crate) async fn check_counters(target: &dyn Connector, plan: &Plan) -> Option<Check> {
    let series = plan.strategy.group.as_ref()?.key_series()?;
    match target.write_blocker().ok()?.auto_increment_series().await {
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

/// Checks the keys that are generated after the cutover of a merge.
pub(super) async fn check_merged_keys(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<Vec<Check>> {
    if !ctx.job.spec.is_merged() || step.to.is_source() {
        return Ok(Vec::new());
    }
    let plan = plan_without_dropped(ctx, step)?;
    let merged = match Box::pin(read_merged_sequences(ctx, &plan)).await {
        Ok(merged) => merged,
        Err(error) => {
            let name = merged_sequences::CHECK_NAME;
            return Ok(vec![check_not_run(name, new.work.end, error)]);
        }
    };
    let mut checks = Vec::from_iter(merged.check_limits());
    if let Some(group) =
        group_of(ctx).filter(|group| group.has_shards() && needs_reverse(ctx, step))
    {
        let read = Box::pin(read_shard_generators(ctx, old, group.index)).await;
        checks.extend(match read {
            Ok((own, earlier)) => check_merged_series(&plan, &own, &earlier, &merged),
            Err(error) => Some(check_not_run("way-back-keys", old.work.end, error)),
        });
    }
    Ok(checks)
}

async fn read_merged_sequences(ctx: &TaskContext, plan: &Plan) -> Result<MergedSequences> {
    let target = shard_sequences::list(ctx, plan, Side::Target).await?;
    let source = if target.is_empty() {
        Vec::new()
    } else {
        shard_sequences::list(ctx, plan, Side::Source).await?
    };
    Ok(MergedSequences::new(plan, &ctx.job.spec, &source, target))
}

/// Returns the generators of the member's source `own`, and those of the first `count` sources.
async fn read_shard_generators(
    ctx: &TaskContext,
    own: &CutoverEndpoint,
    count: usize,
) -> Result<(ShardGenerators, Vec<ShardGenerators>)> {
    let current = Box::pin(ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job)).await?;
    let mut earlier = Vec::new();
    for endpoint in current.spec.merged_sources.iter().take(count) {
        let source = connector::open(endpoint, &ctx.shared.secrets)?;
        earlier.push(read_generators(&*source, &own.work).await?);
    }
    Ok((read_generators(&*own.connector, &own.work).await?, earlier))
}

async fn read_generators(
    source: &dyn Connector,
    work: &WriteBlockRequest,
) -> Result<ShardGenerators> {
    let source = source.write_blocker()?;
    Ok(ShardGenerators {
        columns: source.key_generators(work).await?,
        sequences: source.shard_sequences(Role::Source, &work.tables).await?,
        settings: source.auto_increment_series().await?,
    })
}

/// Fails unless the target's sequences continue after those of a merged source that completes without
/// a cutover. `altered` is the plan with the tables that CDC has added or changed.
pub(crate) async fn continue_merged_sequences(
    ctx: &TaskContext,
    altered: Option<Arc<Plan>>,
) -> Result<()> {
    if !ctx.job.spec.is_merged() || !ctx.job.spec.loads_live_database() {
        return Ok(());
    }
    let current = ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job);
    if Box::pin(current).await?.has_switched {
        return Ok(());
    }
    let plan = match altered {
        Some(plan) => plan,
        None => ctx.whole_plan().await?,
    };
    let merged = Box::pin(read_merged_sequences(ctx, &plan)).await?;
    if let Some(error) = blocking_error(merged.check_limits().as_slice()) {
        return Err(error);
    }
    let advances = merged.missing_advances();
    if advances.is_empty() {
        return Ok(());
    }
    ctx.lease_check().still_ours().await?;
    let target = ctx.target()?;
    target
        .server_objects()
        .advance_sequences(Role::Target, &advances)
        .await
}

/// Compares a shard's reference tables with the primary's, which the source receives. Until writes
/// are blocked, a difference may be in flight and is only a warning.
pub(super) async fn compare_reference_tables(
    ctx: &TaskContext,
    step: &CutoverTask,
) -> Result<Option<Check>> {
    let Some(group) = group_of(ctx).filter(|group| group.leaves_to_primary(step.to)) else {
        return Ok(None);
    };
    let plan = ctx.plan()?;
    let folded_name = |table: &TableSchema| table.full_name().to_lowercase();
    let planned = &plan.reference_tables() - &step.dropped;
    let planned = BTreeSet::from_iter(
        planned
            .iter()
            .map(|no| folded_name(&plan.table(*no).target)),
    );
    if planned.is_empty() {
        return Ok(None);
    }
    let current = Box::pin(ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job)).await?;
    let missing = || Error::permanent(Code::Internal, "the first shard is unknown");
    let primary = connector::open(
        current.first_shard.as_deref().ok_or_else(missing)?,
        &ctx.shared.secrets,
    )?;
    // The tables may have been altered since the cutover.
    let own = ctx.target()?;
    let mut tables = own.writable()?.schema().definitions().await?;
    tables.extend(mapped_definitions(&*own, &ctx.job.spec).await?);
    let tables = Vec::from_iter(
        tables
            .iter()
            .filter(|table| planned.contains(&folded_name(table))),
    );
    let names = differing_tables(&*primary, &*own, &tables).await?;
    let (shard, first) = (group.label(), &group.members[0]);
    let found = format!(
        "shards {shard} and {first} have different rows in {}",
        format_name_list(&names)
    );
    let mut check = Check::warning("reference-copies", CheckScope::Target, Code::Differences, found)
        .means("a failback keeps only the first shard's rows, so it is rolled back if they still differ when writes stop")
        .fix(format!("make these tables equal; `sterna verify -j {}` lists the rows", group.name));
    if step.act == CutoverOperation::Settle {
        check.grade = CheckOutcome::Failed;
    }
    Ok((!names.is_empty()).then_some(check))
}
