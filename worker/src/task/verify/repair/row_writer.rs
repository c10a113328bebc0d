//! Deletes, updates and inserts the rows of a repair through the CDC applier, which is fenced.

use std::time::Duration;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::limits::REPAIR_ROWS;
use common::cdc::net_changes::TableChanges;
use common::plan::TablePlan;
use common::plan::scope::RowScope;
use common::protocol::lease::WorkUnit;
use common::row::batch::RowBatch;
use common::schema::log_gap::LogGap;
use common::throttle::MonitoredSide;
use connector_base::api::applier_tables::ApplierTables;
use connector_base::shared::recovery::change_pipeline::statement::split_rows;
use connector_base::{ApplierRequest, Error, Result, TargetApplier};
use tokio::time::Instant;

use super::staged_rows::{RowFile, next_batch};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::DisplacingApplier;
use crate::task::verify::hash_spool::HashSpool;
use crate::task::verify::range_hashing::RangeReader;

/// The operation that a repair applies to rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RepairOperation {
    Delete,
    /// Each batch of updates is committed, so that a deferred constraint rejects the right batch.
    Update,
    /// Updates rows that may take unique values from the rows of later batches, in one transaction.
    Exchange,
    Insert,
}

/// Writes the repairs of one range, and tracks the size of the open transaction.
pub(super) struct RepairWriter<'a> {
    ctx: &'a TaskContext,
    table: TablePlan,
    scope: RowScope,
    lane: u32,
    /// The columns that identify a row: its key, or else all columns.
    identity: Vec<usize>,
    width: usize,
    /// `None` before the first write and after an error.
    applier: Option<Box<dyn TargetApplier>>,
    /// Whether the target's rows must still be as they were compared.
    strict: bool,
    displaces: bool,
    /// Whether a row that the source has must never be deleted in one transaction and inserted in
    /// another. That would lose its target-only values, or the row if another writer's row rejects it.
    pub keeps_rows: bool,
    /// Time spent in the open transaction. `written` holds its rows and bytes.
    work_time: Duration,
    written: (u64, u64),
}

