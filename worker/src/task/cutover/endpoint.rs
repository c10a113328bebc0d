//! One side of a cutover, with its write block and the hooks that act on it.

use std::time::Duration;

use common::base::id::TableNo;
use common::cutover::block_scope::BlockScope;
use common::cutover::{
    CutoverOperation, CutoverTask, HookCall, HookKind, Side, VerificationCoverage, WriteBlockMethod,
};
use common::engine::server_url::is_host_list;
use common::plan::preflight_result::Check;
use common::plan::{Plan, TablePlan};
use common::protocol::lease::WorkUnit;
use common::schema::TableSchema;
use common::spec::group::{GroupKind, GroupMember};
use connector_base::api::external_write_check;
use connector_base::{Connector, CutoverRole, ExternalWrites, Result, WriteBlockRequest};

use super::hooks::{self, CallMode};
use crate::runtime::work_unit_context::TaskContext;

/// A name that no table has.
const UNWATCHED_TABLE: &str = "sterna_unwatched";

pub(super) fn group_of(ctx: &TaskContext) -> Option<&GroupMember> {
    ctx.job.spec.group.as_ref()
}

/// Returns the kind of the job's group, as hooks receive it.
pub(super) fn group_kind(ctx: &TaskContext) -> Option<&'static str> {
    match &group_of(ctx)?.kind {
        GroupKind::Server(_) => Some("server"),
        GroupKind::Split(_) => Some("split"),
        GroupKind::Merge(_) => Some("merge"),
    }
}

/// Returns whether the job calls its hooks. In a group, only the primary does.
pub(super) fn runs_hooks(ctx: &TaskContext) -> bool {
    group_of(ctx).is_none_or(GroupMember::is_primary)
}

/// Returns the name by which users switch the job.
fn command_name(ctx: &TaskContext) -> String {
    group_of(ctx)
        .map_or(&ctx.job.spec.name, |group| &group.name)
        .clone()
}

pub(super) async fn call_hook(
    ctx: &TaskContext,
    step: &CutoverTask,
    kind: HookKind,
    authority: Side,
) -> Result<()> {
    let Some(hook) = ctx.job.spec.cutover.hook(kind).filter(|_| runs_hooks(ctx)) else {
        return Ok(());
    };
    let call = hook_call(ctx, step, kind, authority).await;
    hooks::invoke(
        hook,
        (&call, CallMode::Act),
        group_kind(ctx),
        &ctx.shared.policy,
        &ctx.lease_check(),
    )
    .await
}

pub(super) async fn hook_call(
    ctx: &TaskContext,
    step: &CutoverTask,
    hook: HookKind,
    authority: Side,
) -> HookCall {
    let (endpoint, open): (_, fn(&TaskContext) -> _) = match authority {
        Side::Source => (&ctx.job.spec.source, TaskContext::source),
        Side::Target => (&ctx.job.spec.target, TaskContext::target),
    };
    // The hook receives the chosen host of a list, which this worker may not know yet. The hook
    // must run even if no host responds, because it may have to release waiting clients.
    if is_host_list(&endpoint.url)
        && let Ok(connector) = open(ctx)
    {
        let _ = connector.monitor().host_info().await;
    }
    let spec = &ctx.job.spec;
    HookCall {
        job: command_name(ctx),
        hook,
        round: step.round,
        authority,
        source_url: spec.source.url.clone(),
        target_url: spec.target.url.clone(),
    }
}

/// Returns the plan without the tables that were dropped on the source. Write blocks and sequence
/// values identify tables by their index in this plan.
pub(super) fn plan_without_dropped(ctx: &TaskContext, step: &CutoverTask) -> Result<Plan> {
    let mut plan = ctx.plan()?.clone();
    let mut numbers = (0u32..).map(TableNo);
    let mut is_dropped = || numbers.next().is_some_and(|no| step.dropped.contains(&no));
    plan.tables.retain(|_| !is_dropped());
    Ok(plan)
}

fn schemas_on_side(side: Side, tables: Vec<TablePlan>) -> Vec<TableSchema> {
    let schema = |table: TablePlan| match side {
        Side::Source => table.source,
        Side::Target => table.target,
    };
    tables.into_iter().map(schema).collect()
}

