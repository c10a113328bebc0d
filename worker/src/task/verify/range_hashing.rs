//! Reads and hashes one key range of a table on the source or the target. A read succeeds only if
//! it returns as many rows as the server counts in the same transaction.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::plan::TablePlan;
use common::plan::data_loss::{Loss, PossibleLoss};
use common::plan::scope::TableScope;
use common::row::batch::RowBatch;
use common::row::digest::{Digest, RowHasher};
use common::schema::{CanonicalType, CellForm, Column, Engine, KeyBound, KeyRange};
use common::schema::{RangeKey, RangeKind};
use common::spec::job::{JobPurpose, JobSpec};
use common::throttle::MonitoredSide;
use common::transform::OriginalValues;
use common::verify::checksum::{CellEncoding, RowChecksummer, RowHashes, cell_encoding};
use common::verify::row_diff::RowMismatch;
use common::verify::{DifferenceKind, split};
use connector_base::api::snapshot::Snapshot;
use connector_base::{Error, MemoryReservation, ReadRequest, Result, SourceReader};
use tokio::time::Instant;

use super::mismatch_list::MismatchList;
use super::throttled_range_reader::RangeScan;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::merged_shard::MergedShard;
use crate::task::copy::row_digest::DigestBuilder;
use crate::task::copy::{read_ahead, transforming_reader};
use crate::task::row_scope;

/// Number of times that a range without a snapshot is read again before a row count mismatch is an
/// error.
const RECOUNTS: usize = 8;

/// How the target's rows are hashed.
#[derive(Clone)]
pub(crate) enum TargetHashing {
    /// Like the source's rows.
    Normalized,
    /// So that they match no source row, and all rows differ.
    Distrusted,
    /// By the bytes at these positions, for a comparison with other target rows. `None` stands for
    /// NULL, and an empty key for the whole row.
    Exact {
        columns: Vec<Option<usize>>,
        key: Vec<usize>,
    },
}

/// Reads the same key ranges of one table from source and target in a comparable format.
#[derive(Clone)]
pub(crate) struct RangeReader<'a> {
    pub ctx: &'a TaskContext,
    pub table: TablePlan,
    /// Rows that are known to be outside this scope are not read.
    pub scope: TableScope,
    range_key: RangeKey,
    ranges: Vec<KeyRange>,
    key: Vec<String>,
    /// SQL conditions that limit the source and the target to the same keys.
    pub key_conditions: Option<[String; 2]>,
    /// Rate limit in rows per second, for both sides combined.
    rows_per_second: Option<u64>,
    /// Whether the source is read in a snapshot with a known log position.
    pub pinned: bool,
    /// Whether the target counts its rows too. In a migration, rows that its reader loses are reported
    /// as missing.
    pub counts_target: bool,
    /// The snapshot in which the source is read instead of its current rows.
    pub snapshot: Option<Arc<dyn Snapshot>>,
    /// If not empty, the source's rows are these columns' ranges in the job's snapshot.
    pub snapshot_parts: Vec<(RangeKey, Vec<KeyRange>)>,
    /// Receives the digest of each source read, as the copy computes it.
    pub source_digests: Option<Arc<Mutex<Vec<Digest>>>>,
    pub target_hashing: TargetHashing,
    /// Set while reverse replication syncs a table that was copied with an accepted loss.
    pub originals: Option<Arc<OriginalValues>>,
    /// Further columns to read from the target, which follow the compared ones in each row.
    pub target_only_columns: Vec<Column>,
}

