//! The CDC apply buffer: reduces source changes to one net change per row and flushes them to the target.
//!
//! Invariant: a target transaction contains whole source transactions and the checkpoint after them. A
//! source transaction too large for memory is flushed in parts within one target transaction.

mod bypass;
mod cascades;
mod routing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use common::base::error_code::ErrorClass;
use common::base::fault_injection::Fault;
use common::base::id::{Millis, TableNo};
use common::base::limits;
use common::cdc::foreign_key_cascade::Cascades;
use common::cdc::net_changes::{NetChangeBuilder, NetChanges, TableChanges};
use common::cdc::{Checkpoint, Position, StartPosition, UnreplicatedTables};
use common::plan::{Plan, TablePlan};
use common::schema::TableSchema;
use connector_base::api::change_stream_and_applier::{
    BatchResult, ChangeEvent, SPOOL_HEAD_LANE, SourceTransaction, StoredCheckpoints,
};
use connector_base::shared::fault_injection;
use connector_base::{Connector, Error, LookupSnapshot, Result};
use tokio::sync::watch;

use super::alter_and_swap_tables::TableEditor;
use super::background_commit::BackgroundCommit;
use super::bypass_progress::BypassProgress;
use super::cascade_tracker::CascadeTracker;
pub(crate) use super::cascade_tracker::unlogged_cascades;
use super::cascade_writer::CascadeWriter;
use super::checkpoint::Checkpointer;
pub(crate) use super::checkpoint::open_for_spooling;
use super::deferrable_keys::HeldRows;
use super::keyless_snapshot_filter::KeylessSnapshots;
use super::target_session::{self, ApplySession, RowKey};
pub(crate) use super::target_session::{spool_session, take_fence};
use super::toast_reread::Rereader;
use super::unique_conflicts::DisplacingApplier;
use super::{foreign_rows, text_keys};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::verify::repair::cdc_route;

/// Number of changed tables at which a batch is committed. A PostgreSQL transaction locks every table
/// and index that it writes, and the server has about 6,400 locks by default.
const BATCH_TABLES_MAX: usize = 500;

/// Maximum number of partial updates per batch for a table whose key has no index yet.
const UNINDEXED_PATCHES_MAX: usize = 4;

/// The work that a commit caused on the target, for throttling.
#[derive(Clone, Copy)]
pub(crate) struct CommitCost {
    pub duration: Duration,
    /// The number of rows and bytes.
    pub size: (u64, u64),
}

/// The facts about a batch that are needed once the target has responded.
#[derive(Default)]
struct BatchSummary {
    written_rows: u64,
    written_bytes: u64,
    /// Tables whose changes may succeed in log order if the target rejects them.
    reordered: BTreeSet<TableNo>,
    /// Patched rows that the target may lack, with the key by which they are then read from the source.
    required: BTreeMap<TableNo, BTreeMap<RowKey, RowKey>>,
    /// Rows that the batch deletes so that they are read from the source instead of patched.
    replaced: Vec<(TableNo, Vec<RowKey>)>,
}

/// Buffers source changes and applies them through one target session.
pub(crate) struct ApplyBuffer<'a> {
    ctx: &'a TaskContext,
    session: ApplySession<'a>,
    pub(crate) checkpoints: Checkpointer,
    pub(crate) rereader: Rereader,
    pub(crate) cascades: CascadeTracker,
    /// The stored state of the job's spool, if it ever had one.
    pub(crate) spool_head: Option<String>,
    /// Set while the changes come from the spool, some of which the bypass may have applied.
    pub(crate) bypass: Option<watch::Receiver<BypassProgress>>,
    pub(crate) keyless: KeylessSnapshots,
    /// Whether tables may have been altered, so that the buffer must not serve another stream.
    pub(crate) is_outdated: bool,
    committing: Option<Box<(BackgroundCommit, BatchSummary, CommitCost)>>,
    /// The cost of the last commit, until [`ApplyBuffer::finish_commit`] returns it.
    committed: Option<CommitCost>,
    /// The net changes of each changed table since the last flush.
    nets: BTreeMap<TableNo, NetChangeBuilder>,
    /// Rows that are held back because another row may still have their new key.
    deferred: HeldRows,
    /// Bytes buffered since the last flush.
    bytes: usize,
    /// Row changes buffered since the last flush.
    rows: u64,
    /// Tables whose changes are applied in log order.
    ordered_tables: BTreeSet<TableNo>,
    order_conflict: Option<TableNo>,
    /// False during catch-up after the initial copy, when target rows may be newer than the changes.
    strict: bool,
    /// True if rows may be missing because [`DisplacingApplier`] has deleted them.
    displaces: bool,
    /// True for an incremental backup, which stores each source transaction separately.
    keeps_transactions: bool,
    /// The unordered table whose changes in the current source transaction span several batches.
    /// See [`TableChanges::is_partial`].
    partial_table: Option<TableNo>,
}

