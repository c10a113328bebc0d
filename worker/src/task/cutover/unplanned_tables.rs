//! Protects the tables that were created after the first cutover of a split, or of a merge of shards.
//!
//! No member replicates such a table. Status names it, and a switch commits only if the new side has
//! the same rows while writes to the table are blocked.

use std::collections::BTreeSet;
use std::time::Duration;

use common::base::error_code::Code;
use common::cutover::block_scope::table_on_side;
use common::cutover::{CutoverOperation, CutoverTask, Side};
use common::plan::preflight_result::{Check, CheckOutcome};
use common::plan::{Plan, naming};
use common::row::digest::Digest;
use common::schema::{CellForm, EndpointFacts, PartitionRole, TableRef, TableSchema};
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, ReadRequest, Result};
use tokio::time::{Instant, sleep, timeout};

use super::endpoint::{CutoverEndpoint, extend_write_block, plan_without_dropped};
use crate::preflight;
use crate::preflight::group::merge::digest_rows;
use crate::runtime::loaded_job::PlanScope;
use crate::runtime::work_unit_context::TaskContext;

const REMEDY: &str = "copy these tables to the inactive side with a separate merge or split, or \
                      exclude them (docs/guides/shards.md)";
/// The time that a separate job gets to apply its last changes after writes are blocked.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);
const COMPARE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A table of the active side that the group selects but has not planned.
pub(super) struct UnplannedTable {
    schema: TableSchema,
    inactive_name: TableRef,
}

fn facts(plan: &Plan, side: Side) -> &EndpointFacts {
    match side {
        Side::Source => &plan.source,
        Side::Target => &plan.target,
    }
}

/// Returns a job that reads all tables of `side`.
pub(super) fn spec_reading(spec: &JobSpec, side: Side) -> JobSpec {
    let mut spec = spec.clone();
    if side == Side::Target {
        spec.exchange_ends();
        // The patterns refer to source table names.
        spec.include.clear();
        spec.exclude.clear();
    }
    spec
}

async fn list(
    database: &dyn Connector,
    spec: &JobSpec,
    plan: &Plan,
    active: Side,
) -> Result<Vec<UnplannedTable>> {
    let reading = spec_reading(spec, active);
    let tables = database.source_tables(&reading).await?;
    let (from, to) = (facts(plan, active), facts(plan, active.other()));
    let fold = |name: &str| match from.folds_names {
        true => name.to_lowercase(),
        false => name.to_owned(),
    };
    let planned = plan.tables.iter().map(|table| table_on_side(table, active));
    let planned = BTreeSet::from_iter(planned.map(|table| fold(&table.full_name())));
    let is_planned = |name: &str| planned.contains(&fold(name));
    let mut unplanned = Vec::new();
    for schema in tables {
        let name = schema.full_name();
        // A table partition is blocked and read through its root. If that root is planned,
        // `unreplicated_children` refuses the switch.
        if is_planned(&name)
            || schema.member == Some(PartitionRole::Leaf)
            || naming::is_shadow_in_job(&reading, &name, is_planned)
        {
            continue;
        }
        let inactive_name = naming::target_table_ref(&reading, &schema, from.engine, to.engine);
        let source_name = match active {
            Side::Source => name,
            Side::Target => inactive_name.to_string(),
        };
        if spec.chooses(&source_name) {
            unplanned.push(UnplannedTable {
                schema,
                inactive_name,
            });
        }
    }
    Ok(unplanned)
}