pub(super) fn write_block_request(
    ctx: &TaskContext,
    tables: Vec<TablePlan>,
    side: Side,
) -> WriteBlockRequest {
    let task = match ctx.lease.unit {
        WorkUnit::Task(no) => u64::from(no.0),
        WorkUnit::Partition(_) => 0,
    };
    let is_delegated =
        group_of(ctx).is_some_and(|group| group.delegates_write_block(&ctx.job.spec, side));
    WriteBlockRequest {
        job: ctx.job.uid.clone(),
        name: command_name(ctx),
        end: side.end(),
        turn: task << 32 | u64::from(ctx.lease.epoch.0),
        tables: schemas_on_side(side, tables),
        stop: match side {
            Side::Source if is_delegated => WriteBlockMethod::ByHand,
            Side::Source => ctx.job.spec.cutover.stop.clone(),
            Side::Target => WriteBlockMethod::Triggers,
        },
        active_rows: Default::default(),
        current: ctx.lease_check(),
    }
}

/// Returns whether the primary of the job's group checks, blocks and opens `side` instead.
pub(super) fn leaves_to_primary(ctx: &TaskContext, side: Side) -> bool {
    group_of(ctx).is_some_and(|group| group.leaves_to_primary(side))
}

/// One side of a cutover: its connector and the parameters of its write block.
pub(super) struct CutoverEndpoint {
    pub side: Side,
    pub connector: Box<dyn Connector>,
    pub work: WriteBlockRequest,
    pub scope: BlockScope,
}

impl CutoverEndpoint {
    pub(super) fn open(
        ctx: &TaskContext,
        step: &CutoverTask,
        side: Side,
    ) -> Result<CutoverEndpoint> {
        let mut connector = match side {
            Side::Source => ctx.source()?,
            Side::Target => ctx.target()?,
        };
        let scope = BlockScope::from_plan(ctx.plan()?, &ctx.job.spec, side, step.is_first);
        connector.set_block_scope(scope.clone());
        let work = write_block_request(ctx, plan_without_dropped(ctx, step)?.tables, side);
        Ok(CutoverEndpoint {
            side,
            connector,
            work,
            scope,
        })
    }

    pub(super) async fn verify_triggers(&self) -> Result<()> {
        if !self.work.stop.is_triggers() {
            return Ok(());
        }
        let guard = self.connector.write_blocker()?;
        guard.still_guarded(&self.work).await
    }

    /// Installs the write block on this side, and enables it if `closed` is true. Returns the time
    /// for which that blocked applications.
    pub(super) async fn install_write_block(
        &self,
        ctx: &TaskContext,
        step: &CutoverTask,
        closed: bool,
    ) -> Result<Duration> {
        if self.work.stop.is_triggers() {
            let guard = self.connector.write_blocker()?;
            return guard.install(&self.work, closed).await;
        }
        if closed {
            // Writes have been blocked here since the previous cutover.
            self.block_writes(ctx, step).await?;
        }
        Ok(Duration::ZERO)
    }

    pub(super) async fn block_writes(&self, ctx: &TaskContext, step: &CutoverTask) -> Result<()> {
        if leaves_to_primary(ctx, self.side) {
            return Ok(());
        }
        self.call_write_block_hook(ctx, step, HookKind::Close)
            .await?;
        self.connector.write_blocker()?.close(&self.work).await
    }

    /// Calls the user's hook that blocks or unblocks writes, if one is configured and this side is
    /// the source.
    pub(super) async fn call_write_block_hook(
        &self,
        ctx: &TaskContext,
        step: &CutoverTask,
        kind: HookKind,
    ) -> Result<()> {
        match self.side {
            Side::Source => call_hook(ctx, step, kind, Side::Source).await,
            Side::Target => Ok(()),
        }
    }

