//! Deletes and inserts the rows of a repair. Rows are selected by key hash and read a bounded
//! number of bytes at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use common::change::net::NetChanges;
use common::code::Code;
use common::epoch::Unit;
use common::id::TableNo;
use common::limits::{REPAIR_BYTES, REPAIR_ROWS};
use common::throttle::End;
use common::value::RowBatch;
use common::verify::fold::Hashes;
use common::verify::pair::Suspect;
use tokio::time::Instant;

use crate::connector::{ApplyWork, Error, Result, TargetApplier};
use crate::task::examine::range::Range;

/// The operation that a repair applies to rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Deletes rows from the target.
    Delete,
    /// Inserts source rows into the target.
    Insert,
}

/// Writes the repairs of one range through an applier, and tracks the size of the open transaction.
pub struct Moved<'a, 'b> {
    range: &'a Range<'b>,
    table: TableNo,
    applier: Box<dyn TargetApplier>,
    rows: u64,
    /// Time spent writing since the last throttle wait. `written` holds the rows and bytes of the
    /// same period.
    worked: Duration,
    written: (u64, u64),
}

impl<'a, 'b> Moved<'a, 'b> {
    pub async fn open(range: &'a Range<'b>, table: TableNo, number: u32) -> Result<Moved<'a, 'b>> {
        let ctx = range.ctx;
        let Unit::Task(task) = ctx.lease.unit else {
            let what = format!("a repair requires a task lease, but work unit {} is a partition", ctx.lease.unit);
            return Err(Error::permanent(Code::Internal, what));
        };
        let work = ApplyWork {
            job: ctx.job.uid.clone(),
            task,
            epoch: ctx.lease.epoch,
            lane: number,
            tables: ctx.plan()?.tables.clone(),
            current: ctx.current(),
        };
        let mut applier = ctx.target()?.writable()?.applier(work).await?;
        applier.begin().await?;
        Ok(Moved {
            range,
            table,
            applier,
            rows: 0,
            worked: Duration::ZERO,
            written: (0, 0),
        })
    }

    /// Deletes or inserts the given rows. Each read finishes before any write, because an SQLite
    /// reader would block the commit.
    pub async fn run(
        &mut self,
        kind: Kind,
        suspects: impl Iterator<Item = &Suspect>,
    ) -> Result<()> {
        let mut wanted: BTreeMap<u128, u64> = BTreeMap::new();
        for suspect in suspects {
            *wanted.entry(suspect.key).or_default() += suspect.copies;
        }
        while !wanted.is_empty() {
            let found = collect(self.range, kind, &mut wanted).await?;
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

    async fn apply(&mut self, kind: Kind, batch: RowBatch) -> Result<()> {
        let key = self.range.folder().key_places().len();
        let width = self.range.folder().width();
        let keys = if key == 0 { width } else { key };
        let (rows, bytes) = (batch.rows() as u64, batch.bytes() as u64);
        self.rows += rows;
        self.written = (self.written.0 + rows, self.written.1 + bytes);
        let (deletes, inserts) = match kind {
            Kind::Delete => (batch, RowBatch::new(width)),
            Kind::Insert => (RowBatch::new(keys), batch),
        };
        let changes = NetChanges {
            table: self.table,
            truncate: false,
            deletes,
            inserts,
            patches: Vec::new(),
            strict: true,
        };
        let began = Instant::now();
        self.applier.apply(changes).await?;
        self.worked += began.elapsed();
        if self.rows >= REPAIR_ROWS {
            self.commit().await?;
        }
        Ok(())
    }

    pub async fn commit(&mut self) -> Result<()> {
        if self.rows > 0 {
            let began = Instant::now();
            self.applier.commit(&[]).await?;
            self.worked += began.elapsed();
        }
        self.rows = 0;
        Ok(())
    }

    /// Waits as throttling requires for the rows written. Call it only after a whole chunk is
    /// committed, when no row is locked or awaiting reinsertion.
    pub async fn rest(&mut self) {
        let worked = std::mem::take(&mut self.worked);
        let size = std::mem::take(&mut self.written);
        let ends = [End::Target];
        self.range.ctx.pass(worked, &ends, size).await;
    }
}

/// Reads the wanted number of rows for each key hash, up to a byte limit, and removes them from
/// `wanted`.
async fn collect(
    range: &Range<'_>,
    kind: Kind,
    wanted: &mut BTreeMap<u128, u64>,
) -> Result<Vec<RowBatch>> {
    let mut folder = range.folder();
    let places: Vec<usize> = match (kind, folder.key_places()) {
        (Kind::Insert, _) | (Kind::Delete, []) => (0..folder.width()).collect(),
        (Kind::Delete, key) => key.to_vec(),
    };
    let end = match kind {
        Kind::Delete => End::Target,
        Kind::Insert => End::Source,
    };
    let mut found = Vec::new();
    let mut pending = RowBatch::new(places.len());
    let mut bytes = 0;
    let mut keep = |row: Hashes, cells: &[Option<&[u8]>]| {
        let Some(copies) = wanted.get_mut(&row.key).filter(|_| bytes < REPAIR_BYTES) else {
            return;
        };
        *copies -= 1;
        if *copies == 0 {
            wanted.remove(&row.key);
        }
        for at in &places {
            match cells[*at] {
                Some(cell) => pending.push(cell),
                None => pending.push_null(),
            }
        }
        if pending.is_full() {
            bytes += pending.bytes();
            found.push(std::mem::replace(&mut pending, RowBatch::new(places.len())));
        }
    };
    range
        .batches(end, |batch| folder.each(batch, &mut keep))
        .await?;
    if !pending.is_empty() {
        found.push(pending);
    }
    Ok(found)
}