/// Returns the warning of a shard's reverse replication about unplanned tables. It uses the member's
/// job, because reverse replication lacks the patterns and may omit tables.
pub(super) async fn describe(ctx: &TaskContext) -> Result<Option<String>> {
    let reverse = ctx.job.spec.reverse();
    let Some((reverse, uid)) = reverse.and_then(|reverse| Some((reverse, reverse.owner.as_ref()?)))
    else {
        return Ok(None);
    };
    let (contexts, id, whole) = (&ctx.shared.contexts, reverse.of, PlanScope::Whole);
    let cached = Box::pin(contexts.get(id, uid, 0, &whole)).await?;
    let current = Box::pin(contexts.fetch_current(id, &cached)).await?;
    let job = Box::pin(contexts.get(id, uid, current.revision, &whole)).await?;
    let member = TaskContext { job, ..ctx.clone() };
    let (database, active) = (ctx.source()?, reverse.feeds.other());
    let tables = list(&*database, &member.job.spec, member.plan()?, active).await?;
    let names = Vec::from_iter(tables.iter().map(|table| table.schema.full_name()));
    let warning = format!(
        "new tables are not replicated: {}; a switch requires equal rows on both sides, so {REMEDY}",
        format_name_list(&names)
    );
    Ok((!names.is_empty()).then_some(warning))
}

/// Lists the unplanned tables of a switch's old side.
pub(super) async fn find(ctx: &TaskContext, step: &CutoverTask) -> Result<Vec<UnplannedTable>> {
    if step.is_first || !ctx.job.spec.is_sharded() {
        return Ok(Vec::new());
    }
    let old = CutoverEndpoint::open(ctx, step, step.to.other())?;
    let plan = plan_without_dropped(ctx, step)?;
    list(&*old.connector, &ctx.job.spec, &plan, old.side).await
}

async fn block(ctx: &TaskContext, step: &CutoverTask, tables: &[UnplannedTable]) -> Result<()> {
    let schemas = tables.iter().map(|table| table.schema.clone());
    extend_write_block(ctx, step, schemas.collect()).await
}

/// Extends the write block to the current tables. After `Arming` has done so, the write stop needs no DDL.
pub(super) async fn arm(ctx: &TaskContext, step: &CutoverTask) -> Result<()> {
    let tables = find(ctx, step).await?;
    block(ctx, step, &tables).await
}

/// Blocks the unplanned tables of a split's source, before the other members compare them.
pub(super) async fn block_for_all_shards(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
) -> Result<()> {
    if !step.is_first
        && old.side.is_source()
        && old.scope.has_siblings
        && old.work.stop.is_triggers()
    {
        arm(ctx, step).await?;
    }
    Ok(())
}

/// Compares the tables while applications still write. Fails if that exceeds the downtime limit.
pub(super) async fn check(ctx: &TaskContext, step: &CutoverTask) -> Result<Option<Check>> {
    let tables = find(ctx, step).await?;
    if tables.is_empty() {
        return Ok(None);
    }
    let comparison = Comparison::open(ctx, step, &tables).await?;
    let limit = Duration::from_millis(ctx.job.spec.cutover.max_write_stop_ms);
    let found = "comparing the tables that are not replicated takes longer than max_write_stop";
    let end = comparison.old.work.end;
    let too_slow = Check::failed("tables-left-behind", end, Code::CutoverRefused, found)
        .means("they are compared again while writes are blocked")
        .fix("raise `cutover.max_write_stop`, or exclude these tables and move them separately");
    let compared = timeout(limit, comparison.run(ctx, step)).await;
    compared.unwrap_or(Ok(Some(too_slow)))
}

/// Blocks `tables`, fails unless the new side has the same rows, and advances its counters.
pub(super) async fn settle(
    ctx: &TaskContext,
    step: &CutoverTask,
    tables: &[UnplannedTable],
) -> Result<()> {
    if tables.is_empty() {
        return Ok(());
    }
    block(ctx, step, tables).await?;
    let deadline = Instant::now() + CATCH_UP_WAIT;
    let comparison = Comparison::open(ctx, step, tables).await?;
    while let Some(failed) = comparison.run(ctx, step).await? {
        if Instant::now() >= deadline {
            return preflight::blocking_error(&[failed]).map_or(Ok(()), Err);
        }
        sleep(COMPARE_RETRY_DELAY).await;
    }
    comparison.advance_counters().await
}

struct Comparison {
    old: CutoverEndpoint,
    new: CutoverEndpoint,
    /// Each table of the old side, with that of the new side if it has the same columns.
    tables: Vec<(TableSchema, Option<TableSchema>)>,
}