impl<'a> ApplyBuffer<'a> {
    /// Takes the CDC fence and resumes at the target's checkpoint, or at `from` if there is none.
    pub(crate) async fn open(
        ctx: &'a TaskContext,
        strict: bool,
        from: &StartPosition,
        suspended: &UnreplicatedTables,
    ) -> Result<Self> {
        let (mut applier, stored, committed, plan) =
            target_session::connect_lane(ctx, 0, from).await?;
        BypassProgress::check_spool(&stored, &committed.position)?;
        let displaces = !strict
            && committed
                .resynced
                .iter()
                .any(|sync| sync.has_unique_indexes);
        if displaces {
            applier = Box::new(Box::pin(DisplacingApplier::for_replay(ctx, applier, &plan)).await?);
        }
        let detecting = target_session::start_write_detection(ctx, strict, &plan.tables, &stored);
        let baseline = Box::pin(detecting).await;
        let cascades = Box::pin(unlogged_cascades(ctx, &plan.tables)).await?;
        let resuming = Checkpointer::resume(ctx, committed, from, suspended, baseline, &stored);
        let mut checkpoints = Box::pin(resuming).await?;
        checkpoints.route = cdc_route::missing_record(ctx, &stored);
        if let Some(resynced) = checkpoints.pending.resynced.as_mut().filter(|_| strict) {
            // The replay has passed these snapshots, and every commit rewrites the checkpoint.
            resynced.snapshots.values_mut().for_each(String::clear);
        }
        // Verification waits for a stored checkpoint, and an idle SQLite source never advances.
        let is_missing = strict && !stored.lanes.contains_key(&0) && !checkpoints.is_for_archive();
        let session = ApplySession::new(ctx, applier, plan)?;
        let mut buffer = Self::new(ctx, strict, session, checkpoints, cascades, stored)?;
        buffer.displaces = displaces;
        if is_missing || buffer.pending() != buffer.checkpoint() {
            // The stored checkpoint must be current even if no change ever arrives.
            buffer.table_editor().commit().await?;
        }
        Ok(buffer)
    }

    fn new(
        ctx: &'a TaskContext,
        strict: bool,
        session: ApplySession<'a>,
        checkpoints: Checkpointer,
        cascades: Cascades,
        mut stored: StoredCheckpoints,
    ) -> Result<Self> {
        Ok(Self {
            ctx,
            partial_table: None,
            cascades: CascadeTracker::new(cascades, &session.plan, &ctx.job.spec),
            keyless: KeylessSnapshots::new(ctx, stored.snapshots, checkpoints.committed())?,
            session,
            checkpoints,
            rereader: Rereader::new(strict),
            spool_head: stored.lanes.remove(&SPOOL_HEAD_LANE),
            bypass: None,
            is_outdated: false,
            committing: None,
            committed: None,
            nets: BTreeMap::new(),
            deferred: HeldRows::default(),
            bytes: 0,
            rows: 0,
            ordered_tables: BTreeSet::new(),
            order_conflict: None,
            strict,
            displaces: false,
            keeps_transactions: ctx.job.spec.since().is_some(),
        })
    }

