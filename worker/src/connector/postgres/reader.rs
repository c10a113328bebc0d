//! Reads a table's key ranges one after another on one connection, with
//! `COPY (SELECT …) TO STDOUT`. A throttled job fetches the SELECT in small portions instead.
//!
//! Each range normally has its own snapshot, because a long-lived snapshot holds back vacuum on the
//! source and a throttled range can take minutes. A pinned read uses one snapshot for all ranges
//! and reports it, so that CDC can tell which transactions it includes.

pub mod count;

use std::ops::DerefMut;
use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;
use common::limits;
use common::schema::{CellForm, Column, KeyBound, KeyRange, Member};
use common::value::RowBatch;
use tokio::sync::mpsc;

use super::copybinary;
use super::copytext::{Field, adopt_row, decode_row};
use super::quote::{ident, idents, qualified};
use super::rows::{Filled, Rows};
use super::session::{Duty, Host, Session};
use super::types;
use crate::connector::{Error, Portion, ReadRequest, Result, Role, SourceReader, row_count};

/// Statement that restores the database's `lc_monetary`, which determines the scale of `money`
/// values.
pub const OWN_LOCALE: &str = "RESET lc_monetary";
pub const BEGIN_PINNED: &str = "BEGIN TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY";
/// Query for the current snapshot. As the first statement of a transaction, it establishes the
/// snapshot for all later reads.
const SNAPSHOT: &str = "SELECT pg_catalog.pg_current_snapshot()::text";
/// Assumed row size until the first rows have been read.
const ROW_BYTES: usize = 1 << 10;
/// Round-trip time per portion in a throttled transfer. Each multiple of this latency adds one more
/// portion per request.
pub const WAY: Duration = Duration::from_millis(2);

/// The [`SourceReader`] for PostgreSQL tables.
pub struct Reader {
    server_count: Option<u64>,
    in_transaction: bool,
    /// The active read, or `None` once all rows have been returned.
    link: Option<Link>,
    snapshot: Option<String>,
}

/// The connection type through which rows are read.
enum Link {
    Rows(Box<Copies>),
    /// The SQL driver, used if a bulk connection cannot be opened.
    Driver(Pump),
}

/// A sequence of SELECT statements read on a bulk connection.
struct Copies {
    rows: Rows,
    /// SELECT statements that have not started, in reverse order.
    waiting: Vec<String>,
    /// The status of the current statement.
    read: Filled,
    lines: Lines,
    portion: Portion,
    /// Average row size of the last batch.
    row_bytes: usize,
}

/// A read through the SQL driver. It makes progress only while the caller awaits a batch.
struct Pump {
    /// The future that reads the rows, or `None` once it has finished.
    pump: Option<Pin<Box<dyn Future<Output = Result<()>> + Send>>>,
    batches: mpsc::Receiver<RowBatch>,
}

/// The statements, decoder and batch size for a read through the SQL driver.
struct Work {
    lines: Lines,
    selects: Vec<String>,
    portion: Portion,
}

/// Incremental decoder of COPY output. The server currently sends one row per message, but the
/// decoder accepts rows split at any byte.
struct Lines {
    table: String,
    fields: Vec<Field>,
    /// The start of a row whose remaining bytes have not arrived yet.
    carried: Vec<u8>,
    /// The decoder for the binary COPY format, or `None` for the text format.
    binary: Option<copybinary::Decoder>,
}

impl Reader {
    pub async fn open(host: &Host, request: &ReadRequest) -> Result<Reader> {
        if let Some(rows) = Rows::open(host, Role::Source).await {
            return Reader::on_bulk(rows, host, request, false).await;
        }
        let session = host.open(Role::Source, Duty::Read).await?;
        Reader::on_session(Box::new(session), host, request, false).await
    }

    /// Creates a reader on a bulk connection. If `in_transaction` is set, the caller has begun the
    /// transaction and the reader commits it.
    pub async fn on_bulk(
        rows: Rows,
        host: &Host,
        request: &ReadRequest,
        in_transaction: bool,
    ) -> Result<Reader> {
        tracing::debug!(table = %request.table.name, "reading through the bulk connection");
        let (lines, selects) = prepared(host, request, conditions(request));
        let rows = rows.within(request.room.clone());
        let mut copies =
            Copies::new(rows, lines, selects, request.form == CellForm::Canonical).await?;
        copies.portion = request.portion.clone();
        let mut snapshot = None;
        if request.pinned {
            snapshot = Some(copies.pin().await?);
        } else if request.counted && !in_transaction {
            copies.rows.run(BEGIN_PINNED).await?;
        }
        let mut server_count = None;
        if request.counted {
            let counted = count::on_bulk(&mut copies.rows, host, request).await;
            server_count = Some(counted.map_err(|error| about(&copies.lines.table, error))?);
        }
        Ok(Reader {
            server_count,
            in_transaction: in_transaction || request.pinned || request.counted,
            link: Some(Link::Rows(Box::new(copies))),
            snapshot,
        })
    }

