//! The CDC checkpoint: the source position and table state that the target corresponds to.
//!
//! Invariant: a checkpoint is committed in the same target transaction as the changes that it covers.

use std::sync::Arc;

use common::base::id::{Millis, TableNo};
use common::cdc::{Checkpoint, LogOrder, Position, StartPosition, UnreplicatedTables};
use common::plan::{Plan, TablePlan};
use common::schema::history::SchemaHistory;
use connector_base::api::change_stream_and_applier::{
    SKIP_ALL_CHANGES, SPOOL_HEAD_LANE, StoredCheckpoints, WRITE_BASELINE_LANE, format_checkpoint,
};
use connector_base::shared::clock::now_ms;
use connector_base::{CdcSource, Result, StreamRequest, TargetApplier};

use super::background_commit;
use super::bypass_progress::BypassProgress;
use super::checkpoint_rows::CheckpointRows;
use super::source_clock::SourceClock;
use super::table_counter::TableCounter;
use super::target_session::{ApplySession, connect_lane};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::schema_change::state::SchemaState;
use crate::task::cdc::spool;

/// Tracks the committed checkpoint and builds the next one.
pub(crate) struct Checkpointer {
    committed: Checkpoint,
    /// The checkpoint that the next commit writes.
    pub pending: Checkpoint,
    /// The position at which the job's CDC started.
    start: LogOrder,
    /// Present only if the target is an archive.
    clock: Option<SourceClock>,
    /// A write detection baseline to store with the next checkpoint.
    write_baseline: Option<String>,
    /// The lane and text of the job's route, to store with the next checkpoint.
    pub route: Option<(u32, String)>,
    schema: SchemaState,
    /// Whether the next commit must store `schema`.
    is_schema_changed: bool,
    rows: CheckpointRows,
    pub counter: TableCounter,
    /// Whether the next commit must look for changed plans. Only [`Self::commit`] stores new ones.
    may_have_new_plans: bool,
    /// Set in a bypass, whose commits store this instead of the checkpoint.
    pub bypass: Option<BypassProgress>,
}

impl Checkpointer {
    /// Resumes from `committed`. Adds the `suspended` tables known to the coordinator, and forgets
    /// new source tables that the job has since excluded.
    pub(crate) async fn resume(
        ctx: &TaskContext,
        committed: Checkpoint,
        from: &StartPosition,
        suspended: &UnreplicatedTables,
        write_baseline: Option<String>,
        stored: &StoredCheckpoints,
    ) -> Result<Self> {
        let spec = &ctx.job.spec;
        let mut pending = committed.clone();
        pending.apart.merge(suspended);
        pending.apart.newcomers.retain(|name| !spec.excludes(name));
        if !spec.target.is_archive() {
            // Verification must compare these tables even if none of their changes is logged.
            pending.touched.extend(ctx.plan()?.untraced_tables());
        }
        let copy = spec.since().and_then(|base| base.copy.as_ref());
        if let Some(copy) = copy.filter(|copy| copy.to.order > committed.position.order) {
            let tables = (0u32..).map(TableNo).zip(&ctx.plan()?.tables);
            let copied =
                tables.filter(|(_, table)| copy.tables.contains_key(&table.target.full_name()));
            pending
                .since
                .extend(copied.map(|(no, _)| (no, copy.to.order)));
        }
        let mut clock = None;
        if spec.target.is_archive() {
            pending.identity = Some(from.identity.clone());
            let sample = SourceClock::sample(ctx).await?;
            pending.clock = pending.clock.or(Some(sample.sampled_at));
            clock = Some(sample);
        }
        // A reload's table swap runs in a task of the main job, whose table numbers differ.
        let meter = match spec.reload() {
            Some(_) => Arc::default(),
            None => Arc::clone(&ctx.meter),
        };
        Ok(Self {
            counter: TableCounter::resume(meter, &stored.lanes, committed.counts.rows()),
            committed,
            pending,
            start: from.position.order,
            clock,
            write_baseline,
            route: None,
            schema: SchemaState::parse(&stored.lanes)?,
            rows: CheckpointRows::new(ctx, stored),
            may_have_new_plans: true,
            is_schema_changed: false,
            bypass: None,
        })
    }

    pub(crate) fn committed(&self) -> &Checkpoint {
        &self.committed
    }

    pub(crate) fn schema(&self) -> &SchemaState {
        &self.schema
    }

    /// Returns the schema state, which the next commit stores.
    pub(crate) fn schema_mut(&mut self) -> &mut SchemaState {
        self.is_schema_changed = true;
        &mut self.schema
    }

    /// See [`SchemaState::record_unchanged`].
    pub(crate) fn record_unchanged(&mut self, histories: SchemaHistory) {
        self.is_schema_changed |= self.schema.record_unchanged(histories);
    }

    /// Starts the histories that are missing. Returns whether they must be committed.
    pub(crate) async fn identify_tables(
        &mut self,
        source: &dyn CdcSource,
        request: &StreamRequest,
    ) -> Result<bool> {
        // A reload, which has no table patterns, stops at any schema change.
        let is_new = !self.is_for_archive()
            && request.choice.is_some()
            && self.schema.identify(source, request).await?;
        self.is_schema_changed |= is_new;
        Ok(is_new)
    }

    pub(crate) fn is_for_archive(&self) -> bool {
        self.clock.is_some()
    }

    /// Returns whether the pending position differs from the committed position.
    pub(crate) fn has_advanced(&self) -> bool {
        self.pending.position != self.committed.position
    }

