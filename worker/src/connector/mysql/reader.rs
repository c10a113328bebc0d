//! Streams and counts table rows with one `SELECT` per key range, on a single connection using the
//! text protocol.
//!
//! No transaction is normally held, because a long snapshot would delay InnoDB purge. The
//! exceptions are tables without a key, reads that the server also counts, and reads in a borrowed
//! snapshot session.

pub mod count;

use async_trait::async_trait;
use common::code::Code;
use common::limits;
use common::schema::{CellForm, KeyBound, KeyRange};
use common::value::RowBatch;
use mysql_async::Value;

use super::error::Failed;
use super::pinned;
use super::quote::{hex, ident, table_name};
use super::rows::Rows;
use super::session::{Duty, Host, Session};
use super::types;
use crate::connector::{Error, Portion, ReadRequest, Result, Role, Room, SourceReader};

/// Maximum number of bytes of a value shown in an error message.
const SHOWN_BYTES: usize = 40;
/// Statements that start the transaction of a counted read. The first query takes the snapshot,
/// after acquiring the table's metadata lock.
const BEGIN_COUNTED: [&str; 2] = [
    "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    "START TRANSACTION READ ONLY",
];

/// A [`SourceReader`] that streams key ranges of one table as row batches.
pub struct Reader {
    server_count: Option<u64>,
    /// The connection, or `None` after all rows have been read.
    link: Option<Link>,
    /// Whether the connection is kept open for [`Reader::into_link`].
    is_borrowed: bool,
    /// Queries that have not started yet, in reverse order.
    waiting: Vec<String>,
    running: bool,
    expected: Expected,
    /// The binlog position of the snapshot in which the rows are read, if any.
    snapshot: Option<String>,
    portion: Portion,
}

/// A connection for reading rows: the direct protocol client or a driver session.
pub enum Link {
    Rows(Box<Rows>),
    /// A driver session, used for a snapshot with a binlog position or when the direct client
    /// cannot authenticate.
    Driver(Session),
}

impl Link {
    /// Runs a statement that returns no rows.
    pub async fn run(&mut self, sql: &str) -> std::result::Result<(), Failed> {
        match self {
            Link::Rows(rows) => rows.start(sql).await,
            Link::Driver(session) => session.run(sql).await.map(drop),
        }
    }

    /// Returns the server's row count if the request asks for it.
    async fn count(&mut self, host: &Host, request: &ReadRequest) -> Result<Option<u64>> {
        match self {
            _ if !request.counted => Ok(None),
            Link::Rows(rows) => count::on_bulk(rows, host, request).await.map(Some),
            Link::Driver(session) => count::on_session(session, host, request).await.map(Some),
        }
    }

    /// Sets the memory budget from which long rows reserve space.
    async fn within(self, room: Room) -> Link {
        match self {
            Link::Rows(rows) => Link::Rows(Box::new(rows.within(room))),
            driver => {
                room.make_as_estimated().await;
                driver
            }
        }
    }
}

/// The table and column details needed to validate values as they are read.
struct Expected {
    table: String,
    columns: Vec<Cell>,
}

struct Cell {
    name: String,
    /// The column's character set, if the server converts its values to UTF-8.
    converted_from: Option<String>,
}

impl Reader {
    fn new(link: Link, database: &str, request: &ReadRequest) -> Result<Reader> {
        let expected = Expected::of(request)?;
        let mut waiting = statements(database, request);
        waiting.reverse();
        Ok(Reader {
            server_count: None,
            link: Some(link),
            is_borrowed: false,
            waiting,
            running: false,
            expected,
            snapshot: None,
            portion: request.portion.clone(),
        })
    }

    /// Creates a reader for the rows that satisfy an SQL condition.
    pub fn of_some(
        session: Session,
        database: &str,
        request: &ReadRequest,
        condition: &str,
    ) -> Result<Reader> {
        Ok(Reader {
            waiting: vec![format!("{} WHERE {condition}", select(database, request))],
            ..Reader::new(Link::Driver(session), database, request)?
        })
    }

    /// Connects, and counts the rows of a counted read in the transaction that reads them.
    pub async fn open(host: &Host, request: &ReadRequest) -> Result<Reader> {
        let mut reader = Reader::connect(host, request).await?;
        if let Some(link) = &mut reader.link {
            if request.counted && !request.pinned {
                for sql in BEGIN_COUNTED {
                    link.run(sql).await?;
                }
            }
            reader.server_count = link.count(host, request).await?;
        }
        Ok(reader)
    }