/// Returns `table` with the columns of `model` in their order, or `None` if it lacks one.
fn with_columns_of(table: &TableSchema, model: &TableSchema) -> Option<TableSchema> {
    let mut columns = Vec::new();
    for column in model.copied_columns() {
        columns.push(
            table
                .copied_columns()
                .find(|other| other.name == column.name)?
                .clone(),
        );
    }
    Some(TableSchema {
        columns,
        ..table.clone()
    })
}

impl Comparison {
    async fn open(
        ctx: &TaskContext,
        step: &CutoverTask,
        unplanned: &[UnplannedTable],
    ) -> Result<Comparison> {
        let old = CutoverEndpoint::open(ctx, step, step.to.other())?;
        let new = CutoverEndpoint::open(ctx, step, step.to)?;
        let reading = spec_reading(&ctx.job.spec, step.to);
        let existing = new.connector.source_tables(&reading).await?;
        let tables = Vec::from_iter(unplanned.iter().map(|table| {
            let copy = existing
                .iter()
                .find(|other| other.place() == table.inactive_name);
            (
                table.schema.clone(),
                copy.and_then(|copy| with_columns_of(copy, &table.schema)),
            )
        }));
        Ok(Comparison { old, new, tables })
    }

    /// Until writes are blocked, a difference may be in flight and is only a warning, unless the new
    /// side has none of the rows.
    async fn run(&self, ctx: &TaskContext, step: &CutoverTask) -> Result<Option<Check>> {
        let (mut names, mut is_final) = (Vec::new(), step.act == CutoverOperation::Settle);
        for (table, copy) in &self.tables {
            let expected = Box::pin(digest_shard_rows(ctx, &self.old, table, table)).await?;
            let actual = match copy {
                Some(copy) => Box::pin(digest_shard_rows(ctx, &self.new, copy, table)).await?,
                None => Digest::default(),
            };
            if expected != actual {
                names.push(table.full_name());
                is_final |= actual == Digest::default();
            }
        }
        let (to, shown) = (step.to, format_name_list(&names));
        let found =
            format!("tables that are not replicated are missing or differ on the {to}: {shown}");
        let mut check = Check::warning(
            "tables-left-behind",
            self.old.work.end,
            Code::CutoverRefused,
            found,
        )
        .means("the switch is rolled back if their rows differ when writes stop")
        .fix(REMEDY);
        if is_final {
            check.grade = CheckOutcome::Failed;
        }
        Ok((!names.is_empty()).then_some(check))
    }

    /// Advances the counters of the shared database. Those of shards must keep their series.
    async fn advance_counters(&self) -> Result<()> {
        let (mut at_old, mut at_new) = (self.old.work.clone(), self.new.work.clone());
        let (originals, copies): (Vec<_>, Vec<_>) = self
            .tables
            .iter()
            .filter_map(|(table, copy)| Some((table.clone(), copy.clone()?)))
            .unzip();
        if copies.is_empty() || !self.new.scope.has_siblings {
            return Ok(());
        }
        (at_old.tables, at_new.tables) = (originals, copies);
        let mut numbers = self
            .old
            .connector
            .write_blocker()?
            .counter_values(&at_old)
            .await?;
        numbers.retain(|counter| counter.table.is_some());
        self.new
            .connector
            .write_blocker()?
            .raise_counters(&at_new, &numbers)
            .await
    }
}

/// Reads a shard's whole table, so that a misplaced row is a difference, or the shard's part of the
/// shared table. A table without a shard key is read in full, like a reference table.
async fn digest_shard_rows(
    ctx: &TaskContext,
    end: &CutoverEndpoint,
    table: &TableSchema,
    model: &TableSchema,
) -> Result<Digest> {
    let plan = ctx.plan()?;
    let predicate = ctx
        .job
        .spec
        .expected_predicate(table, facts(plan, end.side).engine);
    let condition = predicate
        .filter(|_| end.scope.has_siblings)
        .map(|predicate| predicate.sql(None));
    let mut request = ReadRequest::all_rows(table).matching(condition);
    if plan.source.engine == plan.target.engine {
        request.form = CellForm::Native;
    }
    digest_rows(&*end.connector, request, model).await
}