    pub(crate) fn uncommitted_rows(&self) -> u64 {
        let committed = self.committed.counts.rows();
        self.pending.counts.rows().saturating_sub(committed)
    }

    /// Returns the commit time to record for a transaction with the log timestamp `logged`.
    pub(crate) fn commit_time(&self, logged: Millis) -> Millis {
        let previous = self.pending.committed_at;
        self.clock.map_or(logged, |clock| {
            clock.commit_time(logged, previous, now_ms())
        })
    }

    /// Moves the pending checkpoint to the end of a source transaction.
    pub(crate) fn record_transaction(&mut self, position: Position, committed_at: Millis) {
        self.pending.position = position;
        self.pending.committed_at = committed_at;
        self.pending.counts.transactions += 1;
    }

    /// Moves the pending checkpoint to `position`, but never backwards.
    pub(crate) fn advance(&mut self, position: Position) {
        if position.order > self.pending.position.order {
            self.pending.position = position;
        }
    }

    /// Records the time up to which an archive will be complete. Call this after querying the end of
    /// the log: every transaction committed before the source's clock was read precedes that end.
    pub(crate) fn record_end_time(&mut self) {
        if let Some(clock) = &self.clock {
            self.pending.clock = Some(clock.sampled_at);
        }
    }

    /// Builds the request for the changes after the committed checkpoint, without suspended tables.
    pub(crate) fn stream_request(
        &self,
        ctx: &TaskContext,
        identity: &str,
        tables: &[TablePlan],
    ) -> StreamRequest {
        let mut since = self.committed.since.clone();
        since.extend(
            self.pending
                .apart
                .aside
                .keys()
                .map(|no| (*no, SKIP_ALL_CHANGES)),
        );
        let spec = &ctx.job.spec;
        StreamRequest {
            job: ctx.job.keeper().clone(),
            tables: tables.iter().map(TablePlan::source_side).collect(),
            after: self.committed.position.clone(),
            identity: identity.to_owned(),
            since,
            choice: (!spec.is_reload()).then(|| spec.clone()),
            strangers: match spec.since() {
                // An incremental backup needs the statements that created the new tables.
                Some(_) => Default::default(),
                None => self.pending.apart.newcomers.clone(),
            },
            // If this incremental backup is canceled, the next one starts from the same position.
            kept_from: spec.since().map(|_| self.start),
        }
    }

    /// Returns the rows of the checkpoint table that store the pending checkpoint, and the argument
    /// for [`Self::record_committed`].
    pub(crate) fn pending_lanes(&mut self) -> Result<(Vec<(u32, String)>, Checkpoint)> {
        let order = self.pending.position.order;
        self.pending.since.retain(|_, since| *since > order);
        let head = self.rows.head(&mut self.pending);
        if let Some(progress) = &mut self.bypass {
            progress.position.clone_from(&head.position);
            return Ok((vec![progress.lane()], head));
        }
        let mut checkpoints = vec![(0, format_checkpoint(&head)?)];
        if std::mem::take(&mut self.may_have_new_plans) {
            checkpoints.extend(self.rows.changed_plans(&self.pending)?);
        }
        checkpoints.extend(
            self.write_baseline
                .take()
                .map(|baseline| (WRITE_BASELINE_LANE, baseline)),
        );
        checkpoints.extend(self.route.take());
        checkpoints.extend(
            self.counter
                .start_commit()
                .filter(|_| !self.is_for_archive()),
        );
        let is_pruned = self.schema.prune(order);
        if std::mem::take(&mut self.is_schema_changed) || is_pruned {
            checkpoints.push(self.schema.lane()?);
        }
        Ok((checkpoints, head))
    }

    pub(crate) fn record_committed(&mut self, mut head: Checkpoint) {
        let mut altered = std::mem::take(&mut self.committed.altered);
        altered.append(&mut head.altered);
        self.committed = Checkpoint { altered, ..head };
        self.counter.record_committed();
    }

    /// Commits the target transaction together with the pending checkpoint. No background commit
    /// may be in progress.
    pub(crate) async fn commit(&mut self, session: &mut ApplySession<'_>) -> Result<()> {
        self.may_have_new_plans = true;
        let (lanes, _) = self.pending_lanes()?;
        background_commit::commit(&mut **session.applier.lock().await, &lanes).await?;
        session.in_transaction = false;
        session.uncommitted_bytes = 0;
        self.committed.clone_from(&self.pending);
        self.counter.record_committed();
        Ok(())
    }
}

/// Takes the CDC fence without applying anything. Returns the session that holds the fence, and the
/// request for the changes after the target's checkpoint.
pub(crate) async fn open_for_spooling(
    ctx: &TaskContext,
    from: &StartPosition,
    suspended: &UnreplicatedTables,
) -> Result<(
    Box<dyn TargetApplier>,
    StreamRequest,
    Arc<Plan>,
    SchemaHistory,
)> {
    let (mut applier, stored, committed, plan) = connect_lane(ctx, 0, from).await?;
    let mut checkpoints =
        Checkpointer::resume(ctx, committed, from, suspended, None, &stored).await?;
    let (request, source) = (
        checkpoints.stream_request(ctx, &from.identity, &plan.tables),
        ctx.source()?,
    );
    if !spool::is_open(stored.lanes.get(&SPOOL_HEAD_LANE))?
        && checkpoints
            .identify_tables(source.change_log()?, &request)
            .await?
    {
        applier.commit(&[checkpoints.schema.lane()?]).await?;
    }
    Ok((applier, request, plan, checkpoints.schema.history))
}