    /// Creates a reader on a driver session. Any transaction stays open for the lifetime of the
    /// session.
    pub async fn on_session(
        mut session: impl DerefMut<Target = Session> + Send + 'static,
        host: &Host,
        request: &ReadRequest,
        in_transaction: bool,
    ) -> Result<Reader> {
        tracing::debug!(table = %request.table.name, "reading through the SQL driver");
        request.room.make_as_estimated().await;
        if request.form == CellForm::Canonical {
            session.run(OWN_LOCALE).await?;
        }
        if (request.pinned || request.counted) && !in_transaction {
            session.run(BEGIN_PINNED).await?;
        }
        let (mut snapshot, mut server_count) = (None, None);
        if request.pinned {
            snapshot = session.cell(SNAPSHOT).await?;
        }
        if request.counted {
            server_count = Some(count::on_session(&mut session, host, request).await?);
        }
        let (lines, selects) = prepared(host, request, conditions(request));
        let work = Work {
            lines,
            selects,
            portion: request.portion.clone(),
        };
        let (full, batches) = mpsc::channel(1);
        let pump = Pump {
            pump: Some(Box::pin(
                async move { pump(&mut session, work, full).await },
            )),
            batches,
        };
        Ok(Reader {
            server_count,
            in_transaction,
            link: Some(Link::Driver(pump)),
            snapshot,
        })
    }
}

fn conditions(request: &ReadRequest) -> Vec<Option<String>> {
    row_count::ranges(request)
        .iter()
        .map(|range| condition(&request.key, range))
        .collect()
}

/// Reads the rows that match each of `conditions`, in the session's open transaction.
pub async fn rows_on(
    session: &mut Session,
    host: &Host,
    request: &ReadRequest,
    conditions: Vec<String>,
) -> Result<RowBatch> {
    let conditions = conditions.into_iter().map(Some).collect();
    let (mut lines, selects) = prepared(host, request, conditions);
    let table = format!("table {}", lines.table);
    let named = |failed: super::error::Failed| failed.about(&table);
    let mut batch = RowBatch::new(lines.fields.len());
    for select in &selects {
        let mut pieces = session.copy_out(&lines.copy(select)).await.map_err(named)?;
        while let Some(piece) = pieces.next().await.map_err(named)? {
            lines.take(&piece, &mut batch)?;
        }
    }
    Ok(batch)
}

#[async_trait]
impl SourceReader for Reader {
    async fn next(&mut self) -> Result<Option<RowBatch>> {
        let batch = match &mut self.link {
            None => None,
            Some(Link::Rows(copies)) => copies.next().await?,
            Some(Link::Driver(pump)) => pump.next().await?,
        };
        if batch.is_none()
            && let Some(Link::Rows(mut copies)) = self.link.take()
            // All rows have been read, so a failed COMMIT only prevents reuse of the connection.
            && (!self.in_transaction || copies.rows.run("COMMIT").await.is_ok())
        {
            copies.rows.rest();
        }
        Ok(batch)
    }

    fn server_count(&self) -> Option<u64> {
        self.server_count
    }

    fn snapshot(&self) -> Option<String> {
        self.snapshot.clone()
    }
}

impl Copies {
    async fn new(
        mut rows: Rows,
        lines: Lines,
        mut selects: Vec<String>,
        own_locale: bool,
    ) -> Result<Copies> {
        if own_locale {
            rows.run(OWN_LOCALE).await?;
        }
        selects.reverse();
        Ok(Copies {
            rows,
            waiting: selects,
            read: Filled::Ended,
            lines,
            portion: Portion::default(),
            row_bytes: ROW_BYTES,
        })
    }