    /// Sets the snapshot for re-reading omitted values, and the tables to apply in log order.
    pub(crate) fn prepare(
        &mut self,
        snapshot: Option<LookupSnapshot>,
        ordered_tables: BTreeSet<TableNo>,
    ) {
        self.rereader.set_snapshot(snapshot);
        self.ordered_tables = ordered_tables;
    }

    /// Records whether the next stream is the spool.
    pub(crate) fn set_spooled(&mut self, is_spooled: bool) {
        for table in self.session.tables.values_mut() {
            table.set_spooled(is_spooled);
        }
    }

    /// Rewinds the buffer to its checkpoint and returns it, if its session is usable and may hold the
    /// target-only values of displaced rows. No commit may be in progress or in doubt.
    pub(crate) async fn keep_for_next_stream(mut self: Box<Self>) -> Option<Box<Self>> {
        if !self.displaces || self.is_outdated {
            return None;
        }
        self.session.rollback().await.ok()?;
        self.checkpoints.pending = self.checkpoint().clone();
        self.checkpoints.counter.rewind();
        // A resync stores its snapshots in the checkpoint instead of the ledger.
        self.keyless = KeylessSnapshots::new(self.ctx, BTreeMap::new(), self.checkpoint()).ok()?;
        self.rereader = Rereader::new(self.strict);
        self.cascades.reset();
        self.deferred = HeldRows::default();
        self.nets.clear();
        (self.bytes, self.rows, self.partial_table) = (0, 0, None);
        Some(self)
    }

    pub(crate) fn table_editor(&mut self) -> TableEditor<'_, 'a> {
        TableEditor {
            session: &mut self.session,
            checkpoints: &mut self.checkpoints,
            cascades: &mut self.cascades,
        }
    }

    fn cascade_writer(&mut self) -> CascadeWriter<'_, 'a> {
        CascadeWriter {
            session: &mut self.session,
            tracker: &self.cascades,
            checkpoint: &mut self.checkpoints.pending,
            strict: self.strict,
        }
    }

    /// Returns the table whose net changes were rejected but may succeed in log order.
    pub(crate) fn order_conflict(&self) -> Option<TableNo> {
        self.order_conflict
    }

    /// Returns the committed checkpoint.
    pub(crate) fn checkpoint(&self) -> &Checkpoint {
        self.checkpoints.committed()
    }

    /// Returns the checkpoint that the next commit writes.
    pub(crate) fn pending(&self) -> &Checkpoint {
        &self.checkpoints.pending
    }

    /// Returns whether a commit is running in the background.
    pub(crate) fn is_committing(&self) -> bool {
        self.committing.is_some()
    }

    /// Returns the job's plan with the table definitions at the checkpoint.
    pub(crate) fn job_plan(&self) -> &Arc<Plan> {
        &self.session.plan
    }

    /// Returns the current plans of all tables, in table number order.
    pub(crate) fn plans(&self) -> &[TablePlan] {
        self.session.plans()
    }

    pub(crate) fn plan(&self, no: TableNo) -> Option<&TablePlan> {
        self.session.plan(no)
    }

    /// Returns the replicated table that has caused `error`, if there is one.
    pub(crate) fn failed_table(&self, error: &Error) -> Option<TableNo> {
        let (name, suspended) = (error.failure.table.as_ref()?, &self.pending().apart.aside);
        let mut tables = (0u32..).map(TableNo).zip(self.plans());
        tables
            .find(|(no, table)| table.source.full_name() == *name && !suspended.contains_key(no))
            .map(|(no, _)| no)
    }

    /// Returns the plans without the tables dropped on the source, whose names new tables may reuse.
    pub(crate) fn existing_plans(&self) -> Vec<&TablePlan> {
        let suspended = &self.checkpoints.pending.apart.aside;
        let is_dropped = |no: &TableNo| {
            suspended
                .get(no)
                .is_some_and(|suspended| suspended.is_gone())
        };
        let existing = self.session.tables.iter().filter(|(no, _)| !is_dropped(no));
        existing.map(|(_, table)| &*table.plan).collect()
    }

