//! Streams and counts table rows with one `SELECT` per key range, on a single connection using the
//! text protocol.
//!
//! No transaction is normally held, because a long snapshot would delay InnoDB purge. The
//! exceptions are tables without a key, reads that the server also counts, and reads in a borrowed
//! snapshot session.

pub(crate) mod row_count;
mod warnings;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::limits;
use common::row::batch::RowBatch;
use common::schema::{CellForm, KeyBound, KeyRange, TableRef};
use common::schema::{RangeKey, RangeKind};
use common::verify::split::slice_condition;
use connector_base::shared::lock_yield::SessionWatch;
use connector_base::shared::read::null_count::{NullCheck, ServerCounts};
use connector_base::shared::read::row_count::deadline_ms as scan_deadline_ms;
use connector_base::{
    BatchSize, Error, MemoryReservation, ReadRequest, Result, Role, SourceReader,
};
use mysql_async::Value;

use super::{hash_classes, keyless_table_snapshot};
use crate::catalog::type_mapping;
use crate::connection::bulk_read_client::TextProtocolClient;
use crate::connection::quote::{quote_ident, table_name};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::error::{MysqlError, is_cancellation};

/// Maximum number of bytes of a value shown in an error message.
const MAX_DISPLAY_BYTES: usize = 40;
/// Statements that start the transaction of a counted read. The first query takes the snapshot,
/// after acquiring the table's metadata lock.
const BEGIN_COUNTED: [&str; 2] = [
    "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    "START TRANSACTION READ ONLY",
];

/// A [`SourceReader`] that streams key ranges of one table as row batches.
pub struct MysqlReader {
    pub(super) counts: NullCheck,
    /// The connection, or `None` after all rows have been read.
    link: Option<ReadConnection>,
    /// Whether the connection is kept open for [`MysqlReader::into_connection`].
    is_borrowed: bool,
    /// Queries that have not started yet, in reverse order.
    pending: Vec<String>,
    running: bool,
    /// Whether the warnings and the response to a COMMIT follow the rows of the last query.
    is_commit_sent: bool,
    validator: ReadValidator,
    /// The binlog position of the snapshot in which the rows are read, if any.
    snapshot: Option<String>,
    portion: BatchSize,
}

/// A connection for reading rows: the direct protocol client or a driver session.
pub enum ReadConnection {
    Direct(Box<TextProtocolClient>),
    /// A driver session, used for a snapshot with a binlog position or when the direct client
    /// cannot authenticate.
    Driver(Box<MysqlSession>),
}

impl ReadConnection {
    pub fn watch(&self) -> &SessionWatch {
        match self {
            ReadConnection::Direct(rows) => &rows.watch,
            ReadConnection::Driver(session) => &session.watch,
        }
    }

    /// Runs a statement that returns no rows.
    pub async fn run(&mut self, sql: &str) -> std::result::Result<(), MysqlError> {
        match self {
            ReadConnection::Direct(rows) => rows.start(sql).await,
            ReadConnection::Driver(session) => session.run(sql).await.map(drop),
        }
    }

    /// Runs statements that return no rows in one round trip, up to the first error.
    pub async fn run_all(&mut self, statements: &[String]) -> Result<()> {
        match self {
            ReadConnection::Direct(rows) => {
                rows.start(&statements.join("; ")).await?;
                for _ in 1..statements.len() {
                    rows.read_response().await?;
                }
            }
            ReadConnection::Driver(session) => {
                session
                    .run_statements(statements, limits::STATEMENT_DEADLINE_MS)
                    .await?;
            }
        }
        Ok(())
    }

    /// Runs a query with a small result, and returns the cells of all its rows.
    pub async fn cells(&mut self, sql: &str, columns: usize) -> Result<Vec<Option<String>>> {
        match self {
            ReadConnection::Direct(rows) => {
                rows.row_with_timeout(sql, columns, limits::STATEMENT_DEADLINE_MS)
                    .await
            }
            ReadConnection::Driver(session) => Ok(session.query_rows(sql).await?.concat()),
        }
    }

    /// Counts the rows of small tables in one round trip.
    pub async fn count_tables(
        &mut self,
        host: &MysqlHost,
        requests: &[ReadRequest],
    ) -> Result<Vec<ServerCounts>> {
        match self {
            ReadConnection::Direct(rows) => {
                let sql = row_count::table_counts_sql(host, requests);
                let row = rows.row_with_timeout(&sql, requests.len(), limits::TRANSFER_DEADLINE_MS);
                ServerCounts::parse_each(&row.await?, requests.len())
            }
            ReadConnection::Driver(session) => {
                row_count::count_tables(session, host, requests).await
            }
        }
    }