    /// Reads in the open transaction of `link`.
    pub async fn borrowing(link: Link, host: &Host, request: &ReadRequest) -> Result<Reader> {
        let mut link = link.within(request.room.clone()).await;
        Ok(Reader {
            is_borrowed: true,
            server_count: link.count(host, request).await?,
            ..Reader::new(link, &host.database, request)?
        })
    }

    /// Discards the remaining rows of the current query and returns the borrowed connection, or
    /// `None` if it failed.
    pub async fn into_link(mut self) -> Option<Link> {
        self.waiting.clear();
        while self.next().await.ok()?.is_some() {}
        Some(self.link?.within(Room::default()).await)
    }

    /// Connects and, if requested, takes a snapshot with a known binlog position.
    async fn connect(host: &Host, request: &ReadRequest) -> Result<Reader> {
        if !request.pinned
            && let Some(rows) = Rows::open(host, Role::Source).await
        {
            tracing::debug!(table = %request.table.name, "reading with the direct protocol client");
            let rows = Box::new(rows.within(request.room.clone()));
            return Reader::new(Link::Rows(rows), &host.database, request);
        }
        tracing::debug!(table = %request.table.name, "reading through the driver");
        request.room.make_as_estimated().await;
        let mut session = host.open(Role::Source, Duty::Read).await?;
        let snapshot = if request.pinned {
            Some(pinned::pin(host, &mut session, &request.table).await?)
        } else {
            None
        };
        let mut reader = Reader::new(Link::Driver(session), &host.database, request)?;
        reader.snapshot = snapshot;
        Ok(reader)
    }
}

/// Reads a small result into one batch, within the caller's session and transaction. `which` is the
/// SQL after `WHERE`.
pub async fn rows_on(
    session: &mut Session,
    database: &str,
    request: &ReadRequest,
    which: &str,
) -> Result<RowBatch> {
    let expected = Expected::of(request)?;
    let mut batch = RowBatch::new(expected.columns.len());
    let select = select(database, request);
    session.start(&format!("{select} WHERE {which}")).await?;
    while let Some(row) = session.next_row().await? {
        append(&expected, &mut batch, row)?;
    }
    Ok(batch)
}

/// Validates a row from the driver and appends it to `batch`.
fn append(expected: &Expected, batch: &mut RowBatch, row: Vec<Value>) -> Result<()> {
    for (at, cell) in row.into_iter().enumerate() {
        match cell {
            Value::NULL => batch.push_null(),
            Value::Bytes(bytes) => {
                expected.check(at, &bytes)?;
                batch.push(&bytes);
            }
            // The text protocol returns only NULL and bytes, so this should not occur.
            other => batch.push(other.as_sql(true).as_bytes()),
        }
    }
    Ok(())
}

impl Expected {
    fn of(request: &ReadRequest) -> Result<Expected> {
        let converted = |column| match request.form {
            CellForm::Canonical => types::foreign_charset(column).map(str::to_owned),
            CellForm::Native => None,
        };
        let columns: Vec<Cell> = request
            .table
            .copied_columns()
            .map(|column| Cell {
                name: column.name.clone(),
                converted_from: converted(column),
            })
            .collect();
        let table = request.table.name.clone();
        if columns.is_empty() {
            let what = format!("table {table} has no columns to copy");
            return Err(Error::permanent(Code::UnsupportedTable, what));
        }
        Ok(Expected { table, columns })
    }

    /// Fails if a value exceeds the size limit or could not be converted to UTF-8 without loss.
    fn check(&self, at: usize, bytes: &[u8]) -> Result<()> {
        let Some(column) = self.columns.get(at) else {
            return Ok(());
        };
        let place = || format!("{}.{}", self.table, column.name);
        if bytes.len() > limits::CELL_BYTES_MAX {
            let what = format!("column {} contains a value of {} bytes, which exceeds the value size limit", place(), bytes.len());
            return Err(Error::permanent(Code::UnsupportedType, what));
        }
        if let Some(charset) = &column.converted_from
            && std::str::from_utf8(bytes).is_err()
        {
            let mut shown = String::new();
            let raw = bytes.strip_suffix(b"\xFF").unwrap_or(bytes);
            hex(&raw[..raw.len().min(SHOWN_BYTES)], &mut shown);
            let what = format!(
                "column {} contains text that cannot be converted from character set \
                 {charset} to Unicode: X'{shown}'",
                place()
            );
            return Err(Error::permanent(Code::NotRepresentable, what));
        }
        Ok(())
    }
}