    /// Checks whether other clients wrote to this side while it was inactive. A failure to find out
    /// does not prevent the cutover.
    pub(super) async fn check_other_writers(
        &self,
        ctx: &TaskContext,
        coverage: VerificationCoverage,
    ) -> Result<Option<Check>> {
        if leaves_to_primary(ctx, self.side) {
            return Ok(None);
        }
        let found = self
            .find_external_writes(ctx, |table| !self.scope.shares(table))
            .await?;
        let found = match found {
            ExternalWrites::Nobody(_) | ExternalWrites::Lately(..) if self.scope.is_shared() => {
                let why = "in a shared table, writes to the job's rows cannot be told from others";
                ExternalWrites::Unknown(why.to_owned())
            }
            ExternalWrites::Wrote { .. } if self.scope.has_siblings => {
                ExternalWrites::Unknown("other members of the group write to them too".to_owned())
            }
            found => found,
        };
        let (end, job) = (self.work.end, &self.work.name);
        Ok(Some(external_write_check::check_external_writes(
            end, job, found, coverage,
        )))
    }

    /// Looks for other clients' writes to the tables that `is_watched` selects.
    pub(super) async fn find_external_writes(
        &self,
        ctx: &TaskContext,
        is_watched: impl Fn(&TableSchema) -> bool,
    ) -> Result<ExternalWrites> {
        // Dropped and unwatched tables keep their places, so that table numbers are the same as when
        // CDC started.
        let mut tables = schemas_on_side(self.side, ctx.plan()?.tables.clone());
        let (synced, dialect) = (
            ctx.plan()?.final_sync_tables(),
            ctx.plan()?.target.engine.dialect(),
        );
        // The writes to an unwatched table partition would be counted under its parents.
        let syncs_partition = synced
            .iter()
            .any(|no| tables[no.0 as usize].member.is_some());
        for (no, table) in (0u32..).map(TableNo).zip(&mut tables) {
            // The cutover syncs and verifies such a table, and an earlier attempt may have done so.
            if !is_watched(table)
                || synced.contains(&no)
                || (syncs_partition && dialect.is_partitioned(table))
            {
                UNWATCHED_TABLE.clone_into(&mut table.name);
            }
        }
        let all = WriteBlockRequest {
            tables,
            ..self.work.clone()
        };
        let found = self.connector.write_blocker()?.external_writes(&all).await;
        Ok(found.unwrap_or_else(|error| ExternalWrites::Unknown(error.failure.what)))
    }

    pub(super) async fn run_checks(
        &self,
        ctx: &TaskContext,
        role: CutoverRole,
    ) -> Result<Vec<Check>> {
        if leaves_to_primary(ctx, self.side) {
            return Ok(Vec::new());
        }
        let blocker = self.connector.write_blocker()?;
        Ok(blocker.run_prechecks(&self.work, role).await)
    }
}

/// Extends the old side's write block to `tables`, which are not in the plan. Methods other than triggers
/// need no table list.
pub(super) async fn extend_write_block(
    ctx: &TaskContext,
    step: &CutoverTask,
    tables: Vec<TableSchema>,
) -> Result<()> {
    if tables.is_empty() {
        return Ok(());
    }
    let is_enabled = step.act != CutoverOperation::Arm;
    let mut old = CutoverEndpoint::open(ctx, step, step.to.other())?;
    if !old.work.stop.is_triggers() {
        return Ok(());
    }
    old.work.tables.extend(tables);
    old.connector
        .write_blocker()?
        .arm(&old.work, is_enabled)
        .await
}

/// Installs the write-blocking triggers on the tables that reverse replication has just reloaded.
pub(crate) async fn block_reloaded_tables(
    ctx: &TaskContext,
    tables: Vec<TableSchema>,
) -> Result<()> {
    let spec = &ctx.job.spec;
    let reverse = spec.reverse().filter(|_| spec.cutover.stop.is_triggers());
    let Some((job, side)) =
        reverse.and_then(|reverse| Some((reverse.owner.clone()?, reverse.feeds)))
    else {
        return Ok(());
    };
    let mut work = WriteBlockRequest {
        job,
        name: spec
            .name
            .rsplit_once('/')
            .map_or(spec.name.as_str(), |(name, _)| name)
            .to_owned(),
        end: side.end(),
        turn: 0,
        tables,
        stop: WriteBlockMethod::Triggers,
        active_rows: Default::default(),
        current: ctx.lease_check(),
    };
    let target = ctx.target()?;
    // Reuse the token of the last cutover, so that the next one can still change the write block.
    let token = target.write_blocker()?.fencing_token(&work).await?;
    work.turn = token.ok_or_else(|| work.unguarded())?;
    target.write_blocker()?.arm(&work, true).await
}