    /// Returns the server's row count if the request asks for it.
    pub async fn count(
        &mut self,
        host: &MysqlHost,
        request: &ReadRequest,
    ) -> Result<Option<ServerCounts>> {
        match self {
            _ if !request.counted => Ok(None),
            ReadConnection::Direct(rows) => row_count::count_on_direct_client(rows, host, request)
                .await
                .map(Some),
            ReadConnection::Driver(session) => row_count::count_on_session(session, host, request)
                .await
                .map(Some),
        }
    }

    /// Sets the read timeout for a request. A scan that is filtered by a hash instead of by columns
    /// may pass most of the table without finding a row.
    fn allow_silence(&mut self, request: &ReadRequest) {
        let is_hashed = request.key.kind != RangeKind::Values;
        let deadline_ms = if is_hashed || request.counted || request.condition.is_some() {
            scan_deadline_ms(request)
        } else {
            limits::TRANSFER_DEADLINE_MS
        };
        match self {
            ReadConnection::Direct(rows) => rows.set_read_deadline(deadline_ms),
            ReadConnection::Driver(session) => {
                session.read_deadline_ms = deadline_ms.max(session.read_deadline_ms)
            }
        }
    }

    /// Sets the memory budget from which long rows reserve space.
    async fn with_budget(self, reservation: MemoryReservation) -> ReadConnection {
        match self {
            ReadConnection::Direct(rows) => {
                ReadConnection::Direct(Box::new(rows.with_budget(reservation)))
            }
            driver => {
                reservation.make_as_estimated().await;
                driver
            }
        }
    }
}

/// The table and column details needed to validate values as they are read.
struct ReadValidator {
    table: String,
    columns: Vec<ValidatedColumn>,
    place: TableRef,
}

struct ValidatedColumn {
    name: String,
    /// The column's character set, if the server converts its values to UTF-8.
    converted_from: Option<String>,
}

impl MysqlReader {
    fn new(mut link: ReadConnection, database: &str, request: &ReadRequest) -> Result<MysqlReader> {
        link.allow_silence(request);
        let expected = ReadValidator::from_request(request)?;
        let mut waiting = range_queries(database, request);
        waiting.reverse();
        Ok(MysqlReader {
            counts: NullCheck::new(request, None),
            link: Some(link),
            is_borrowed: false,
            pending: waiting,
            running: false,
            is_commit_sent: false,
            validator: expected,
            snapshot: None,
            portion: request.portion.clone(),
        })
    }

    /// Creates a reader for the rows that satisfy an SQL condition.
    pub fn with_condition(
        session: MysqlSession,
        database: &str,
        request: &ReadRequest,
        condition: &str,
    ) -> Result<MysqlReader> {
        Ok(MysqlReader {
            pending: vec![format!(
                "{} WHERE {condition}",
                select_sql(database, request)
            )],
            ..MysqlReader::new(ReadConnection::Driver(Box::new(session)), database, request)?
        })
    }

    /// Connects, and counts the rows of a counted read in the transaction that reads them.
    pub async fn open(host: &MysqlHost, request: &ReadRequest) -> Result<MysqlReader> {
        let mut reader = MysqlReader::connect(host, request).await?;
        if request.counted
            && let Some(ReadConnection::Direct(rows)) = &mut reader.link
            && let Some(first) = reader.pending.pop()
        {
            reader.is_commit_sent = reader.pending.is_empty();
            let commit = if reader.is_commit_sent {
                format!("; {}; COMMIT", warnings::SHOW)
            } else {
                String::new()
            };
            let count = row_count::count_and_start(rows, host, request, &(first + &commit)).await?;
            (reader.counts.counted, reader.running) = (Some(count), true);
        } else if let Some(link) = &mut reader.link {
            if request.counted && !request.pinned {
                link.run_all(&BEGIN_COUNTED.map(str::to_owned)).await?;
            }
            reader.counts.counted = link.count(host, request).await?;
        }
        Ok(reader)
    }

    /// Reads in the open transaction of `link`, in which the server counted `server_count` rows.
    pub async fn in_transaction(
        link: ReadConnection,
        host: &MysqlHost,
        request: &ReadRequest,
        server_count: Option<ServerCounts>,
    ) -> Result<MysqlReader> {
        let link = link.with_budget(request.room.clone()).await;
        Ok(MysqlReader {
            is_borrowed: true,
            counts: NullCheck::new(request, server_count),
            ..MysqlReader::new(link, &host.database, request)?
        })
    }

