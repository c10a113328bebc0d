//! Deletes and inserts the rows of a repair. Rows are selected by key hash and read a bounded
//! number of bytes at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::limits::{REPAIR_BYTES, REPAIR_ROWS};
use common::cdc::net_changes::NetChanges;
use common::protocol::lease::WorkUnit;
use common::row::batch::RowBatch;
use common::throttle::MonitoredSide;
use common::verify::checksum::RowHashes;
use common::verify::row_diff::RowMismatch;
use connector_base::{ApplierRequest, Error, Result, TargetApplier};
use tokio::time::Instant;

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
            tables: ctx.plan()?.tables.clone(),
            current: ctx.lease_check(),
        };
        let mut applier = ctx.target()?.writable()?.applier(work).await?;
        applier.begin().await?;
        Ok(RepairWriter {
            range,
            table,
            applier,
            rows: 0,
            work_time: Duration::ZERO,
            written: (0, 0),
        })
    }

    /// Deletes or inserts the given rows. Each read finishes before any write, because an SQLite
    /// reader would block the commit.
    pub async fn run(
        &mut self,
        kind: RepairOperation,
        mismatches: impl Iterator<Item = &RowMismatch>,
    ) -> Result<()> {
        let mut remaining: BTreeMap<u128, u64> = BTreeMap::new();
        for mismatch in mismatches {
            *remaining.entry(mismatch.key).or_default() += mismatch.copies;
        }
        while !remaining.is_empty() {
            let found = read_wanted_rows(self.range, kind, &mut remaining).await?;
            if found.is_empty() {
                // The rows were deleted meanwhile. The next comparison reports any remaining
                // differences.
                break;
            }
            for batch in found {
                self.apply(kind, batch).await?;
            }
        }
        Ok(())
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
            RepairOperation::Insert => (RowBatch::new(keys), batch),
        };
        let changes = NetChanges {
            table: self.table,
            truncate: false,
            deletes,
            inserts,
            patches: Vec::new(),
            strict: true,
        };
        let started = Instant::now();
        self.applier.apply(changes).await?;
        self.work_time += started.elapsed();
        if self.rows >= REPAIR_ROWS {
            self.commit().await?;
        }
        Ok(())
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

/// Reads the wanted number of rows for each key hash, up to a byte limit, and removes them from
/// `remaining`.
async fn read_wanted_rows(
    range: &RangeReader<'_>,
    kind: RepairOperation,
    remaining: &mut BTreeMap<u128, u64>,
) -> Result<Vec<RowBatch>> {
    let mut hasher = range.hasher();
    let columns: Vec<usize> = match (kind, hasher.key_places()) {
        (RepairOperation::Insert, _) | (RepairOperation::Delete, []) => {
            (0..hasher.width()).collect()
        }
        (RepairOperation::Delete, key) => key.to_vec(),
    };
    let side = match kind {
        RepairOperation::Delete => MonitoredSide::Target,
        RepairOperation::Insert => MonitoredSide::Source,
    };
    let mut found = Vec::new();
    let mut pending = RowBatch::new(columns.len());
    let mut bytes = 0;
    let mut keep = |row: RowHashes, cells: &[Option<&[u8]>]| {
        let Some(copies) = remaining.get_mut(&row.key).filter(|_| bytes < REPAIR_BYTES) else {
            return;
        };
        *copies -= 1;
        if *copies == 0 {
            remaining.remove(&row.key);
        }
        for at in &columns {
            match cells[*at] {
                Some(cell) => pending.push(cell),
                None => pending.push_null(),
            }
        }
        if pending.is_full() {
            bytes += pending.bytes();
            found.push(std::mem::replace(
                &mut pending,
                RowBatch::new(columns.len()),
            ));
        }
    };
    range
        .for_each_batch(side, |batch| hasher.each(batch, &mut keep))
        .await?;
    if !pending.is_empty() {
        found.push(pending);
    }
    Ok(found)
}