    /// Returns the target definitions of the suspended tables.
    pub(crate) fn suspended_targets(&self) -> Arc<[TableSchema]> {
        let suspended = self.checkpoints.pending.apart.aside.keys();
        let plans = suspended.filter_map(|no| self.plan(*no));
        plans.map(|plan| plan.target.clone()).collect()
    }

    /// Returns whether any change is buffered or uncommitted.
    pub(crate) fn has_work(&self) -> bool {
        self.session.in_transaction
            || self.is_committing()
            || self.cascades.has_pending()
            || self.nets.values().any(|net| !net.is_empty())
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.session.in_transaction
    }

    /// Returns whether the buffer must be committed at the end of the source transaction.
    pub(crate) fn is_full(&self) -> bool {
        if self.keeps_transactions {
            return self.session.uncommitted_bytes >= limits::APPLY_BUFFER_BYTES;
        }
        self.session.in_transaction
            || self.bytes >= limits::APPLY_BUFFER_BYTES
            || self.rows >= limits::APPLY_BUFFER_ROWS
            || self.nets.len() >= BATCH_TABLES_MAX
    }

    /// Returns how long a lagging task gathers this batch. Each table adds a millisecond, because
    /// the target parses and plans its statements however few rows they have.
    pub(crate) fn linger(&self) -> Duration {
        Duration::from_millis(limits::FOLLOW_LINGER_MS + self.nets.len() as u64)
    }

    /// Returns whether to commit now. An incremental backup waits until it can write a large file.
    pub(crate) fn should_commit(&self) -> bool {
        self.has_work() && (!self.keeps_transactions || self.is_full())
    }

    /// Returns whether the pending position covers all rows that were read ahead of the log.
    pub(crate) fn covers_rereads(&self) -> bool {
        self.rereader.is_covered_by(self.pending().position.order)
    }

    /// Buffers an event other than a schema change.
    pub(crate) async fn add_event(
        &mut self,
        source: &dyn Connector,
        event: ChangeEvent,
    ) -> Result<()> {
        match event {
            ChangeEvent::Begin(origin) => self.begin_transaction(source, &origin)?,
            ChangeEvent::Rows(batch) => self.add_batch(source, batch).await?,
            ChangeEvent::Commit { position, at } => self.end_transaction(position, at).await?,
            ChangeEvent::Idle { position } => self.advance(position),
            ChangeEvent::Drift(_) => {}
        }
        Ok(())
    }

    fn begin_transaction(
        &mut self,
        source: &dyn Connector,
        origin: &SourceTransaction,
    ) -> Result<()> {
        self.rereader.begin_transaction(source, origin)?;
        self.keyless.begin_transaction(origin);
        self.cascades.order = origin.order;
        Ok(())
    }

    /// Ends the source transaction, which committed at `position` with the timestamp `logged_at`.
    async fn end_transaction(&mut self, position: Position, logged_at: Millis) -> Result<()> {
        if !self.deferred.is_empty() {
            Box::pin(self.release_held_rows()).await?;
        }
        self.partial_table = None;
        let committed_at = self.checkpoints.commit_time(logged_at);
        if self.keeps_transactions {
            self.flush().await?;
            let mut applier = self.session.applier.lock().await;
            applier.end_source_transaction(&position, committed_at);
        }
        self.checkpoints.record_transaction(position, committed_at);
        Ok(())
    }

    /// Advances over a part of the log that has no changes to apply.
    pub(crate) fn advance(&mut self, position: Position) {
        self.checkpoints.advance(position);
        self.rereader
            .advance(self.checkpoints.pending.position.order);
    }

    /// Returns whether many partial updates would each scan their table, whose unique key gets its
    /// index only after the replay. Their rows can be copied from the replay's snapshot instead.
    fn patches_would_scan(&self, changes: &NetChanges) -> bool {
        let lacks_index =
            |plan: &TablePlan| plan.rule.is_none() && plan.target.primary_key.is_empty();
        changes.patches.len() > UNINDEXED_PATCHES_MAX
            && !self.strict
            && !changes.strict
            && !self.checkpoints.is_for_archive()
            && !self.displaces
            && self.plan(changes.table).is_some_and(lacks_index)
    }

