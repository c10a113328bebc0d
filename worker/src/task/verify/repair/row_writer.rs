//! Deletes and inserts the rows of a repair.

use std::time::Duration;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::limits::REPAIR_ROWS;
use common::cdc::net_changes::NetChanges;
use common::protocol::lease::WorkUnit;
use common::row::batch::RowBatch;
use common::throttle::MonitoredSide;
use common::verify::DifferenceKind;
use common::verify::row_diff::RowMismatch;
use connector_base::api::applier_tables::ApplierTables;
use connector_base::shared::recovery::change_pipeline::statement::split_rows;
use connector_base::{ApplierRequest, Error, Result, TargetApplier};
use tokio::time::Instant;

use super::staged_rows::RowFile;
use crate::task::cdc::DisplacingApplier;
use crate::task::verify::hash_spool::{HashSpool, SpoolCursor};
use crate::task::verify::range_hashing::RangeReader;

/// The operation that a repair applies to rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairOperation {
    /// Deletes rows from the target.
    Delete,
    /// Inserts source rows into the target.
    Insert,
}

/// Writes the repairs of one range through an applier, and tracks the size of the open transaction.
pub struct RepairWriter<'a, 'b> {
    range: &'a RangeReader<'b>,
    table: TableNo,
    applier: Box<dyn TargetApplier>,
    /// Whether the target's rows must still be as they were compared.
    strict: bool,
    rows: u64,
    /// Time spent writing since the last throttle wait. `written` holds the rows and bytes of the
    /// same period.
    work_time: Duration,
    written: (u64, u64),
}

impl<'a, 'b> RepairWriter<'a, 'b> {
    pub async fn open(
        range: &'a RangeReader<'b>,
        table: TableNo,
        number: u32,
    ) -> Result<RepairWriter<'a, 'b>> {
        let ctx = range.ctx;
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
            lane: number,
            tables: vec![ctx.table(table)?],
            current: ctx.lease_check(),
        };
        let mut applier = ctx.target()?.writable()?.applier(work).await?;
        applier.begin().await?;
        Ok(RepairWriter {
            range,
            // The applier knows only this table.
            table: TableNo(0),
            applier,
            strict: true,
            rows: 0,
            work_time: Duration::ZERO,
            written: (0, 0),
        })
    }

    /// Tolerates what the repairs of other parts do to this one, if they read the source at other
    /// times: a row may be gone, and its key or unique values taken. The table must have a key.
    pub fn for_changing_source(mut self, displaces: bool) -> Self {
        if displaces {
            let tables = ApplierTables::Owned(vec![self.range.table.clone()]);
            self.applier = Box::new(DisplacingApplier::new(self.applier, tables));
        }
        self.strict = false;
        self
    }

    /// Deletes or inserts the staged rows that `mismatches` call for, in the order in which they were
    /// read. A row that was deleted before it could be staged is left to the next comparison.
    pub async fn run(
        &mut self,
        kind: RepairOperation,
        mismatches: &[RowMismatch],
        rows: &mut RowFile,
        index: &mut SpoolCursor<'_>,
    ) -> Result<()> {
        let unaffected = match kind {
            RepairOperation::Delete => DifferenceKind::Missing,
            RepairOperation::Insert => DifferenceKind::Extra,
        };
        let mut locations = HashSpool::default();
        for mismatch in mismatches {
            if mismatch.class == unaffected {
                continue;
            }
            for _ in 0..mismatch.copies {
                if let Some([_, offset, length]) = index.next_with_key(mismatch.key).await? {
                    locations.push([offset, length, length]);
                }
            }
        }
        let locations = locations.into_sorted(|_| true).await?;
        let mut locations = locations.cursor();
        loop {
            let mut batch = RowBatch::new(rows.columns);
            while !batch.is_full()
                && let Some([offset, length, _]) = locations.next().await?
            {
                rows.append_to(&mut batch, offset, length)?;
            }
            if batch.is_empty() {
                return Ok(());
            }
            self.apply(kind, batch).await?;
        }
    }

    async fn apply(&mut self, kind: RepairOperation, batch: RowBatch) -> Result<()> {
        let key = self.range.hasher().key_places().len();
        let width = self.range.hasher().width();
        let keys = if key == 0 { width } else { key };
        let (rows, bytes) = (batch.rows() as u64, batch.bytes() as u64);
        self.rows += rows;
        self.written = (self.written.0 + rows, self.written.1 + bytes);
        let (deletes, inserts) = match kind {
            RepairOperation::Delete => (batch, RowBatch::new(width)),
            RepairOperation::Insert if self.strict => (RowBatch::new(keys), batch),
            RepairOperation::Insert => (self.keys_of(&batch), batch),
        };
        let changes = NetChanges {
            table: self.table,
            truncate: false,
            deletes,
            inserts,
            patches: Vec::new(),
            strict: self.strict,
        };
        let started = Instant::now();
        self.applier.apply(changes).await?;
        self.work_time += started.elapsed();
        if self.rows >= REPAIR_ROWS {
            self.commit().await?;
        }
        Ok(())
    }

    fn keys_of(&self, batch: &RowBatch) -> RowBatch {
        let hasher = self.range.hasher();
        let mut keys = RowBatch::new(hasher.key_places().len());
        for row in split_rows(batch) {
            for at in hasher.key_places() {
                match row[*at] {
                    Some(cell) => keys.push(cell),
                    None => keys.push_null(),
                }
            }
        }
        keys
    }

    pub async fn commit(&mut self) -> Result<()> {
        if self.rows > 0 {
            let started = Instant::now();
            self.applier.commit(&[]).await?;
            self.work_time += started.elapsed();
        }
        self.rows = 0;
        Ok(())
    }

    /// Waits as throttling requires for the rows written. Call it only after a whole chunk is
    /// committed, when no row is locked or awaiting reinsertion.
    pub async fn throttle(&mut self) {
        let worked = std::mem::take(&mut self.work_time);
        let size = std::mem::take(&mut self.written);
        let sides = [MonitoredSide::Target];
        self.range.ctx.wait_for_throttle(worked, &sides, size).await;
    }
}
