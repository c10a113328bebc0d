//! The fenced target session through which changes are applied.
//!
//! Opening a session takes the CDC fence: no earlier session of the job can commit afterwards.

use std::sync::Arc;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::net_changes::TableChanges;
use common::cdc::{Checkpoint, FollowMode, StartPosition};
use common::plan::{Plan, TablePlan};
use common::protocol::lease::WorkUnit;
use common::spec::job::JobSpec;
use connector_base::api::applier_tables::ApplierTables;
use connector_base::api::change_stream_and_applier::{
    BYPASS_LANE, BatchResult, MissingRows, SPOOL_HEAD_LANE, StoredCheckpoints, WRITE_BASELINE_LANE,
};
use connector_base::{ApplierRequest, Error, Result, TargetApplier, WriteBaselineRequest};
use tokio::sync::Mutex;

use super::other_sources::OtherSources;
use super::table_errors::with_table_context;
use crate::runtime::progress_meter::{ProgressMeter, WaitOn};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::row_transform::{ReplicatedTable, ReplicatedTables, TablePlanRef};
use crate::task::cdc::spool;

/// The stored value that makes write detection start again.
pub(crate) const NO_BASELINE: &str = "-";

/// The values of a row's key columns.
pub(crate) type RowKey = Vec<Vec<u8>>;

/// A target session, the tables that it writes and the state of its transaction.
pub(crate) struct ApplySession<'a> {
    job: &'a JobSpec,
    pub meter: &'a ProgressMeter,
    /// The applier, which a background commit holds while it runs.
    pub applier: Arc<Mutex<Box<dyn TargetApplier>>>,
    /// The job's plan with the table definitions at the checkpoint.
    pub(super) plan: Arc<Plan>,
    pub tables: ReplicatedTables,
    pub(super) other_sources: OtherSources<'a>,
    /// Whether the target transaction contains uncommitted changes.
    pub in_transaction: bool,
    /// Bytes flushed to the target since the last commit.
    pub uncommitted_bytes: usize,
}

impl<'a> ApplySession<'a> {
    pub(crate) fn new(
        ctx: &'a TaskContext,
        applier: Box<dyn TargetApplier>,
        plan: Arc<Plan>,
    ) -> Result<Self> {
        let tables = (0..plan.tables.len() as u32).map(TableNo).map(|no| {
            let table = TablePlanRef::Shared(Arc::clone(&plan), no);
            Ok((no, ReplicatedTable::new(ctx, table, no)?))
        });
        Ok(Self {
            job: &ctx.job.spec,
            meter: &ctx.meter,
            applier: Arc::new(Mutex::new(applier)),
            tables: tables.collect::<Result<_>>()?,
            plan,
            other_sources: OtherSources::new(ctx),
            in_transaction: false,
            uncommitted_bytes: 0,
        })
    }

    /// Returns whether the table is synced when writes stop, so that its logged changes are ignored.
    pub(crate) fn is_deferred(&self, no: TableNo) -> bool {
        let table = self.tables.get(&no);
        table.is_some_and(|table| self.plan.log_gap(&table.plan).is_some())
    }

    /// Replaces the connection after an error. Fails if the task has lost the fence. The task's own
    /// bypass continues.
    pub(crate) async fn reconnect(&mut self, ctx: &TaskContext) -> Result<()> {
        let (applier, _) =
            claim_lane(ctx, 0, ApplierTables::Shared(Arc::clone(&self.plan))).await?;
        self.applier = Arc::new(Mutex::new(applier));
        Ok(())
    }

    /// Rolls back the target transaction, if one is open.
    pub(crate) async fn rollback(&mut self) -> Result<()> {
        (self.in_transaction, self.uncommitted_bytes) = (false, 0);
        self.applier.lock().await.rollback().await
    }

    /// Returns the current plans of all tables, in table number order.
    pub(crate) fn plans(&self) -> &[TablePlan] {
        &self.plan.tables
    }

    pub(crate) fn plan(&self, no: TableNo) -> Option<&TablePlan> {
        self.plans().get(no.0 as usize)
    }

    /// Attributes an error to a table; see [`with_table_context`].
    pub(crate) fn table_error(&self, no: TableNo, error: Error) -> Error {
        match self.plan(no) {
            Some(plan) => with_table_context(self.job, plan, error),
            None => error,
        }
    }

    /// Applies the changes of one table in the target transaction.
    pub(crate) async fn apply(&mut self, changes: TableChanges) -> Result<()> {
        let no = changes.net.table;
        let applied = self.apply_batch(vec![changes]).await;
        applied.map_err(|failed| self.table_error(no, failed.into()))?;
        Ok(())
    }

    /// Applies changes in the target transaction. Returns the partial updates that found no row.
    pub(crate) async fn apply_batch(
        &mut self,
        batch: Vec<TableChanges>,
    ) -> BatchResult<MissingRows> {
        if batch.is_empty() {
            return Ok(MissingRows::new());
        }
        let mut applier = self.applier.lock().await;
        let applying = applier.apply_changes(batch, None);
        let missing = self.meter.timed(WaitOn::Target, applying).await?;
        self.in_transaction = true;
        Ok(missing)
    }
}

/// Takes the CDC fence and returns the target's checkpoint, or `None` if nothing was applied yet.
pub(crate) async fn take_fence(ctx: &TaskContext) -> Result<Option<Checkpoint>> {
    hold_fence(ctx).await.map(|(_, _, checkpoint)| checkpoint)
}