    /// Records that the server has ended the current query with an error.
    pub fn mark_cancelled(&mut self) {
        self.running = false;
    }

    /// Discards the remaining rows of the current query and returns the borrowed connection, or
    /// `None` if it failed.
    pub async fn into_connection(mut self) -> Option<ReadConnection> {
        self.pending.clear();
        loop {
            match self.next().await {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(error) if is_cancellation(&error) => break,
                Err(_) => return None,
            }
        }
        Some(self.link?.with_budget(MemoryReservation::default()).await)
    }

    /// Connects and, if requested, takes a snapshot with a known binlog position.
    async fn connect(host: &MysqlHost, request: &ReadRequest) -> Result<MysqlReader> {
        if !request.pinned
            && let Some(rows) = TextProtocolClient::open(host, Role::Source).await
        {
            tracing::debug!(table = %request.table.name, "reading with the direct protocol client");
            let rows = Box::new(rows.with_budget(request.room.clone()));
            return MysqlReader::new(ReadConnection::Direct(rows), &host.database, request);
        }
        tracing::debug!(table = %request.table.name, "reading through the driver");
        request.room.make_as_estimated().await;
        let mut session = host.open(Role::Source, SessionUse::Read).await?;
        let snapshot = if request.pinned {
            Some(
                keyless_table_snapshot::begin_table_snapshot(host, &mut session, &request.table)
                    .await?,
            )
        } else {
            None
        };
        let mut reader = MysqlReader::new(
            ReadConnection::Driver(Box::new(session)),
            &host.database,
            request,
        )?;
        reader.snapshot = snapshot;
        Ok(reader)
    }
}

/// Reads a small result into one batch, within the caller's session and transaction. `which` is the
/// SQL after `WHERE`.
pub async fn read_matching_rows(
    session: &mut MysqlSession,
    database: &str,
    request: &ReadRequest,
    which: &str,
) -> Result<RowBatch> {
    let expected = ReadValidator::from_request(request)?;
    let mut batch = RowBatch::new(expected.columns.len());
    let select = select_sql(database, request);
    session.start(&format!("{select} WHERE {which}")).await?;
    while let Some(row) = session.next_row().await? {
        append_driver_row(&expected, &mut batch, row)?;
    }
    Box::pin(warnings::check_session(session, &expected.place)).await?;
    Ok(batch)
}