    /// Begins the transaction for all following reads, and returns its snapshot.
    async fn pin(&mut self) -> Result<String> {
        let sql = format!("{BEGIN_PINNED}; COPY ({SNAPSHOT}) TO STDOUT");
        self.rows.ask(&sql).await?;
        let mut line = Vec::new();
        let reading = self.rows.fill(|piece| {
            line.extend_from_slice(piece);
            Ok(false)
        });
        reading.await?;
        Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
    }

    async fn next(&mut self) -> Result<Option<RowBatch>> {
        let mut batch = RowBatch::up_to(self.lines.fields.len(), self.portion.bytes());
        while !batch.is_full() {
            if self.read == Filled::Paused && !batch.is_empty() {
                // Return the batch, so that throttling can pause before more rows are requested.
                break;
            }
            if self.read == Filled::Ended {
                let Some(select) = self.waiting.pop() else {
                    break;
                };
                if self.portion.is_small() {
                    let binary = self.lines.binary.is_some();
                    self.rows.open_portal(&select, binary).await?;
                    self.read = Filled::Paused;
                } else {
                    self.rows.ask(&self.lines.copy(&select)).await?;
                }
            }
            if self.read == Filled::Paused {
                self.rows.more(self.rows_at_once()).await?;
                self.portion.on_the_way(self.rows.way());
            }
            let lines = &mut self.lines;
            let read = self.rows.fill(|piece| {
                lines.take(piece, &mut batch)?;
                Ok(batch.is_full())
            });
            self.read = read
                .await
                .map_err(|error| about(&self.lines.table, error))?;
        }
        if let Some(bytes) = batch.bytes().checked_div(batch.rows()) {
            // Empty values also take space in a batch.
            self.row_bytes = bytes.max(batch.columns() * 8).max(1);
        }
        Ok((!batch.is_empty()).then_some(batch))
    }

    /// Returns the number of rows to request next, or 0 for all remaining rows.
    fn rows_at_once(&self) -> u32 {
        if !self.portion.is_small() {
            return 0;
        }
        let times = 1 + (self.rows.way().as_micros() / WAY.as_micros()) as usize;
        let bytes = self.portion.bytes().saturating_mul(times);
        (bytes.min(limits::BATCH_BYTES) / self.row_bytes).max(1) as u32
    }
}

impl Pump {
    async fn next(&mut self) -> Result<Option<RowBatch>> {
        while let Some(pump) = &mut self.pump {
            tokio::select! {
                biased;
                Some(batch) = self.batches.recv() => return Ok(Some(batch)),
                ended = pump => {
                    self.pump = None;
                    ended?;
                }
            }
        }
        Ok(self.batches.recv().await)
    }
}

impl Lines {
    /// Wraps `select` in a COPY statement with this decoder's format.
    fn copy(&self, select: &str) -> String {
        let options = if self.binary.is_some() {
            " (FORMAT binary)"
        } else {
            ""
        };
        format!("COPY ({select}) TO STDOUT{options}")
    }

    fn take(&mut self, piece: &[u8], batch: &mut RowBatch) -> Result<()> {
        if let Some(decoder) = &mut self.binary {
            return decoder.take(&self.table, piece, batch);
        }
        let mut rest = piece;
        while let Some(end) = memchr::memchr(b'\n', rest) {
            let (line, after) = (&rest[..end], &rest[end + 1..]);
            if self.carried.is_empty() {
                decode_row(&self.table, &self.fields, line, batch)?;
            } else {
                self.carried.extend_from_slice(line);
                let line = std::mem::take(&mut self.carried);
                adopt_row(&self.table, &self.fields, line, batch)?;
            }
            rest = after;
        }
        self.carried.extend_from_slice(rest);
        Ok(())
    }
}

fn about(table: &str, mut error: Error) -> Error {
    let what = &mut error.failure.what;
    if !what.starts_with(table) {
        *what = format!("table {table}: {what}");
    }
    error
}

/// Runs the COPY statements and sends their rows to `full` in batches. Dropping the future before
/// it completes makes the connection unusable.
async fn pump(session: &mut Session, mut work: Work, full: mpsc::Sender<RowBatch>) -> Result<()> {
    let table = format!("table {}", work.lines.table);
    let named = |failed: super::error::Failed| failed.about(&table);
    let (columns, portion) = (work.lines.fields.len(), work.portion);
    let empty = || RowBatch::up_to(columns, portion.bytes());
    let mut batch = empty();
    for select in &work.selects {
        let copy = work.lines.copy(select);
        let mut pieces = session.copy_out(&copy).await.map_err(named)?;
        while let Some(piece) = pieces.next().await.map_err(named)? {
            work.lines.take(&piece, &mut batch)?;
            if batch.is_full() {
                let ready = std::mem::replace(&mut batch, empty());
                if full.send(ready).await.is_err() {
                    return Ok(());
                }
                // Let the consumer take the batch before more rows are read.
                tokio::task::yield_now().await;
            }
        }
    }
    if !batch.is_empty() {
        // A closed channel means that the reader was dropped.
        let _ = full.send(batch).await;
    }
    Ok(())
}