/// Like [`take_fence`], but also returns the session and all stored metadata.
pub(crate) async fn hold_fence(
    ctx: &TaskContext,
) -> Result<(
    Box<dyn TargetApplier>,
    StoredCheckpoints,
    Option<Checkpoint>,
)> {
    // Pass no tables: no row is written, and inspecting many would prolong cutover downtime.
    let (session, stored) = connect(ctx, 0, ApplierTables::Owned(Vec::new())).await?;
    let checkpoint = stored.checkpoint()?;
    Ok((session, stored, checkpoint))
}

/// Returns a session for the spool, which has its own fence. It does not take that fence yet.
pub(crate) async fn spool_session(ctx: &TaskContext) -> Result<Box<dyn TargetApplier>> {
    lane_session(ctx, 1).await
}

/// Returns a session that writes no table. Its `begin` takes the fence of `lane`.
pub(crate) async fn lane_session(ctx: &TaskContext, lane: u32) -> Result<Box<dyn TargetApplier>> {
    let work = apply_work(ctx, lane)?;
    let (target, tables) = (ctx.target()?, ApplierTables::Owned(Vec::new()));
    target.writable()?.applier_for(work, tables).await
}

fn apply_work(ctx: &TaskContext, lane: u32) -> Result<ApplierRequest> {
    let WorkUnit::Task(task) = ctx.lease.unit else {
        let message = "CDC requires a task lease";
        return Err(Error::permanent(Code::Internal, message));
    };
    Ok(ApplierRequest {
        job: ctx.job.uid.clone(),
        task,
        epoch: ctx.lease.epoch,
        lane,
        tables: Vec::new(),
        current: ctx.shared.lease_validity.check_for(ctx.signal.clone()),
    })
}

/// Takes the fence of `lane`. With the CDC fence, it also ends the bypass of any earlier task.
pub(super) async fn connect(
    ctx: &TaskContext,
    lane: u32,
    tables: ApplierTables,
) -> Result<(Box<dyn TargetApplier>, StoredCheckpoints)> {
    let (applier, stored) = claim_lane(ctx, lane, tables).await?;
    if lane == 0 && spool::is_open(stored.lanes.get(&SPOOL_HEAD_LANE))? {
        lane_session(ctx, BYPASS_LANE).await?.begin().await?;
    }
    Ok((applier, stored))
}

async fn claim_lane(
    ctx: &TaskContext,
    lane: u32,
    tables: ApplierTables,
) -> Result<(Box<dyn TargetApplier>, StoredCheckpoints)> {
    let work = apply_work(ctx, lane)?;
    let mut scopes = Vec::new();
    for (no, table) in (0..).map(TableNo).zip(tables.iter()) {
        // Even where the scope is unknown, a row that fails the filter is not the job's.
        let predicate = ctx.plan()?.scope(&ctx.job.spec, table).target_bound;
        scopes.extend(predicate.map(|predicate| (no, predicate)));
    }
    let mut applier = ctx.target()?.writable()?.applier_for(work, tables).await?;
    for (no, predicate) in scopes {
        applier.restrict(no, predicate);
    }
    let stored = applier.begin().await?;
    Ok((applier, stored))
}

/// Connects with the table definitions that are valid at the target's checkpoint. Returns the
/// connection, the stored metadata, the checkpoint (`from` if none is stored) and the plan.
pub(crate) async fn connect_lane(
    ctx: &TaskContext,
    lane: u32,
    from: &StartPosition,
) -> Result<(
    Box<dyn TargetApplier>,
    StoredCheckpoints,
    Checkpoint,
    Arc<Plan>,
)> {
    let missing = || Error::transient(Code::Internal, "the job has no plan yet");
    let mut plan = ctx.job.plan.clone().ok_or_else(missing)?;
    let (mut applier, mut stored) =
        connect(ctx, lane, ApplierTables::Shared(Arc::clone(&plan))).await?;
    let checkpoint = match stored.checkpoint()? {
        Some(checkpoint) => checkpoint,
        None => Checkpoint {
            position: from.position.clone(),
            ..Checkpoint::default()
        },
    };
    if !checkpoint.altered.is_empty() {
        drop(applier);
        plan = ctx.altered_plan(&checkpoint.altered).await?;
        (applier, stored) = connect(ctx, lane, ApplierTables::Shared(Arc::clone(&plan))).await?;
    }
    Ok((applier, stored, checkpoint, plan))
}

/// Starts detecting writes to the target by other clients, which cutover checks. Returns the baseline
/// to store, if it is new. Reverse replication needs none because its target has a write block.
pub(crate) async fn start_write_detection(
    ctx: &TaskContext,
    strict: bool,
    plans: &[TablePlan],
    checkpoints: &StoredCheckpoints,
) -> Option<String> {
    let spec = &ctx.job.spec;
    let is_live = ctx.plan().is_ok_and(|plan| plan.follow == FollowMode::Live);
    if !strict || !is_live || spec.has_parent() {
        return None;
    }
    let stored = checkpoints
        .lanes
        .get(&WRITE_BASELINE_LANE)
        .map(String::as_str)
        .filter(|baseline| *baseline != NO_BASELINE);
    let baseline: Result<Option<String>> = async {
        let target = ctx.target()?;
        let Ok(blocker) = target.write_blocker() else {
            return Ok(None);
        };
        let work = WriteBaselineRequest {
            job: ctx.job.uid.clone(),
            unit: apply_work(ctx, 0)?.unit(),
            tables: plans.iter().map(|plan| plan.target.clone()).collect(),
        };
        blocker.new_write_baseline(&work, stored).await
    }
    .await;
    // A failure of write detection must not stop CDC.
    baseline.unwrap_or_else(|error| {
        tracing::info!(lease = %ctx.lease, %error, "could not start detecting writes to the target by other clients");
        None
    })
}
