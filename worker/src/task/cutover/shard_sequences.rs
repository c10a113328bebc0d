//! Interleaves the sequences of a shard when it becomes active, and reports those that it gets later.

use std::convert::Infallible;
use std::sync::Arc;

use common::base::error_code::{Code, Failure};
use common::cutover::Side;
use common::cutover::group::KeySeries;
use common::cutover::key_generators::describe_shard_counters;
use common::cutover::shard_sequences::{OriginalSequences, SeriesChange, ShardSequence};
use common::plan::Plan;
use common::protocol::task::TaskKind;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Result, Role};
use tokio::time::sleep;

use super::endpoint::{group_of, write_block_request};
use super::unplanned_tables;
use crate::runtime::work_unit_context::TaskContext;

/// The number of sequences whose statements one warning shows.
const SCRIPTS_MAX: usize = 10;

pub(super) async fn list(ctx: &TaskContext, plan: &Plan, side: Side) -> Result<Vec<ShardSequence>> {
    let (database, role) = match side {
        Side::Source => (ctx.source()?, Role::Source),
        Side::Target => (ctx.target()?, Role::Target),
    };
    let tables = write_block_request(ctx, plan.tables.clone(), side).tables;
    database
        .write_blocker()?
        .shard_sequences(role, &tables)
        .await
}

/// Confines the sequences of `side` to the series of that shard, if it is the target of a split.
pub(super) async fn interleave(ctx: &TaskContext, plan: &Plan, side: Side) -> Result<()> {
    let series = group_of(ctx).and_then(|group| group.key_series());
    let Some(series) = series.filter(|_| side == Side::Target) else {
        return Ok(());
    };
    let (mut own, originals) =
        tokio::try_join!(list(ctx, plan, side), list(ctx, plan, Side::Source))?;
    let originals = OriginalSequences::new(plan, side, &originals);
    own.retain(|sequence| originals.is_migrated(&ctx.job.spec, sequence));
    if let Some(denied) = own.iter().find(|sequence| sequence.next.is_none()) {
        let what = format!(
            "the account may not interleave sequence {} on the shard",
            denied.name
        );
        let failure = Failure::new(Code::Privileges, what).fix("make the account its owner");
        return Err(Error::refused(failure));
    }
    let changes = Vec::from_iter(
        own.iter()
            .filter_map(|sequence| originals.interleave(sequence, series)),
    );
    if changes.is_empty() {
        return Ok(());
    }
    let (target, work) = (ctx.target()?, write_block_request(ctx, Vec::new(), side));
    target
        .write_blocker()?
        .interleave_sequences(&work, &changes)
        .await
}

/// Interleaves the sequences of a split that completes without a cutover. `altered` is the plan with
/// the tables that CDC has added or changed.
pub(crate) async fn interleave_at_completion(
    ctx: &TaskContext,
    altered: Option<Arc<Plan>>,
) -> Result<()> {
    if !ctx.job.spec.loads_live_database()
        || group_of(ctx).and_then(|group| group.key_series()).is_none()
    {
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
    interleave(ctx, &plan, Side::Target).await
}

/// In the reverse replication of a shard, keeps reporting unplanned tables, and sequences that are not
/// interleaved. Sterna does not alter those, because the application may be using them.
pub(crate) async fn watch(ctx: &TaskContext, task: Option<&TaskKind>) -> Infallible {
    let is_cdc = matches!(task, Some(TaskKind::Follow { .. })) && ctx.job.spec.is_reverse();
    let Some(group) = group_of(ctx).filter(|group| is_cdc && group.has_shards()) else {
        return std::future::pending().await;
    };
    let is_active = ctx
        .plan()
        .is_ok_and(|plan| plan.merges_shard(&ctx.job.spec));
    let series = group.key_series().filter(|_| is_active);
    loop {
        sleep(*crate::timers::SCHEMA_POLL).await;
        match Box::pin(describe_shard(ctx, series)).await {
            Ok(warning) => ctx.meter.set_shard_warning(warning),
            Err(error) => {
                tracing::warn!(lease = %ctx.lease, %error, "cannot check the shard's tables and sequences");
            }
        }
    }
}

async fn describe_shard(ctx: &TaskContext, series: Option<KeySeries>) -> Result<Option<String>> {
    let mut warnings = Vec::from_iter(Box::pin(unplanned_tables::describe(ctx)).await?);
    if let Some(series) = series {
        warnings.extend(describe_collisions(ctx, series).await?);
    }
    Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
}

async fn describe_collisions(ctx: &TaskContext, series: KeySeries) -> Result<Option<String>> {
    let (plan, shard) = (ctx.plan()?, ctx.source()?);
    let actual = shard.write_blocker()?.auto_increment_series().await?;
    if actual.is_some_and(|actual| actual != (series.offset, series.shards))
        && !plan.source.engine.facts().is_file
        && let Some(map) = plan.shard_map().filter(|map| !map.ignore_auto_increment)
    {
        let tables = shard.writable()?.schema().definitions().await?;
        if let Some(warning) = describe_shard_counters(map, series, &tables) {
            return Ok(Some(warning));
        }
    }
    describe_sequences(ctx, series).await
}

async fn describe_sequences(ctx: &TaskContext, series: KeySeries) -> Result<Option<String>> {
    let plan = ctx.plan()?;
    let mut own = list(ctx, plan, Side::Source).await?;
    own.retain(|sequence| {
        sequence
            .interleave(series, None)
            .is_some_and(|change| change.is_needed())
    });
    if own.is_empty() {
        return Ok(None);
    }
    let originals = list(ctx, plan, Side::Target).await?;
    let originals = OriginalSequences::new(plan, Side::Source, &originals);
    let changes = own
        .iter()
        .filter_map(|sequence| originals.interleave(sequence, series));
    let changes = Vec::from_iter(changes.filter(SeriesChange::is_needed));
    let names = Vec::from_iter(
        changes
            .iter()
            .map(|change| change.sequence.name.to_string()),
    );
    let (shard, mut scripts) = (ctx.source()?, Vec::new());
    for change in changes.iter().take(SCRIPTS_MAX) {
        scripts.push(shard.write_blocker()?.interleave_script(change));
    }
    let warning = format!(
        "other shards can generate the same values from these sequences: {}; advance them past the \
         values that any shard has used, then run on this shard: {}",
        format_name_list(&names),
        scripts.join(" ")
    );
    Ok((!changes.is_empty()).then_some(warning))
}