/// Returns the row decoder and the SELECT statements for a read request.
fn prepared(
    host: &Host,
    request: &ReadRequest,
    conditions: Vec<Option<String>>,
) -> (Lines, Vec<String>) {
    let pairs: Vec<(&Column, &Column)> = request
        .table
        .copied_columns()
        .zip(request.canonical.copied_columns())
        .collect();
    let fields = pairs.iter().map(|(column, rows)| Field {
        name: column.name.clone(),
        shape: types::shape(column, &rows.canonical, request.form),
    });
    let lines = Lines {
        table: request.table.full_name(),
        fields: fields.collect(),
        carried: Vec::new(),
        binary: request.binary.then(copybinary::Decoder::default),
    };
    (lines, selects(host, request, &pairs, conditions))
}

/// Returns one SELECT per condition. A `None` condition selects all rows.
fn selects(
    host: &Host,
    request: &ReadRequest,
    pairs: &[(&Column, &Column)],
    conditions: Vec<Option<String>>,
) -> Vec<String> {
    let table = &request.table;
    let list: Vec<String> = pairs
        .iter()
        .map(|(column, rows)| types::select(column, &rows.canonical, request.form))
        .collect();
    // Read through a partitioned table only if its partitions are not separate job tables.
    // Inheritance children are always separate.
    let whole = request.form == CellForm::Canonical && table.member == Some(Member::Root);
    let select = format!(
        "SELECT {} FROM {}{}",
        list.join(", "),
        if whole { "" } else { "ONLY " },
        qualified(host.schema_of(table.schema.as_deref()), &table.name)
    );
    let of = |condition: Option<String>| match condition {
        None => select.clone(),
        Some(condition) => format!("{select} WHERE {condition}"),
    };
    conditions.into_iter().map(of).collect()
}

/// Returns the SQL condition `from <= key < until`, or `None` for an unbounded range. The literals
/// are untyped, so they take the column's type and the sort order of its index.
pub fn condition(key: &[String], range: &KeyRange) -> Option<String> {
    let sides = [(&range.from, ">="), (&range.until, "<")];
    let parts: Vec<String> = sides
        .into_iter()
        .filter_map(|(bound, operator)| Some(side(key, bound.as_ref()?, operator)))
        .collect();
    (!parts.is_empty()).then(|| parts.join(" AND "))
}

/// Returns the comparison `key <op> bound` over a prefix of the key's columns.
fn side(key: &[String], bound: &KeyBound, operator: &str) -> String {
    match (key, bound.0.as_slice()) {
        (_, []) | ([], _) => "TRUE".to_owned(),
        ([column, ..], [value]) => format!("{} {operator} {value}", ident(column)),
        (columns @ [column, ..], values @ [value, ..]) => {
            // The planner does not recognize two row comparisons as a range. It estimates a middle
            // range at a quarter of the table and may choose a full scan, so the bound on the first
            // column is repeated.
            let first = format!("{} {}= {value}", ident(column), &operator[..1]);
            let columns = columns.iter().take(values.len()).map(String::as_str);
            format!(
                "{first} AND ({}) {operator} ({})",
                idents(columns),
                values.join(", ")
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound(values: &[&str]) -> KeyBound {
        KeyBound(values.iter().map(|value| (*value).to_owned()).collect())
    }

    #[test]
    fn ranges_are_half_open_and_may_name_a_prefix_of_the_key() {
        let key = ["a".to_owned(), "b".to_owned()];
        let range = KeyRange {
            from: Some(bound(&["'1'", "'2'"])),
            until: Some(bound(&["'3'"])),
        };
        assert_eq!(
            condition(&key, &range).expect("bounded"),
            "\"a\" >= '1' AND (\"a\", \"b\") >= ('1', '2') AND \"a\" < '3'"
        );
        assert_eq!(condition(&key, &KeyRange::default()), None);
    }
}
