//! Streams and counts table rows with one `SELECT` per key range, on a single connection using the
//! text protocol.
//!
//! No transaction is normally held, because a long snapshot would delay InnoDB purge. The
//! exceptions are tables without a key, reads that the server also counts, and reads in a borrowed
//! snapshot session.

pub(crate) mod row_count;
mod warnings;

use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::limits;
use common::row::batch::RowBatch;
use common::schema::{CellForm, KeyBound, KeyRange, TableRef};
use common::schema::{RangeKey, RangeKind};
use common::verify::split::slice_condition;
use connector_base::shared::read::null_count::{NullCheck, ServerCounts};
use connector_base::shared::read::row_count::deadline_ms as scan_deadline_ms;
use connector_base::{BatchSize, Error, MemoryReservation, ReadRequest, Result, SourceReader};
use mysql_async::Value;

use super::{hash_classes, keyless_table_snapshot};
use crate::catalog::type_mapping;
use crate::connection::bulk_read_client::TextProtocolClient;
use crate::connection::quote::{quote_ident, table_name};
use crate::connection::server_variables::limit_query_time;
use crate::connection::session::{MysqlHost, MysqlSession};
use crate::error::is_cancellation;

/// Maximum number of bytes of a value shown in an error message.
const MAX_DISPLAY_BYTES: usize = 40;
/// Statements that start the transaction of a counted read. The first query takes the snapshot,
/// after acquiring the table's metadata lock.
const BEGIN_COUNTED: [&str; 2] = [
    "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    "START TRANSACTION READ ONLY",
];