    /// Removes and returns the net changes of all tables.
    fn take_batch(&mut self) -> (Vec<TableChanges>, BatchSummary) {
        let (mut batch, mut summary) = (Vec::new(), BatchSummary::default());
        for (no, mut net) in std::mem::take(&mut self.nets) {
            if net.is_empty() {
                continue;
            }
            let (mut all, table) = (net.take_changes(), &self.session.tables[&no]);
            all.lacks_indexes = !self.strict;
            let changes = &mut all.net;
            if self.patches_would_scan(changes) {
                let keys: Vec<RowKey> = changes.patches.drain(..).map(|patch| patch.key).collect();
                for cell in keys.iter().flatten() {
                    changes.deletes.push(cell);
                }
                summary.replaced.push((no, keys));
            }
            summary.written_rows += (changes.inserts.rows() + all.updates.rows()) as u64;
            summary.written_bytes += (changes.inserts.bytes() + all.updates.bytes()) as u64;
            if (!changes.patches.is_empty() || self.cascades.affects(no))
                && !self.ordered_tables.contains(&no)
            {
                summary.reordered.insert(no);
            }
            // A copy by page ranges can miss any updated row, even if its key did not change.
            let by_pages = table.plan.split.reads_live_pages();
            let may_be_missed =
                !changes.strict && (by_pages || self.displaces || table.plan.has_filter());
            let patches = changes.patches.iter();
            for patch in patches.filter(|patch| patch.came || may_be_missed) {
                let keys = summary.required.entry(no).or_default();
                keys.insert(patch.key.clone(), table.key_after(patch));
            }
            batch.push(all);
        }
        self.session.uncommitted_bytes += std::mem::take(&mut self.bytes);
        self.rows = 0;
        (batch, summary)
    }

    /// Counts the rows of a batch that succeeded, or attributes its error to a table.
    fn record_outcome<T>(&mut self, summary: &BatchSummary, outcome: BatchResult<T>) -> Result<T> {
        let failed = match outcome {
            Ok(value) => {
                let meter = self.session.meter;
                meter.add_rows(summary.written_rows, summary.written_bytes);
                return Ok(value);
            }
            Err(failed) => failed,
        };
        let Some(no) = failed.table else {
            return Err(failed.into());
        };
        if failed.error.class == ErrorClass::Permanent && summary.reordered.contains(&no) {
            self.order_conflict = Some(no);
        }
        Err(self.session.table_error(no, failed.into()))
    }

    /// Writes the buffered changes to the target transaction without committing it.
    async fn flush(&mut self) -> Result<()> {
        self.wait_for_commit().await?;
        let (mut batch, summary) = self.take_batch();
        for changes in &mut batch {
            changes.is_partial = self.partial_table == Some(changes.net.table) && !self.displaces;
        }
        // Unboxed, this future would be part of those that are created for every change.
        Box::pin(self.write_batch(batch, summary)).await
    }

    /// Applies a batch, followed by the re-read values and foreign key actions that depend on it.
    async fn write_batch(
        &mut self,
        mut batch: Vec<TableChanges>,
        summary: BatchSummary,
    ) -> Result<()> {
        fault_injection::point(Fault::FollowBeforeApply).await?;
        let truncated =
            Box::pin(foreign_rows::protect(self.ctx, &self.session, &mut batch)).await?;
        let applied = self.session.apply_batch(batch).await;
        let (mut missing, mut entered) = (Vec::new(), Vec::new());
        for (no, keys) in self.record_outcome(&summary, applied)? {
            let required = keys
                .iter()
                .filter_map(|key| summary.required.get(&no)?.get(key));
            let keys = Vec::from_iter(required.cloned());
            match self.plan(no).is_some_and(TablePlan::has_filter) {
                _ if keys.is_empty() => {}
                true => entered.push((no, keys)),
                false => missing.push((no, keys)),
            }
        }
        let checking = foreign_rows::check_truncated(self.ctx, &self.session, &truncated);
        Box::pin(checking).await?;
        missing.extend(summary.replaced);
        self.rereader.flush(&mut self.session, missing).await?;
        if !entered.is_empty() {
            Box::pin(self.copy_entered_rows(entered)).await?;
        }
        if self.cascades.has_pending() {
            let actions = self.cascades.take_pending();
            Box::pin(self.cascade_writer().run(actions)).await?;
            let written = std::mem::take(&mut self.cascades.written_text);
            Box::pin(text_keys::check(&mut self.cascade_writer(), written)).await?;
        }
        self.rereader.release_passed_snapshot();
        fault_injection::point(Fault::FollowAfterApply).await
    }

