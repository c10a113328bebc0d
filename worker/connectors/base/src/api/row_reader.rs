//! The interface for reading rows in batches from a source or target.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use common::base::limits;
use common::plan::TablePlan;
use common::plan::data_loss::PossibleLoss;
use common::row::batch::RowBatch;
use common::schema::{CellForm, KeyRange, PartitionRole, RangeKey, TableSchema};

use super::error::Result;
use crate::shared::read::large_row_memory_budget::MemoryReservation;

/// The current batch size, shared between the throttle and a reader or writer. A throttled job uses
/// many small batches, which delay other queries less than occasional large ones.
#[derive(Clone, Debug)]
pub struct BatchSize(Arc<BatchSizeState>);

#[derive(Debug)]
struct BatchSizeState {
    bytes: AtomicUsize,
    /// Accumulated network latency in microseconds.
    latency_us: AtomicU64,
}

impl Default for BatchSize {
    fn default() -> BatchSize {
        BatchSize(Arc::new(BatchSizeState {
            bytes: AtomicUsize::new(limits::BATCH_BYTES),
            latency_us: AtomicU64::new(0),
        }))
    }
}

impl BatchSize {
    pub fn bytes(&self) -> usize {
        self.0.bytes.load(Ordering::Relaxed)
    }

    pub fn set(&self, bytes: usize) {
        self.0.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns whether throttling has reduced the batch size. If so, the server should be given
    /// only one batch of work at a time.
    pub fn is_small(&self) -> bool {
        self.bytes() < limits::BATCH_BYTES
    }

    /// Records network latency, which does not count as server work for throttling.
    pub fn on_the_way(&self, latency: Duration) {
        let latency = latency.as_micros() as u64;
        self.0.latency_us.fetch_add(latency, Ordering::Relaxed);
    }

    /// Returns the working time within `took`, the time since the previous call, by subtracting and
    /// resetting the recorded network latency.
    pub fn worked(&self, took: Duration) -> Duration {
        let latency_us = self.0.latency_us.swap(0, Ordering::Relaxed);
        took.saturating_sub(Duration::from_micros(latency_us))
    }
}

/// A request to read rows of one table. Columns are read in table order, without generated columns.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    pub table: TableSchema,
    /// The schema whose canonical types determine the value format, so that source and target
    /// digests are comparable. Equal to `table` on the source and to [`TablePlan::rows`] on the
    /// target. Its copied columns correspond one to one, in order, to those of `table`.
    pub canonical: TableSchema,
    pub form: CellForm,
    /// The key columns to which `ranges` apply. If there are no ranges, the whole table is read.
    pub key: RangeKey,
    pub ranges: Vec<KeyRange>,
    /// An SQL condition that limits every range. Archives and `RowQueries::count_table` do not support it.
    pub condition: Option<String>,
    /// The possible data losses that the plan lists for each copied source column, in order. Empty
    /// when reading the target, unless it is a former source that has values with accepted losses.
    pub losses: Vec<Vec<PossibleLoss>>,
    /// Whether to read all rows in one snapshot with a known log position. Required for keyless
    /// tables, on which replaying a change is not idempotent.
    pub pinned: bool,
    /// Whether to read values in PostgreSQL's binary format. See [`TablePlan::binary`].
    pub binary: bool,
    /// The batch size for reading a database. Archives use larger batches.
    pub portion: BatchSize,
    /// The memory reservation to acquire before reading a large row. The caller keeps it for as
    /// long as it holds rows.
    pub room: MemoryReservation,
    /// The server counts the rows in the transaction that reads them: see [`SourceReader::server_count`].
    pub counted: bool,
}

impl ReadRequest {
    /// Sets the condition, if one is given.
    pub fn matching(self, condition: Option<String>) -> ReadRequest {
        let condition = condition.or(self.condition);
        ReadRequest { condition, ..self }
    }

    /// Combines the condition of one range with the row condition.
    pub fn restrict(&self, range: Option<String>) -> Option<String> {
        match (range, self.condition.as_deref()) {
            (Some(range), Some(rows)) => Some(format!("({range}) AND {rows}")),
            (range, rows) => range.or(rows.map(str::to_owned)),
        }
    }

    /// Returns whether the table is partitioned and its table partitions are read through it, because
    /// they are not separate tables of the job.
    pub fn includes_partitions(&self) -> bool {
        self.table.is_hypertable()
            || (self.table.member == Some(PartitionRole::Root)
                && (self.form == CellForm::Canonical || self.canonical.member.is_none()))
    }

    /// Creates a request for all rows of a table in canonical form.
    pub fn all_rows(table: &TableSchema) -> ReadRequest {
        ReadRequest {
            table: table.clone(),
            canonical: table.clone(),
            form: CellForm::Canonical,
            key: RangeKey::default(),
            condition: None,
            ranges: Vec::new(),
            losses: Vec::new(),
            pinned: false,
            binary: false,
            portion: BatchSize::default(),
            room: MemoryReservation::default(),
            counted: false,
        }
    }

    /// Creates a request for all untransformed source rows.
    pub fn whole_source(table: &TablePlan) -> ReadRequest {
        ReadRequest::source(table, RangeKey::default(), Vec::new())
    }

    /// Creates a request for the untransformed source rows in the given key ranges.
    pub fn source(table: &TablePlan, key: RangeKey, ranges: Vec<KeyRange>) -> ReadRequest {
        ReadRequest {
            form: table.form,
            key,
            ranges,
            losses: losses_by_column(table),
            ..ReadRequest::all_rows(&table.source)
        }
    }

    /// Creates a request for all rows of the target table, in the format in which they were
    /// written.
    pub fn target(table: &TablePlan) -> ReadRequest {
        ReadRequest {
            canonical: table.rows().clone(),
            form: table.form,
            ..ReadRequest::all_rows(&table.target)
        }
    }
}

/// Returns the plan's possible data losses for each copied source column. A column that the job
/// drops has none.
fn losses_by_column(table: &TablePlan) -> Vec<Vec<PossibleLoss>> {
    let renamed = |name: &str| -> Option<String> {
        match table.rule.as_ref().and_then(|rule| rule.of(name)) {
            Some(rule) if rule.drop => None,
            Some(rule) => Some(rule.rename.clone().unwrap_or_else(|| name.to_owned())),
            None => Some(name.to_owned()),
        }
    };
    let of = |name: &str| -> Option<Vec<PossibleLoss>> {
        let name = renamed(name)?;
        let index = table
            .rows()
            .copied_columns()
            .position(|column| column.name == name)?;
        Some(table.columns.get(index)?.losses.clone())
    };
    table
        .source
        .copied_columns()
        .map(|column| of(&column.name).unwrap_or_default())
        .collect()
}

/// Reads rows in batches. Dropping a reader early must not leave an unusable connection behind.
#[async_trait]
pub trait SourceReader: Send {
    /// Returns the next batch, or `None` at the end, after which it must not be called again. A
    /// batch is empty only if the job's filter removed all its rows.
    async fn next(&mut self) -> Result<Option<RowBatch>>;

    /// Returns the server's row count for a [`ReadRequest::counted`] read, before the job's filter
    /// is applied. Returns `None` for an archive.
    fn server_count(&self) -> Option<u64> {
        None
    }

    /// Returns the snapshot of a [`ReadRequest::pinned`] read that has started, for use with
    /// `LogPositions::is_in_snapshot`.
    fn snapshot(&self) -> Option<String> {
        None
    }
}