impl<'a> RangeReader<'a> {
    pub(crate) fn whole_table(ctx: &'a TaskContext, table: TablePlan) -> Result<RangeReader<'a>> {
        RangeReader::new(ctx, table, RangeKey::default(), Vec::new(), None)
    }

    pub(crate) fn new(
        ctx: &'a TaskContext,
        table: TablePlan,
        range_key: RangeKey,
        ranges: Vec<KeyRange>,
        rows_per_second: Option<u64>,
    ) -> Result<RangeReader<'a>> {
        let key = table.change_key();
        Ok(RangeReader {
            ctx,
            scope: row_scope::table_scope(ctx, &table)?,
            table,
            range_key,
            ranges,
            key,
            key_conditions: None,
            rows_per_second,
            pinned: false,
            counts_target: !ctx.job.spec.moves_rows(),
            snapshot: None,
            snapshot_parts: Vec::new(),
            source_digests: None,
            target_hashing: TargetHashing::Normalized,
            originals: None,
            target_only_columns: Vec::new(),
        })
    }

    /// Returns a reader that also compares the stored generated columns, if the table has any. It
    /// pairs rows by the same key hashes or, with `by_values`, by all their copied values.
    pub(crate) fn with_generated_values(&self, by_values: bool) -> Option<Box<RangeReader<'a>>> {
        let table = self.table.with_generated_values(&self.ctx.job.spec)?;
        let mut range = Box::new(RangeReader {
            table,
            ..self.clone()
        });
        if by_values || range.key.is_empty() {
            let copied = self.table.rows().copied_columns();
            range.key = copied.map(|column| column.name.clone()).collect();
        }
        Some(range)
    }

    /// Returns a reader of only the keys that `conditions` select on the source and the target.
    pub(super) fn with_keys(&self, conditions: [String; 2]) -> Box<RangeReader<'a>> {
        Box::new(RangeReader {
            key_conditions: Some(conditions),
            ..self.clone()
        })
    }

    /// Fails if the source has a row on the wrong shard, which the filter hides from a comparison.
    pub(crate) async fn check_placement(&self) -> Result<()> {
        let Some(shard) = MergedShard::of_table(self.ctx, &self.table)? else {
            return Ok(());
        };
        let rows = self.unfiltered_request(MonitoredSide::Source);
        shard.check_stored_rows(self.ctx, rows).await
    }

    pub(crate) fn hasher(&self) -> RowChecksummer {
        let encoding = cell_encoding(self.ctx.job.spec.source.engine(), self.table.form);
        let folder = RowChecksummer::new(self.table.rows(), self.table.form, encoding, &self.key);
        let verdicts = &self.table.columns;
        let unlike = (0..verdicts.len()).filter(|at| verdicts[*at].unlike);
        folder.holding(&self.table.held()).ignoring(unlike)
    }

    /// Returns whether other tasks are sure to compare further key ranges of the table.
    pub(crate) fn is_partial_key_range(&self) -> bool {
        let ranges = &self.ranges;
        let lacks_an_end = ranges.iter().all(|range| range.from.is_some())
            || ranges.iter().all(|range| range.until.is_some());
        !ranges.is_empty() && lacks_an_end && !self.is_hash_slice()
    }

    pub(crate) fn is_hash_slice(&self) -> bool {
        split::is_hash_split(&self.table, &self.range_key.columns)
    }

    /// Estimates the size of `rows` rows in bytes from the source's statistics.
    fn estimate_bytes(&self, rows: u64) -> u64 {
        let source = &self.table.source;
        rows.saturating_mul(source.bytes_estimate / source.rows_estimate.max(1))
    }

    pub(super) fn unfiltered_request(&self, end: MonitoredSide) -> ReadRequest {
        let mut request = match end {
            MonitoredSide::Source => {
                ReadRequest::source(&self.table, self.range_key.clone(), self.ranges.clone())
            }
            MonitoredSide::Target => {
                target_read_request(self.ctx, &self.table, &self.range_key, &self.ranges)
            }
        };
        let spec = &self.ctx.job.spec;
        if let Some(slices) = split::slice_conditions(
            spec,
            &self.table,
            end,
            &self.range_key.columns,
            &self.ranges,
        ) {
            request.key = RangeKey {
                columns: Vec::new(),
                kind: RangeKind::Conditions,
            };
            request.ranges = slices;
        }
        request
    }

    fn request(&self, end: MonitoredSide) -> ReadRequest {
        let scope = match end {
            MonitoredSide::Source => row_scope::source_condition(self.ctx, &self.scope),
            MonitoredSide::Target => row_scope::target_condition(&self.scope),
        };
        let keys = self
            .key_conditions
            .as_ref()
            .map(|conditions| &conditions[end as usize]);
        self.unfiltered_request(end).matching(match (scope, keys) {
            (Some(scope), Some(keys)) => Some(format!("({scope}) AND {keys}")),
            (scope, keys) => scope.or_else(|| keys.cloned()),
        })
    }

    /// Removes the extra target rows if they may belong to another writer.
    pub(super) async fn without_foreign_rows(&self, found: MismatchList) -> Result<MismatchList> {
        if !self.scope.target.is_unknown() {
            return Ok(found);
        }
        let own = |row: RowMismatch| (row.class != DifferenceKind::Extra).then_some(row);
        found.filter_map(own).await
    }

    /// Opens a reader on one side. The number of source rows that the job's filter excludes is
    /// added to `filtered`.
    async fn open(
        &self,
        end: MonitoredSide,
        part: usize,
        reservation: &MemoryReservation,
        filtered: Arc<AtomicU64>,
    ) -> Result<Box<dyn SourceReader>> {
        let mut request = self.request(end);
        request.portion = read_ahead::batch_size(self.ctx);
        request.room = reservation.clone();
        request.counted = end == MonitoredSide::Source || self.counts_target;
        if end == MonitoredSide::Target {
            for schema in [&mut request.table, &mut request.canonical] {
                schema.columns.extend_from_slice(&self.target_only_columns);
            }
            if request.counted && !self.ctx.job.spec.target.is_archive() {
                // The rows must equal the source's, whose NULLs are all counted. Each counted column
                // costs time, so the target counts only those that string functions may convert.
                for column in &mut request.canonical.columns {
                    column.nullable &= request.form == CellForm::Canonical
                        && matches!(column.canonical, CanonicalType::Text { .. });
                }
            }
            return self.ctx.target()?.read(request).await;
        }
        request.pinned = self.pinned;
        let transform = transforming_reader::compile_transform(self.ctx, &self.table)?;
        let (source, unit_throttle) = (self.ctx.source()?, Arc::clone(&self.ctx.throttle));
        let left_out = move |(rows, bytes)| {
            filtered.fetch_add(rows, Ordering::Relaxed);
            unit_throttle.record_filtered(rows, bytes);
        };
        if let Some(snapshot) = &self.snapshot {
            // The same range has just been read and counted.
            request.counted = false;
            let reader = snapshot.read(request).await?;
            return Ok(transforming_reader::with_rules(reader, transform, left_out));
        }
        if let Some((key, ranges)) = self.snapshot_parts.get(part).cloned() {
            let mut partition = ReadRequest::source(&self.table, key, ranges)
                .matching(row_scope::source_condition(self.ctx, &self.scope));
            (partition.portion, partition.room) = (request.portion, request.room);
            let opening =
                transforming_reader::read_for_copy(self.ctx, partition, transform, left_out)?;
            return Box::pin(opening).await;
        }
        transforming_reader::read_transformed(&*source, request, transform, left_out).await
    }

    /// Fails a read whose number of rows differs from the server's count, unless a concurrent write
    /// explains it.
    async fn reject_miscount(
        &self,
        end: MonitoredSide,
        reservation: &MemoryReservation,
        rows_read: u64,
        counted: u64,
    ) -> Result<()> {
        let (plan, mut request) = (self.ctx.plan()?, self.request(end));
        let (connector, facts, side) = match end {
            MonitoredSide::Source => (self.ctx.source()?, &plan.source, "source"),
            MonitoredSide::Target => (self.ctx.target()?, &plan.target, "target"),
        };
        let what = format!(
            "table {}: {rows_read} rows were read from a range in which the {side} counts {counted}",
            request.table.full_name()
        );
        // A storage engine without transactions has no snapshot: only a difference that repeats exactly is an error.
        let has_snapshot = facts.engine.dialect().marks(&request.table);
        request.counted = true;
        request.room = reservation.clone();
        for _ in 0..if has_snapshot { 0 } else { RECOUNTS } {
            let mut reader = connector.read(request.clone()).await?;
            let mut rows = 0;
            while let Some(batch) = reader.next().await? {
                rows += batch.rows() as u64;
            }
            if (rows, reader.server_count()) != (rows_read, Some(counted)) {
                return Ok(());
            }
        }
        Err(Error::permanent(Code::RowCountMismatch, what))
    }

    /// Passes the hashes and cells of every row of one side to `visit`, subject to throttling.
    /// Returns the snapshot of a pinned read.
    pub(crate) async fn for_each_row(
        &self,
        end: MonitoredSide,
        mut visit: impl FnMut(RowHashes, &[Option<&[u8]>]),
    ) -> Result<Option<String>> {
        let originals = self
            .originals
            .clone()
            .filter(|_| end == MonitoredSide::Target);
        let mut hasher = self.hasher().with_originals(originals);
        let mut exact = RowHasher::default();
        let mut visit = |mut hashes: RowHashes, cells: &[Option<&[u8]>]| {
            match (end, &self.target_hashing) {
                (MonitoredSide::Source, _) | (_, TargetHashing::Normalized) => {}
                (_, TargetHashing::Distrusted) => {
                    (hashes.row, hashes.raw) = (!hashes.row, !hashes.raw);
                }
                (_, TargetHashing::Exact { columns, key }) => {
                    let row = hash_cells(
                        &mut exact,
                        columns.iter().map(|at| at.and_then(|at| cells[at])),
                    );
                    let key = match key.as_slice() {
                        [] => row,
                        key => hash_cells(&mut exact, key.iter().map(|at| cells[*at])),
                    };
                    hashes = RowHashes { key, row, raw: row };
                }
            }
            visit(hashes, cells);
        };
        let mut visit = |batch: &RowBatch| hasher.each(batch, &mut visit);
        if end == MonitoredSide::Target {
            return self
                .read(end, 0, &mut visit)
                .await
                .map_err(Error::of_target);
        }
        let mut snapshot = None;
        for part in 0..self.snapshot_parts.len().max(1) {
            snapshot = self.read(end, part, &mut visit).await?;
        }
        Ok(snapshot)
    }

    async fn read(
        &self,
        end: MonitoredSide,
        part: usize,
        mut visit: impl FnMut(&RowBatch),
    ) -> Result<Option<String>> {
        let reservation = MemoryReservation::for_rows_of(&self.table.source);
        let filtered = Arc::new(AtomicU64::new(0));
        let opening = Box::pin(self.open(end, part, &reservation, Arc::clone(&filtered)));
        let mut scan = RangeScan::open(self.ctx, end, self.rows_per_second, opening).await?;
        let filter = match end {
            MonitoredSide::Source => None,
            MonitoredSide::Target => self.scope.target.filter(&self.table),
        };
        let digests = self
            .source_digests
            .as_ref()
            .filter(|_| end == MonitoredSide::Source);
        let mut digest = match digests {
            Some(_) => Some(Box::new(DigestBuilder::new(self.ctx.plan()?, &self.table))),
            None => None,
        };
        while let Some(batch) = scan.next_batch().await? {
            self.check_width(end, &batch)?;
            let (rows, bytes) = (batch.rows() as u64, batch.bytes() as u64);
            match &filter {
                Some(filter) => visit(&filter.own_rows(&batch)),
                None => visit(&batch),
            }
            if end == MonitoredSide::Source {
                self.ctx.meter.add_rows(rows, bytes);
            }
            if let Some(digest) = &mut digest {
                digest.add_blocking(&batch);
            }
            scan.record(rows, bytes).await?;
            scan.throttle(rows, bytes).await;
        }
        let rows_read = scan.rows_read() + filtered.load(Ordering::Relaxed);
        if let Some(counted) = scan.server_count().filter(|counted| *counted != rows_read) {
            Box::pin(self.reject_miscount(end, &reservation, rows_read, counted)).await?;
        }
        if let Some((digests, digest)) = digests.zip(digest) {
            let mut digests = digests.lock().unwrap_or_else(PoisonError::into_inner);
            digests.push(digest.finish().digest);
        }
        Ok(scan.snapshot())
    }

    /// Fails if a batch has a different number of columns than the plan, which would misalign all
    /// values.
    fn check_width(&self, end: MonitoredSide, batch: &RowBatch) -> Result<()> {
        let mut columns = self.table.rows().copied_columns().count();
        if end == MonitoredSide::Target {
            columns += self.target_only_columns.len();
        }
        if batch.columns() == columns {
            return Ok(());
        }
        let found = batch.columns();
        let what = format!("the reader returned {found} columns, but the plan has {columns}");
        Err(Error::permanent(Code::Internal, what))
    }

    /// Applies the job's limits to rows that the servers have compared themselves. The wait for a rate
    /// limit can far exceed the query, so the progress of equal rows is counted during it.
    pub(super) async fn throttle_server_scan(
        &self,
        mut worked: Duration,
        scanned_rows: u64,
        is_equal: bool,
    ) {
        const PORTIONS: u64 = 50;
        let mut left = scanned_rows;
        loop {
            let rows = left.min(scanned_rows.div_ceil(PORTIONS));
            let bytes = self.estimate_bytes(rows);
            self.ctx
                .wait_for_throttle(
                    std::mem::take(&mut worked),
                    &MonitoredSide::ALL,
                    (rows, bytes),
                )
                .await;
            if is_equal {
                self.ctx.meter.add_rows(rows, bytes);
            }
            left -= rows;
            if left == 0 {
                break;
            }
        }
    }

    /// Returns the range's checksum if both servers can compute it themselves and their results are
    /// equal.
    pub(crate) async fn matching_server_checksum(&self) -> Result<Option<Digest>> {
        let fast = match &self.ctx.job.spec.purpose {
            JobPurpose::Verify(options) => options.fast,
            JobPurpose::Migrate | JobPurpose::Reload(_) | JobPurpose::Reverse(_) => {
                let engine = self.ctx.job.spec.source.engine();
                engine.is_some_and(|engine| engine.facts().folds_cheaply)
            }
            JobPurpose::Repair(_) | JobPurpose::Assess => false,
        };
        let is_copy = self.table.form == CellForm::Native && self.table.shaped.is_none();
        if !fast || !is_copy || self.scope.target.is_unknown() {
            return Ok(None);
        }
        let (request, target_request) = (
            self.request(MonitoredSide::Source),
            self.request(MonitoredSide::Target),
        );
        let (source, target) = (self.ctx.source()?, self.ctx.target()?);
        let started = Instant::now();
        let checksums = tokio::try_join!(
            source.queries().checksum(request),
            target.queries().checksum(target_request)
        );
        if let Ok((Some(digest), at_target)) = &checksums {
            self.throttle_server_scan(started.elapsed(), digest.rows, *at_target == Some(*digest))
                .await;
        }
        match checksums {
            Ok((at_source, at_target)) => Ok(at_source.filter(|digest| at_target == Some(*digest))),
            // If a server cannot compute the checksum (a row is too long, or a type has no text
            // form), the worker reads the rows instead.
            Err(error) if error.class == ErrorClass::Permanent => {
                tracing::info!(%error, "the server-side checksum failed; reading the range's rows instead");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

fn hash_cells<'a>(hasher: &mut RowHasher, cells: impl Iterator<Item = Option<&'a [u8]>>) -> u128 {
    for cell in cells {
        match cell {
            Some(cell) => hasher.cell(1, cell),
            None => hasher.null(),
        }
    }
    hasher.finish()
}

/// Returns the target name of a source key column.
fn target_name(table: &TablePlan, name: &str) -> String {
    let rule = table.rule.as_ref().and_then(|rule| rule.of(name));
    let renamed = rule.and_then(|rule| rule.rename.as_deref()).unwrap_or(name);
    let rows = table.rows();
    let index = rows
        .copied_columns()
        .position(|column| column.name == renamed);
    let found = index.and_then(|index| table.written().nth(index));
    found.map_or_else(|| renamed.to_owned(), |column| column.name.clone())
}

/// Builds a request for the target rows in the given source key ranges, translating column names
/// and bounds.
pub(crate) fn target_read_request(
    ctx: &TaskContext,
    table: &TablePlan,
    key: &RangeKey,
    ranges: &[KeyRange],
) -> ReadRequest {
    let spec = &ctx.job.spec;
    let engines = (spec.source.engine(), spec.target.engine());
    let mut request = ReadRequest::target(table);
    request.losses = former_source_losses(spec, table);
    let columns = &key.columns;
    request.key = RangeKey {
        columns: Vec::from_iter(columns.iter().map(|name| target_name(table, name))),
        kind: key.kind,
    };
    if key.kind != RangeKind::Values {
        request.ranges = ranges.to_vec();
        return request;
    }
    let convert = |(column, literal): (&String, &String)| {
        split::translate_bound(spec, table, column, literal)
            .unwrap_or_else(|| convert_bound(literal, engines))
    };
    let bound = |bound: &KeyBound| KeyBound(columns.iter().zip(&bound.0).map(convert).collect());
    let range = |range: &KeyRange| KeyRange {
        from: range.from.as_ref().map(bound),
        until: range.until.as_ref().map(bound),
    };
    request.ranges = ranges.iter().map(range).collect();
    request
}

/// Returns the losses with which reverse replication reads the former source, which still has its
/// original values in the columns with an accepted loss.
fn former_source_losses(spec: &JobSpec, table: &TablePlan) -> Vec<Vec<PossibleLoss>> {
    let name = table.source.full_name();
    let mut unlike = Vec::from_iter(spec.unlike_columns().iter());
    unlike.retain(|(table, _)| *table == name);
    if unlike.is_empty() {
        return Vec::new();
    }
    // With `TypeCast`, a reader does not enforce size limits, as on any other target.
    let losses = [Loss::StorageClass, Loss::InvalidText, Loss::TypeCast];
    let of_columns = table.rows().copied_columns().map(|row| {
        let source = table.source_name(&row.name);
        let accepted = unlike.iter().any(|(_, column)| *column == source);
        losses.map(|loss| PossibleLoss { loss, accepted }).to_vec()
    });
    of_columns.collect()
}

/// Converts a source key bound to the target's notation, which for SQLite starts with the storage
/// class. Between different engines, the bound must be an integer.
fn convert_bound(bound: &str, (source, target): (Option<Engine>, Option<Engine>)) -> String {
    let classed = |engine| cell_encoding(engine, CellForm::Native) == CellEncoding::Classed;
    match (classed(source), classed(target)) {
        (true, false) => bound.strip_prefix('i').unwrap_or(bound).to_owned(),
        (false, true) => format!("i{}", bound.trim_matches('\'')),
        _ => bound.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_converted_to_the_target_notation() {
        let (lite, my, pg) = (
            Some(Engine::Sqlite),
            Some(Engine::Mysql),
            Some(Engine::Postgres),
        );
        assert_eq!(convert_bound("i5", (lite, my)), "5");
        assert_eq!(convert_bound("'-5'", (pg, lite)), "i-5");
        assert_eq!(convert_bound("'5'", (pg, my)), "'5'");
        assert_eq!(convert_bound("i5", (lite, lite)), "i5");
    }
}