    /// Copies rows that entered their table's filter through an update that omitted some values.
    async fn copy_entered_rows(&mut self, keys: Vec<(TableNo, Vec<RowKey>)>) -> Result<()> {
        let connector = self.ctx.source()?;
        let source = connector.change_log()?;
        if let Some(snapshot) = self.rereader.open_snapshot(source).await? {
            self.rereader.switch_snapshot(snapshot);
            source.log_end().await?;
        }
        self.rereader.flush(&mut self.session, keys).await
    }

    /// Starts committing the buffered changes together with the checkpoint. Until
    /// [`Self::finish_commit`], the buffer may only be given further events.
    pub(crate) async fn start_commit(&mut self) -> Result<()> {
        self.wait_for_commit().await?;
        let started = Instant::now();
        let size = (self.checkpoints.uncommitted_rows(), self.bytes as u64);
        let (mut batch, mut summary) = self.take_batch();
        if !summary.required.is_empty()
            || !summary.replaced.is_empty()
            || self.rereader.has_scheduled()
            || foreign_rows::are_at_risk(&self.session, &batch)
            || self.cascades.has_pending()
        {
            // Further changes depend on the result, so they cannot share the batch's request.
            self.write_batch(std::mem::take(&mut batch), std::mem::take(&mut summary))
                .await?;
        }
        self.rereader.release_passed_snapshot();
        self.rereader.forget_source_keys();
        let (lanes, checkpoint) = self.checkpoints.pending_lanes()?;
        let applier = Arc::clone(&self.session.applier).lock_owned().await;
        let commit = BackgroundCommit::start(applier, batch, checkpoint, lanes);
        self.session.in_transaction = false;
        self.session.uncommitted_bytes = 0;
        let duration = started.elapsed();
        self.committing = Some(Box::new((commit, summary, CommitCost { duration, size })));
        Ok(())
    }

    /// Waits until no commit is in progress. Cancel safe.
    pub(crate) async fn wait_for_commit(&mut self) -> Result<()> {
        let Some(committing) = &mut self.committing else {
            return Ok(());
        };
        let waiting = committing.0.wait();
        let outcome = self.session.meter.timed(WaitOn::Target, waiting).await;
        if let Some(committing) = self.committing.take() {
            let (commit, summary, mut cost) = *committing;
            cost.duration += self.record_outcome(&summary, outcome)?;
            self.checkpoints.record_committed(commit.checkpoint);
            self.committed = Some(cost);
        }
        Ok(())
    }

    /// Waits for the last commit that was started, and returns its cost once.
    pub(crate) async fn finish_commit(&mut self) -> Result<Option<CommitCost>> {
        self.wait_for_commit().await?;
        Ok(self.committed.take())
    }

    /// Fails if the session could not commit. With work pending, the next commit shows that instead.
    pub(crate) async fn check_session(&mut self) -> Result<()> {
        if self.has_work() {
            return Ok(());
        }
        self.session.applier.lock().await.check_writable().await
    }

    /// Commits a checkpoint after a DDL statement. Later changes need a new buffer.
    pub(crate) async fn commit_ddl(&mut self, to: &Position) -> Result<()> {
        self.advance(to.clone());
        self.checkpoints.commit(&mut self.session).await
    }

    /// Returns the final checkpoint once all changes up to the end position are committed.
    pub(crate) async fn finish(&mut self) -> Result<Checkpoint> {
        if self.checkpoints.pending.clock != self.checkpoint().clock {
            // An archive records the later end time even if nothing changed since the last attempt.
            self.checkpoints.commit(&mut self.session).await?;
        }
        Ok(self.checkpoint().clone())
    }
}