/// A [`SourceReader`] that streams key ranges of one table as row batches.
pub(crate) struct MysqlReader {
    pub(super) counts: NullCheck,
    /// The connection, or `None` after all rows have been read.
    link: Option<TextProtocolClient>,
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
    fn new(
        mut link: TextProtocolClient,
        database: &str,
        request: &ReadRequest,
    ) -> Result<MysqlReader> {
        link.set_read_deadline(silence_deadline_ms(request));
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
    pub(crate) fn with_condition(
        link: TextProtocolClient,
        database: &str,
        request: &ReadRequest,
        condition: &str,
    ) -> Result<MysqlReader> {
        Ok(MysqlReader {
            pending: vec![format!(
                "{} WHERE {condition}",
                select_sql(database, request)
            )],
            ..MysqlReader::new(link, database, request)?
        })
    }

    /// Connects to read all rows of a view, which the server aborts after `limit`.
    pub(crate) async fn open_view(
        host: &MysqlHost,
        request: &ReadRequest,
        limit: Duration,
    ) -> Result<MysqlReader> {
        let mut link = TextProtocolClient::open(host).await?;
        limit_query_time(&mut link, limit).await?;
        let mut reader = MysqlReader::with_condition(link, &host.database, request, "TRUE")?;
        if let Some(link) = &mut reader.link {
            link.set_read_deadline(silence_deadline_ms(request).max(limit.as_millis() as u64));
        }
        Ok(reader)
    }

    /// Connects, takes the snapshot of a pinned read, and counts the rows of a counted read in the
    /// transaction that reads them.
    pub(crate) async fn open(host: &MysqlHost, request: &ReadRequest) -> Result<MysqlReader> {
        let link = TextProtocolClient::open(host).await?;
        let link = link.with_budget(request.room.clone());
        let mut reader = MysqlReader::new(link, &host.database, request)?;
        let Some(link) = &mut reader.link else {
            return Ok(reader);
        };
        if request.pinned {
            let snapshot = keyless_table_snapshot::begin_table_snapshot(host, link, &request.table);
            reader.snapshot = Some(Box::pin(snapshot).await?);
            reader.counts.counted = row_count::count_if_requested(link, host, request).await?;
        } else if request.counted
            && let Some(first) = reader.pending.pop()
        {
            reader.is_commit_sent = reader.pending.is_empty();
            let commit = if reader.is_commit_sent {
                format!("; {}; COMMIT", warnings::SHOW)
            } else {
                String::new()
            };
            let count = row_count::count_and_start(link, host, request, &(first + &commit)).await?;
            (reader.counts.counted, reader.running) = (Some(count), true);
        }
        Ok(reader)
    }

    /// Reads in the open transaction of `link`, in which the server counted `server_count` rows.
    pub(crate) fn in_transaction(
        link: TextProtocolClient,
        host: &MysqlHost,
        request: &ReadRequest,
        server_count: Option<ServerCounts>,
    ) -> Result<MysqlReader> {
        let link = link.with_budget(request.room.clone());
        Ok(MysqlReader {
            is_borrowed: true,
            counts: NullCheck::new(request, server_count),
            ..MysqlReader::new(link, &host.database, request)?
        })
    }

    /// Records that the server has ended the current query with an error.
    pub(crate) fn mark_cancelled(&mut self) {
        self.running = false;
    }

    /// Discards the remaining rows of the current query and returns the borrowed connection, or
    /// `None` if it failed.
    pub(crate) async fn into_connection(mut self) -> Option<TextProtocolClient> {
        self.pending.clear();
        loop {
            match self.next().await {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(error) if is_cancellation(&error) => break,
                Err(_) => return None,
            }
        }
        Some(self.link?.with_budget(MemoryReservation::default()))
    }
}

/// Returns the time for which the server may send nothing. A scan that is filtered by a hash instead of
/// by columns may pass most of the table without finding a row.
fn silence_deadline_ms(request: &ReadRequest) -> u64 {
    let is_hashed = request.key.kind != RangeKind::Values;
    if is_hashed || request.counted || request.condition.is_some() {
        scan_deadline_ms(request)
    } else {
        limits::TRANSFER_DEADLINE_MS
    }
}

/// Reads a small result into one batch, within the caller's session and transaction. `which` is the
/// SQL after `WHERE`.
pub(crate) async fn read_matching_rows(
    session: &mut MysqlSession,
    database: &str,
    request: &ReadRequest,
    which: &str,
    deadline_ms: u64,
) -> Result<RowBatch> {
    let expected = ReadValidator::from_request(request)?;
    let mut batch = RowBatch::new(expected.columns.len());
    let select = format!("{} WHERE {which}", select_sql(database, request));
    let append = |row: Vec<Value>| {
        for value in row {
            // The text protocol returns only bytes and NULL.
            match value {
                Value::Bytes(bytes) => batch.push(&bytes),
                _ => batch.push_null(),
            }
        }
    };
    session.for_each_row(&select, deadline_ms, append).await?;
    for (at, cell) in (0..batch.columns()).cycle().zip(batch.cells()) {
        expected.check(at, cell.unwrap_or_default())?;
    }
    if session.has_warnings() {
        Box::pin(warnings::fetch_and_judge(session, &expected.place)).await?;
    }
    Ok(batch)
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
                    if let Some(link) = self.link.take_if(|_| !self.is_borrowed) {
                        link.return_to_pool();
                    }
                    break;
                };
                conn.start(&sql).await?;
            }
            let validate = |at, cell: &[u8]| validator.check(at, cell);
            self.running = !conn.fill(&mut batch, validate).await?;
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
        .map(|column| type_mapping::row_expression(&request.table, column, request.form))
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
pub(crate) fn request_condition(request: &ReadRequest, range: &KeyRange) -> Option<String> {
    request.restrict(match request.key.row_hash() {
        Some(hash) => Some(hash_classes::class_condition(&hash, request, range)),
        None => range_condition(&request.key, range),
    })
}

/// Returns the SQL condition for `from <= key < until`, or `None` for an unbounded range.
pub(crate) fn range_condition(key: &RangeKey, range: &KeyRange) -> Option<String> {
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
pub(crate) fn bound_condition(
    key: &[String],
    bound: &KeyBound,
    strict: &str,
    last: &str,
) -> String {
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