impl<'a> RepairWriter<'a> {
    pub(super) fn new(range: &RangeReader<'a>, lane: u32) -> RepairWriter<'a> {
        let (ctx, hasher) = (range.ctx, range.hasher());
        let mut table = range.table.clone();
        // Reverse replication writes to the original table.
        let inherited = ctx.plan().ok().map(|plan| &plan.strategy.assigned_log_gaps);
        table.target.non_transactional = table.target.keeps_storage_engine()
            || inherited.and_then(|gaps| gaps.get(&table.source.full_name()))
                == Some(&LogGap::NonTransactional);
        RepairWriter {
            ctx,
            table,
            scope: range.scope.target.clone(),
            lane,
            identity: match hasher.key_places() {
                [] => (0..hasher.width()).collect(),
                key => key.to_vec(),
            },
            width: hasher.width(),
            applier: None,
            strict: true,
            displaces: false,
            keeps_rows: true,
            work_time: Duration::ZERO,
            written: (0, 0),
        }
    }

    /// Tolerates what the repairs of other parts do to this one, if they read the source at other
    /// times: a row may be gone, and its key or unique values taken. The table must have a key.
    pub(crate) fn for_changing_source(mut self, displaces: bool, keeps_rows: bool) -> Self {
        // In a shared table, the holder of a unique value may be outside the job's scope.
        self.displaces = displaces && !keeps_rows && self.scope.is_all();
        self.keeps_rows = keeps_rows;
        self.strict = false;
        self
    }

    /// Returns whether rows may be updated in place, which relies on undoing rejected updates.
    pub(crate) fn can_update(&self) -> bool {
        !self.table.target.non_transactional
    }

    /// Stops the earlier owners of the lane from writing.
    pub(super) async fn fence(&mut self) -> Result<()> {
        self.applier = Some(Box::pin(self.take_applier()).await?);
        Ok(())
    }

    async fn take_applier(&mut self) -> Result<Box<dyn TargetApplier>> {
        if let Some(applier) = self.applier.take() {
            return Ok(applier);
        }
        let ctx = self.ctx;
        let WorkUnit::Task(task) = ctx.lease.unit else {
            let what = format!(
                "a repair requires a task lease, but work unit {} is a partition",
                ctx.lease.unit
            );
            return Err(Error::permanent(Code::Internal, what));
        };
        let work = ApplierRequest {
            job: ctx.job.uid.clone(),
            task,
            epoch: ctx.lease.epoch,
            lane: self.lane,
            tables: vec![self.table.clone()],
            current: ctx.lease_check(),
        };
        let mut applier = ctx.target()?.writable()?.applier(work).await?;
        if let Some(predicate) = self.scope.predicate() {
            applier.restrict(TableNo(0), predicate.clone());
        }
        applier.begin().await?;
        if self.displaces {
            let tables = ApplierTables::Owned(vec![self.table.clone()]);
            applier = Box::new(DisplacingApplier::new(applier, tables));
        }
        Ok(applier)
    }

    pub(super) async fn write_all(
        &mut self,
        operation: RepairOperation,
        rows: &mut RowFile,
        locations: &HashSpool,
    ) -> Result<()> {
        let mut locations = locations.cursor();
        while let Some(batch) = next_batch(&mut locations).await? {
            self.write(operation, rows.read(&batch)?).await?;
        }
        Ok(())
    }

    /// Writes one batch. An error rolls back the open transaction, and leaves the writer usable.
    pub(super) async fn write(
        &mut self,
        operation: RepairOperation,
        batch: RowBatch,
    ) -> Result<()> {
        self.written.0 += batch.rows() as u64;
        self.written.1 += batch.bytes() as u64;
        // The applier knows only this table.
        let mut changes =
            TableChanges::new(TableNo(0), self.identity.len(), self.width, self.strict);
        let (keys, is_partial) = (self.keys_of(&batch), operation == RepairOperation::Exchange);
        changes.is_partial = is_partial;
        match operation {
            RepairOperation::Delete => changes.net.deletes = keys,
            // A row that the job does not own may have the key. So may another row on an inactive side,
            // under its collation.
            RepairOperation::Insert
                if self.strict
                    || (self.keeps_rows && self.ctx.job.spec.is_reverse())
                    || matches!(self.scope, RowScope::Unknown | RowScope::Evaluated) =>
            {
                (changes.net.strict, changes.net.inserts) = (true, batch);
            }
            RepairOperation::Insert => (changes.net.deletes, changes.net.inserts) = (keys, batch),
            RepairOperation::Update | RepairOperation::Exchange => {
                (changes.updated_keys, changes.updates) = (keys, batch);
            }
        }
        let (mut applier, started) = (Box::pin(self.take_applier()).await?, Instant::now());
        let applied = applier.apply_changes(vec![changes], None).await;
        applied.map_err(|error| self.advise(error.into()))?;
        self.applier = Some(applier);
        self.work_time += started.elapsed();
        if operation == RepairOperation::Update || (self.written.0 >= REPAIR_ROWS && !is_partial) {
            self.commit().await?;
        }
        Ok(())
    }

    /// Replaces the advice to correct a conflicting row, which may belong to another writer.
    fn advise(&self, mut error: Error) -> Error {
        if error.failure.code == Code::ReplayMismatch && !self.scope.is_all() {
            let fix = "if a row outside the job's scope has this key or unique value, change the \
                 value on the source; then resume the job or repeat the repair";
            error.failure.fixes = vec![fix.to_owned()];
        } else if error.failure.code == Code::ReplayMismatch && !self.ctx.job.spec.moves_rows() {
            let fix = "another target row may have this unique value: verify again, and repair without --only";
            error.failure.fixes = vec![fix.to_owned()];
        }
        error
    }

    fn keys_of(&self, batch: &RowBatch) -> RowBatch {
        let mut keys = RowBatch::new(self.identity.len());
        for row in split_rows(batch) {
            for at in &self.identity {
                match row[*at] {
                    Some(cell) => keys.push(cell),
                    None => keys.push_null(),
                }
            }
        }
        keys
    }

    /// Commits the deletions of a resync, whose other parts may need the unique values even if this
    /// part's inserts are rejected. Without a replay, a rejected part must keep its rows, unless they
    /// may have moved to another shard.
    pub(crate) async fn release_unique_values(&mut self) -> Result<()> {
        if self.strict && !self.ctx.plan()?.merges_shard(&self.ctx.job.spec) {
            Ok(())
        } else {
            self.commit().await
        }
    }

    /// Commits, and then waits as throttling requires, while no row is locked.
    pub(super) async fn commit(&mut self) -> Result<()> {
        let size = std::mem::take(&mut self.written);
        let Some(mut applier) = self.applier.take_if(|_| size.0 > 0) else {
            return Ok(());
        };
        let started = Instant::now();
        applier.commit(&[]).await?;
        self.applier = Some(applier);
        let worked = std::mem::take(&mut self.work_time) + started.elapsed();
        self.ctx
            .wait_for_throttle(worked, &[MonitoredSide::Target], size)
            .await;
        Ok(())
    }
}
