//! Reading rows, of whichever end.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use common::fidelity::PossibleLoss;
use common::limits;
use common::plan::TablePlan;
use common::schema::{CellForm, KeyRange, TableSchema};
use common::value::RowBatch;

use super::error::Result;
use super::room::Room;

/// How many bytes of cells make a batch now: where others are to be spared, many small ones are felt less
/// than a large one now and then.
#[derive(Clone, Debug)]
pub struct Portion(Arc<Asked>);

#[derive(Debug)]
struct Asked {
    bytes: AtomicUsize,
    /// Microseconds that answers were under way.
    way: AtomicU64,
}

impl Default for Portion {
    fn default() -> Portion {
        Portion(Arc::new(Asked {
            bytes: AtomicUsize::new(limits::BATCH_BYTES),
            way: AtomicU64::new(0),
        }))
    }
}

impl Portion {
    pub fn bytes(&self) -> usize {
        self.0.bytes.load(Ordering::Relaxed)
    }

    pub fn set(&self, bytes: usize) {
        self.0.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Whether the server is to be spared: it should do no more at once than such a batch takes.
    pub fn is_small(&self) -> bool {
        self.bytes() < limits::BATCH_BYTES
    }

    /// So long the reader will wait without anybody's work.
    pub fn on_the_way(&self, way: Duration) {
        let way = way.as_micros() as u64;
        self.0.way.fetch_add(way, Ordering::Relaxed);
    }

    /// What of `took`, the time since this was asked last, was work.
    pub fn worked(&self, took: Duration) -> Duration {
        let way = self.0.way.swap(0, Ordering::Relaxed);
        took.saturating_sub(Duration::from_micros(way))
    }
}

/// What to read. `columns` of the table are read in order, generated ones left out.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    pub table: TableSchema,
    /// At the source the same schema, at the target [`TablePlan::rows`]: its canonical types say
    /// how cells are rendered, on both ends alike, so that the two digests can be compared. Its
    /// copied columns correspond to those of `table` one to one, in order.
    pub canonical: TableSchema,
    pub form: CellForm,
    /// Columns the ranges are about; with no ranges at all the whole table is read.
    pub key: Vec<String>,
    pub ranges: Vec<KeyRange>,
    /// At the source: what the plan says may be lost, for each copied column of `table` in order.
    /// Empty at the target, where values are what was written.
    pub losses: Vec<Vec<PossibleLoss>>,
    /// Read everything in one snapshot whose place in the log is known: tables without a key, in
    /// which a change can't be replayed over what may have it already.
    pub pinned: bool,
    /// Cells as PostgreSQL's types send them, where the plan allows it ([`TablePlan::binary`]).
    pub binary: bool,
    /// Databases are read in such portions; archives in larger ones.
    pub portion: Portion,
    /// Asked before a long row is read. The caller keeps it while it has rows.
    pub room: Room,
    /// The server counts the rows in the transaction that reads them: see [`SourceReader::server_count`].
    pub counted: bool,
}

impl ReadRequest {
    /// Rows of the source, as they are there.
    pub fn source(table: &TablePlan, key: Vec<String>, ranges: Vec<KeyRange>) -> ReadRequest {
        ReadRequest {
            table: table.source.clone(),
            canonical: table.source.clone(),
            form: table.form,
            key,
            ranges,
            losses: losses(table),
            pinned: false,
            binary: false,
            portion: Portion::default(),
            room: Room::default(),
            counted: false,
        }
    }

    /// All rows of the target, as they were written.
    pub fn target(table: &TablePlan) -> ReadRequest {
        ReadRequest {
            table: table.target.clone(),
            canonical: table.rows().clone(),
            form: table.form,
            key: Vec::new(),
            ranges: Vec::new(),
            losses: Vec::new(),
            pinned: false,
            binary: false,
            portion: Portion::default(),
            room: Room::default(),
            counted: false,
        }
    }
}

/// The verdicts' losses by the source's columns; a column that the job drops has none.
fn losses(table: &TablePlan) -> Vec<Vec<PossibleLoss>> {
    let renamed = |name: &str| -> Option<String> {
        match table.rule.as_ref().and_then(|rule| rule.of(name)) {
            Some(rule) if rule.drop => None,
            Some(rule) => Some(rule.rename.clone().unwrap_or_else(|| name.to_owned())),
            None => Some(name.to_owned()),
        }
    };
    let of = |name: &str| -> Option<Vec<PossibleLoss>> {
        let name = renamed(name)?;
        let place = table
            .rows()
            .copied_columns()
            .position(|column| column.name == name)?;
        Some(table.columns.get(place)?.losses.clone())
    };
    table
        .source
        .copied_columns()
        .map(|column| of(&column.name).unwrap_or_default())
        .collect()
}

/// Rows, batch by batch. Dropping it half way must leave no poisoned connection behind.
#[async_trait]
pub trait SourceReader: Send {
    /// The next batch; None = the end, after which it isn't called again. One is empty only where the job's rules
    /// have left out all that was read for it.
    async fn next(&mut self) -> Result<Option<RowBatch>>;

    /// The server's count of the rows of a [`ReadRequest::counted`] read, before the job's rules. None for an archive.
    fn server_count(&self) -> Option<u64> {
        None
    }

    /// Of a [`ReadRequest::pinned`] read, once it has begun: the place of its snapshot among the
    /// source's transactions, see [`super::Followable::is_in`].
    fn snapshot(&self) -> Option<String> {
        None
    }
}