/// Validates a row from the driver and appends it to `batch`.
fn append_driver_row(
    expected: &ReadValidator,
    batch: &mut RowBatch,
    row: Vec<Value>,
) -> Result<()> {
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

impl ReadValidator {
    fn from_request(request: &ReadRequest) -> Result<ReadValidator> {
        let converted = |column| match request.form {
            CellForm::Canonical => type_mapping::non_utf8_charset(column).map(str::to_owned),
            CellForm::Native => None,
        };
        let columns: Vec<ValidatedColumn> = request
            .table
            .copied_columns()
            .map(|column| ValidatedColumn {
                name: column.name.clone(),
                converted_from: converted(column),
            })
            .collect();
        let table = request.table.name.clone();
        if columns.is_empty() {
            let what = format!("table {table} has no columns to copy");
            return Err(Error::permanent(Code::UnsupportedTable, what));
        }
        Ok(ReadValidator {
            table,
            columns,
            place: request.table.place(),
        })
    }

    /// Fails if a value exceeds the size limit or could not be converted to UTF-8 without loss.
    fn check(&self, at: usize, bytes: &[u8]) -> Result<()> {
        let Some(column) = self.columns.get(at) else {
            return Ok(());
        };
        let full_name = || format!("{}.{}", self.table, column.name);
        if bytes.len() > limits::CELL_BYTES_MAX {
            let what = format!(
                "column {} contains a value of {} bytes, which exceeds the limit of {} bytes",
                full_name(),
                bytes.len(),
                limits::CELL_BYTES_MAX
            );
            return Err(Error::permanent(Code::UnsupportedType, what));
        }
        if let Some(charset) = &column.converted_from
            && std::str::from_utf8(bytes).is_err()
        {
            let raw = bytes.strip_suffix(b"\xFF").unwrap_or(bytes);
            let shown = hex::encode_upper(&raw[..raw.len().min(MAX_DISPLAY_BYTES)]);
            let what = format!(
                "column {} contains text that cannot be converted from character set \
                 {charset} to Unicode: X'{shown}'",
                full_name()
            );
            return Err(Error::permanent(Code::NotRepresentable, what));
        }
        Ok(())
    }
}

#[async_trait]
impl SourceReader for MysqlReader {
    async fn next(&mut self) -> Result<Option<RowBatch>> {
        let mut batch = RowBatch::up_to(self.validator.columns.len(), self.portion.bytes());
        let validator = &self.validator;
        while let Some(conn) = &mut self.link
            && !batch.is_full()
        {
            if !self.running {
                let Some(sql) = self.pending.pop() else {
                    if let Some(ReadConnection::Direct(rows)) =
                        self.link.take_if(|_| !self.is_borrowed)
                    {
                        rows.return_to_pool();
                    }
                    break;
                };
                match conn {
                    ReadConnection::Direct(rows) => rows.start(&sql).await?,
                    ReadConnection::Driver(session) => session.start(&sql).await?,
                }
            }
            self.running = match conn {
                ReadConnection::Direct(rows) => {
                    let validate = |at, cell: &[u8]| validator.check(at, cell);
                    !rows.fill(&mut batch, validate).await?
                }
                ReadConnection::Driver(session) => match session.next_row().await? {
                    Some(row) => {
                        append_driver_row(validator, &mut batch, row)?;
                        true
                    }
                    None => false,
                },
            };
            if !self.running {
                Box::pin(warnings::check(conn, &validator.place, self.is_commit_sent)).await?;
            }
        }
        self.counts.pass((!batch.is_empty()).then_some(batch))
    }

    fn server_count(&self) -> Option<u64> {
        self.counts.server_count()
    }

    fn snapshot(&self) -> Option<String> {
        self.snapshot.clone()
    }
}

fn select_sql(database: &str, request: &ReadRequest) -> String {
    let list: Vec<String> = request
        .table
        .copied_columns()
        .map(|column| type_mapping::select_expression(column, request.form))
        .collect();
    format!(
        "SELECT /* sterna */ {} FROM {}",
        list.join(", "),
        table_name(database, &request.table)
    )
}

/// Returns one `SELECT` per key range, or one for the whole table if there are no ranges.
fn range_queries(database: &str, request: &ReadRequest) -> Vec<String> {
    let select = select_sql(database, request);
    if request.ranges.is_empty() {
        let clause = request
            .condition
            .as_deref()
            .map(|rows| format!(" WHERE {rows}"));
        return vec![select + &clause.unwrap_or_default()];
    }
    let conditions = request
        .ranges
        .iter()
        .map(|range| request_condition(request, range));
    conditions
        .map(|condition| match condition {
            None => select.clone(),
            Some(condition) => format!("{select} WHERE {condition}"),
        })
        .collect()
}

/// Returns the SQL condition for one of a request's key ranges or hash classes.
pub fn request_condition(request: &ReadRequest, range: &KeyRange) -> Option<String> {
    request.restrict(match request.key.row_hash() {
        Some(hash) => Some(hash_classes::class_condition(&hash, request, range)),
        None => range_condition(&request.key, range),
    })
}

/// Returns the SQL condition for `from <= key < until`, or `None` for an unbounded range.
pub fn range_condition(key: &RangeKey, range: &KeyRange) -> Option<String> {
    if let Some(condition) = slice_condition(key, range) {
        return Some(condition);
    }
    let from = range
        .from
        .as_ref()
        .map(|bound| bound_condition(&key.columns, bound, ">", ">="));
    let until = range
        .until
        .as_ref()
        .map(|bound| bound_condition(&key.columns, bound, "<", "<"));
    match (from, until) {
        (None, None) => None,
        (Some(condition), None) | (None, Some(condition)) => Some(condition),
        (Some(from), Some(until)) => Some(format!("({from}) AND ({until})")),
    }
}

/// Returns a comparison of a key prefix with `bound`, expanded as
/// `a >= x AND (a > x OR (a = x AND …))`. The server uses an index for this form, but not for
/// `(a, b) >= (x, y)`.
pub fn bound_condition(key: &[String], bound: &KeyBound, strict: &str, last: &str) -> String {
    let columns: Vec<String> = key.iter().map(|name| quote_ident(name)).collect();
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
        let key = RangeKey::values(vec!["a".to_owned(), "b".to_owned()]);
        let range = KeyRange {
            from: Some(bound(&["1", "2"])),
            until: Some(bound(&["3"])),
        };
        assert_eq!(
            range_condition(&key, &range).expect("bounded"),
            "(`a` >= 1 AND (`a` > 1 OR (`a` = 1 AND `b` >= 2))) AND (`a` < 3)"
        );
        assert_eq!(range_condition(&key, &KeyRange::default()), None);
    }
}