#[async_trait]
impl SourceReader for Reader {
    async fn next(&mut self) -> Result<Option<RowBatch>> {
        let mut batch = RowBatch::up_to(self.expected.columns.len(), self.portion.bytes());
        let expected = &self.expected;
        while let Some(link) = &mut self.link
            && !batch.is_full()
        {
            if !self.running {
                let Some(sql) = self.waiting.pop() else {
                    if let Some(Link::Rows(rows)) = self.link.take_if(|_| !self.is_borrowed) {
                        rows.close().await;
                    }
                    break;
                };
                match link {
                    Link::Rows(rows) => rows.start(&sql).await?,
                    Link::Driver(session) => session.start(&sql).await?,
                }
            }
            self.running = match link {
                Link::Rows(rows) => {
                    let look = |at, cell: &[u8]| expected.check(at, cell);
                    !rows.fill(&mut batch, look).await?
                }
                Link::Driver(session) => match session.next_row().await? {
                    Some(row) => {
                        append(expected, &mut batch, row)?;
                        true
                    }
                    None => false,
                },
            };
        }
        Ok((!batch.is_empty()).then_some(batch))
    }

    fn server_count(&self) -> Option<u64> {
        self.server_count
    }

    fn snapshot(&self) -> Option<String> {
        self.snapshot.clone()
    }
}

fn select(database: &str, request: &ReadRequest) -> String {
    let list: Vec<String> = request
        .table
        .copied_columns()
        .map(|column| types::select(column, request.form))
        .collect();
    format!(
        "SELECT /* sterna */ {} FROM {}",
        list.join(", "),
        table_name(database, &request.table)
    )
}

/// Returns one `SELECT` per key range, or one for the whole table if there are no ranges.
fn statements(database: &str, request: &ReadRequest) -> Vec<String> {
    let select = select(database, request);
    if request.ranges.is_empty() {
        return vec![select];
    }
    let conditions = request
        .ranges
        .iter()
        .map(|range| condition(&request.key, range));
    conditions
        .map(|condition| match condition {
            None => select.clone(),
            Some(condition) => format!("{select} WHERE {condition}"),
        })
        .collect()
}

/// Returns the SQL condition for `from <= key < until`, or `None` for an unbounded range.
pub fn condition(key: &[String], range: &KeyRange) -> Option<String> {
    let from = range
        .from
        .as_ref()
        .map(|bound| beyond(key, bound, ">", ">="));
    let until = range
        .until
        .as_ref()
        .map(|bound| beyond(key, bound, "<", "<"));
    match (from, until) {
        (None, None) => None,
        (Some(one), None) | (None, Some(one)) => Some(one),
        (Some(from), Some(until)) => Some(format!("({from}) AND ({until})")),
    }
}

/// Returns a comparison of a key prefix with `bound`, expanded as
/// `a >= x AND (a > x OR (a = x AND …))`. The server uses an index for this form, but not for
/// `(a, b) >= (x, y)`.
fn beyond(key: &[String], bound: &KeyBound, strict: &str, last: &str) -> String {
    let columns: Vec<String> = key.iter().map(|name| ident(name)).collect();
    let parts: Vec<(&String, &String)> = columns.iter().zip(&bound.0).collect();
    let Some(((column, value), before)) = parts.split_last() else {
        return "TRUE".to_owned();
    };
    let mut condition = format!("{column} {last} {value}");
    for (column, value) in before.iter().rev() {
        condition = format!(
            "{column} {strict}= {value} AND ({column} {strict} {value} OR ({column} = {value} AND {condition}))"
        );
    }
    condition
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
            from: Some(bound(&["1", "2"])),
            until: Some(bound(&["3"])),
        };
        assert_eq!(
            condition(&key, &range).expect("bounded"),
            "(`a` >= 1 AND (`a` > 1 OR (`a` = 1 AND `b` >= 2))) AND (`a` < 3)"
        );
        assert_eq!(condition(&key, &KeyRange::default()), None);
    }
}
