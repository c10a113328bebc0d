//! Reads rows: `COPY (SELECT …) TO STDOUT` over key ranges, one after another on one connection; where others
//! are to be spared the SELECT alone, whose rows come in portions.
//! No snapshot outlasts a range (a long one keeps the source from vacuuming; where others are spared a range
//! may take minutes) unless the read is pinned: then everything is read in one snapshot, whose place among the
//! transactions is known.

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

/// How many digits of a `money` are behind the point is the database's own matter.
pub const OWN_LOCALE: &str = "RESET lc_monetary";
pub const BEGIN_PINNED: &str = "BEGIN TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY";
/// As the first statement it takes the snapshot of all.
const SNAPSHOT: &str = "SELECT pg_catalog.pg_current_snapshot()::text";
/// Of a row, until the first has come.
const ROW_BYTES: usize = 1 << 10;
/// Where answers are under way for longer, more is asked for at once.
pub const WAY: Duration = Duration::from_millis(2);

/// See [`SourceReader`].
pub struct Reader {
    server_count: Option<u64>,
    in_transaction: bool,
    /// None once everything is read.
    link: Option<Link>,
    snapshot: Option<String>,
}

/// What reads.
enum Link {
    Rows(Box<Copies>),
    /// Where [`Rows`] can't sign in.
    Driver(Pump),
}

/// Statements that are read one after the other.
struct Copies {
    rows: Rows,
    /// SELECTs that aren't started yet, last first.
    waiting: Vec<String>,
    /// How far the one under way is.
    read: Filled,
    lines: Lines,
    portion: Portion,
    /// Of the last rows.
    row_bytes: usize,
}

/// The driver's connection, which reads only while it is waited for.
struct Pump {
    /// None = ended.
    pump: Option<Pin<Box<dyn Future<Output = Result<()>> + Send>>>,
    batches: mpsc::Receiver<RowBatch>,
}

/// What [`pump`] reads.
struct Work {
    lines: Lines,
    selects: Vec<String>,
    portion: Portion,
}

/// Takes rows out of what COPY says. The server sends a row in each piece, as it happens; what it
/// promises is bytes.
struct Lines {
    table: String,
    fields: Vec<Field>,
    /// The beginning of a row whose end is still to come.
    carried: Vec<u8>,
    /// In place of lines: the binary format.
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

    /// `in_transaction`: the caller has begun the transaction to read in. The reader ends it.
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

    /// The same through the driver. The transaction lasts as long as the session.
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

/// The rows of which one of `conditions` is true, read on a session that is in a transaction.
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
            // All rows are there, whatever becomes of the session.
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

    /// Takes the snapshot in which all is read from now on; which that is.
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
                // Others have their turn before more is asked for.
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
            // An empty cell fills a batch, too.
            self.row_bytes = bytes.max(batch.columns() * 8).max(1);
        }
        Ok((!batch.is_empty()).then_some(batch))
    }

    /// How many are to come next; 0 = all.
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
    /// The statement that gives the rows of `select` in the format that is read here.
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

/// Runs the statements and sends their rows on. Dropped half way, it takes the connection with it.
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
                // `next` takes it before more is read.
                tokio::task::yield_now().await;
            }
        }
    }
    if !batch.is_empty() {
        // Nobody listens only when nobody wants it.
        let _ = full.send(batch).await;
    }
    Ok(())
}

/// What decodes the rows, and the statements that give them.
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

/// One for each condition; None = all rows.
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
    // A root is read through only where its partitions aren't tables of the job themselves;
    // children by inheritance always are.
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

/// `from <= key < until`; None = everything. Literals have no type of their own: they take the
/// column's, and with it the order of its own index.
pub fn condition(key: &[String], range: &KeyRange) -> Option<String> {
    let sides = [(&range.from, ">="), (&range.until, "<")];
    let parts: Vec<String> = sides
        .into_iter()
        .filter_map(|(bound, operator)| Some(side(key, bound.as_ref()?, operator)))
        .collect();
    (!parts.is_empty()).then(|| parts.join(" AND "))
}

/// `key <op> bound` over a prefix of the key's columns.
fn side(key: &[String], bound: &KeyBound, operator: &str) -> String {
    match (key, bound.0.as_slice()) {
        (_, []) | ([], _) => "TRUE".to_owned(),
        ([column, ..], [value]) => format!("{} {operator} {value}", ident(column)),
        (columns @ [column, ..], values @ [value, ..]) => {
            // The planner sees no range in two comparisons of rows: it takes one in the middle for a quarter of the
            // table, and may read all of it for each. What they say of the first column is therefore said again.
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
