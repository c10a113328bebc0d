//! Streams the rows of a SQLite table on a blocking thread, one key range at a time, and builds the
//! range conditions.

pub(crate) mod row_count;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::row::batch::RowBatch;
use common::schema::RangeKey;
use common::schema::{KeyBound, KeyRange, TableSchema};
use connector_base::shared::read::batch_channel;
use connector_base::shared::read::null_count::NullCheck;
use connector_base::shared::read::snapshot_session_pool::BorrowedSession;
use connector_base::{BatchSize, Error, ReadRequest, Result, SourceReader};
use rusqlite::{Connection, params_from_iter};
use tokio_util::task::AbortOnDropHandle;

use super::hash_classes::ClassFilter;
use super::row_decoder::SqliteRowDecoder;
use crate::catalog::value_conversion::read_tagged;
use crate::connection::session::{SqliteErrorContext, SqliteSession, quote};
use crate::connection::value_types::{SqliteParams, SqliteValue, SqliteValueRef};

/// The [`SourceReader`] for SQLite. Dropping it aborts its background task.
pub(crate) struct SqliteReader {
    counts: NullCheck,
    batches: batch_channel::BatchReceiver,
    snapshot: Option<String>,
    task: Option<AbortOnDropHandle<Result<()>>>,
}

impl SqliteReader {
    /// Starts reading. In WAL mode, where readers do not block writers, all ranges are read in one
    /// snapshot so that no row can move between ranges.
    pub(crate) async fn start(
        mut session: SqliteSession,
        request: ReadRequest,
        wide_text: bool,
    ) -> Result<SqliteReader> {
        let plan = SqliteRangeScan::new(&request, wide_text)?;
        request.room.make_as_estimated().await;
        let mut snapshot = None;
        if request.pinned || request.counted || session.is_wal_mode().await? {
            session.begin_read().await?;
        }
        if request.pinned {
            snapshot = Some(crate::cdc::snapshot_position(&mut session).await?);
        }
        let counts = count_if_requested(&mut session, &request).await?;
        let (sender, batches) = batch_channel::channel();
        let task = tokio::spawn(async move {
            run_scan(&mut session, plan, sender).await?;
            session.close().await;
            Ok(())
        });
        Ok(SqliteReader {
            counts,
            batches,
            snapshot,
            task: Some(AbortOnDropHandle::new(task)),
        })
    }

    /// Starts reading in the open transaction of a snapshot's session.
    pub(crate) async fn start_in_snapshot(
        mut session: BorrowedSession<SqliteSession>,
        request: ReadRequest,
        wide_text: bool,
    ) -> Result<SqliteReader> {
        let plan = SqliteRangeScan::new(&request, wide_text)?;
        request.room.make_as_estimated().await;
        let counts = count_if_requested(&mut session, &request).await?;
        let (sender, batches) = batch_channel::channel();
        let task = tokio::spawn(async move { run_scan(&mut session, plan, sender).await });
        Ok(SqliteReader {
            counts,
            batches,
            snapshot: None,
            task: Some(AbortOnDropHandle::new(task)),
        })
    }
}

async fn count_if_requested(
    session: &mut SqliteSession,
    request: &ReadRequest,
) -> Result<NullCheck> {
    if !request.counted {
        return Ok(NullCheck::default());
    }
    let counts = row_count::count_in_ranges(session, request).await?;
    Ok(NullCheck::new(request, Some(counts)))
}

#[async_trait]
impl SourceReader for SqliteReader {
    async fn next(&mut self) -> Result<Option<RowBatch>> {
        if let Some(batch) = self.batches.recv().await {
            return self.counts.pass(Some(batch));
        }
        match self.task.take() {
            None => Ok(None),
            Some(task) => match task.await {
                Ok(ended) => ended.and_then(|()| self.counts.pass(None)),
                Err(error) => Err(Error::permanent(
                    Code::Internal,
                    format!("the task that reads from SQLite failed: {error}"),
                )),
            },
        }
    }

    fn server_count(&self) -> Option<u64> {
        self.counts.server_count()
    }

    fn snapshot(&self) -> Option<String> {
        self.snapshot.clone()
    }
}

/// One `SELECT` per key range, and the decoder for the result rows.
struct SqliteRangeScan {
    selects: Vec<(String, SqliteParams)>,
    decoder: SqliteRowDecoder,
    class_filter: Option<ClassFilter>,
    portion: BatchSize,
}

impl SqliteRangeScan {
    fn new(request: &ReadRequest, is_utf16: bool) -> Result<SqliteRangeScan> {
        let table = &request.table;
        let (layout, list) = SqliteRowDecoder::new(request, is_utf16)?;
        let select = format!(
            "SELECT {} FROM {} AS s",
            list.join(", "),
            quote(&table.name)
        );
        let full_range = [KeyRange::default()];
        let class_filter = ClassFilter::from_request(request)?;
        let ranges = if request.ranges.is_empty() || class_filter.is_some() {
            &full_range[..]
        } else {
            &request.ranges
        };
        let selects = ranges
            .iter()
            .map(|range| {
                let (filter, arguments) = request_clause(request, range)?;
                Ok((format!("{select}{filter}"), arguments))
            })
            .collect::<Result<_>>()?;
        Ok(SqliteRangeScan {
            selects,
            decoder: layout,
            class_filter,
            portion: request.portion.clone(),
        })
    }
}

impl SqliteRangeScan {
    /// Runs all queries and sends the batches to `sender`, blocking the thread. Stops early if the
    /// receiver closes.
    fn send_batches(
        &self,
        conn: &Connection,
        context: &SqliteErrorContext,
        sender: &mut batch_channel::BatchSender,
    ) -> Result<()> {
        let empty = || RowBatch::up_to(self.decoder.width(), self.portion.bytes());
        let mut batch = empty();
        for (sql, arguments) in &self.selects {
            let failed = |error| context.error(sql, &error);
            let mut statement = conn.prepare(sql).map_err(failed)?;
            let rows = statement.query(params_from_iter(arguments));
            let mut rows = rows.map_err(failed)?;
            while let Some(row) = rows.next().map_err(failed)? {
                // Wait only after stepping, because SQLite holds a large row in memory until the
                // next step.
                if !sender.blocking_wait() {
                    return Ok(());
                }
                if let Some(filter) = &self.class_filter
                    && !filter.selects(&self.decoder, row)?
                {
                    continue;
                }
                self.decoder.append(row, &mut batch)?;
                if batch.is_full() {
                    let full = std::mem::replace(&mut batch, empty());
                    if !sender.blocking_send(full) {
                        return Ok(());
                    }
                }
            }
        }
        if !batch.is_empty() {
            // A failed send means that the receiver has closed and no longer needs the rows.
            sender.blocking_send(batch);
        }
        Ok(())
    }
}

async fn run_scan(
    session: &mut SqliteSession,
    plan: SqliteRangeScan,
    mut sender: batch_channel::BatchSender,
) -> Result<()> {
    let context = session.error_context();
    let read = session.call(move |conn| plan.send_batches(conn, &context, &mut sender));
    read.await?
}

/// Builds the `WHERE` clause for one range of a request and its row condition.
pub(crate) fn request_clause(
    request: &ReadRequest,
    range: &KeyRange,
) -> Result<(String, SqliteParams)> {
    let (clause, arguments) = range_clause(&request.table, &request.key, range)?;
    let condition = request.restrict(clause.strip_prefix(" WHERE ").map(str::to_owned));
    let clause = condition.map(|condition| format!(" WHERE {condition}"));
    Ok((clause.unwrap_or_default(), arguments))
}

/// Builds the `WHERE` clause for a half-open key range. Bounds are passed as parameters, which have
/// no affinity, so the comparison uses the column's affinity and collation, as the index does.
fn range_clause(
    table: &TableSchema,
    key: &RangeKey,
    range: &KeyRange,
) -> Result<(String, SqliteParams)> {
    let mut arguments = SqliteParams::default();
    if let Some(condition) = common::verify::split::slice_condition(key, range) {
        return Ok((format!(" WHERE {condition}"), arguments));
    }
    let key = key.columns.as_slice();
    let mut terms = Vec::new();
    if let Some(from) = &range.from {
        terms.push(bound_condition(key, from, ">=", &mut arguments)?);
    }
    let is_nullable = |name: &String| {
        table.primary_key.contains(name) && table.column(name).is_none_or(|column| column.nullable)
    };
    match &range.until {
        // A key other than the rowid can contain NULL, which fails every comparison but sorts first
        // in the index.
        Some(until) if key.iter().any(is_nullable) => {
            let first = KeyBound(until.0.iter().take(1).cloned().collect());
            let near = bound_condition(key, &first, "<=", &mut arguments)?;
            terms.push(match range.from {
                Some(_) => near,
                None => format!("({near} OR s.{} IS NULL)", quote(&key[0])),
            });
            let beyond = bound_condition(key, until, ">=", &mut arguments)?;
            terms.push(format!("({beyond}) IS NOT 1"));
        }
        Some(until) => terms.push(bound_condition(key, until, "<", &mut arguments)?),
        None => {}
    }
    let clause = if terms.is_empty() {
        String::new()
    } else {
        format!(" WHERE {}", terms.join(" AND "))
    };
    Ok((clause, arguments))
}

/// Builds a comparison such as `(s."a", s."b") >= (?, ?)` and appends the values of `bound` to
/// `arguments`.
pub(crate) fn bound_condition(
    key: &[String],
    bound: &KeyBound,
    comparison: &str,
    arguments: &mut SqliteParams,
) -> Result<String> {
    if bound.0.is_empty() || bound.0.len() > key.len() {
        let what = format!(
            "a range bound with {} values does not match the key {key:?}",
            bound.0.len()
        );
        return Err(Error::permanent(Code::Internal, what));
    }
    for text in &bound.0 {
        let value = decode_bound(text).map_err(|reason| {
            Error::permanent(Code::Internal, format!("invalid range bound: {reason}"))
        })?;
        arguments.push(value);
    }
    let columns: Vec<String> = key[..bound.0.len()]
        .iter()
        .map(|name| format!("s.{}", quote(name)))
        .collect();
    let placeholders = vec!["?"; columns.len()];
    Ok(match columns.as_slice() {
        [column] => format!("{column} {comparison} ?"),
        _ => format!(
            "({}) {comparison} ({})",
            columns.join(", "),
            placeholders.join(", ")
        ),
    })
}

/// Encodes a key value as the text of a range bound. Returns `None` for NULL and for invalid UTF-8.
pub(crate) fn encode_bound(stored: SqliteValueRef<'_>) -> Option<String> {
    match stored {
        SqliteValueRef::Null => None,
        SqliteValueRef::Int(int) => Some(format!("i{int}")),
        SqliteValueRef::Real(real) => {
            Some(format!("r{}", hex::encode(real.to_bits().to_be_bytes())))
        }
        SqliteValueRef::Text(text) => Some(format!("t{}", std::str::from_utf8(text).ok()?)),
        SqliteValueRef::Blob(blob) => Some(format!("b{}", hex::encode(blob))),
    }
}

fn decode_bound(text: &str) -> std::result::Result<SqliteValue, String> {
    let bytes = text.as_bytes();
    match bytes.first() {
        Some(class @ (b'r' | b'b')) => {
            let mut cell = vec![*class];
            cell.extend(hex::decode(&bytes[1..]).map_err(|_| "expected hexadecimal digits")?);
            read_tagged(&cell).map(SqliteValueRef::to_value)
        }
        _ => read_tagged(bytes).map(SqliteValueRef::to_value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_round_trip() {
        for (stored, value) in [
            (SqliteValueRef::Int(-5), SqliteValue::Int(-5)),
            (SqliteValueRef::Real(1.5), SqliteValue::Real(1.5)),
            (
                SqliteValueRef::Text("it's ü".as_bytes()),
                SqliteValue::Text("it's ü".into()),
            ),
            (
                SqliteValueRef::Blob(b"\x00\xff"),
                SqliteValue::Blob(vec![0, 255]),
            ),
        ] {
            let literal = encode_bound(stored).expect("printable");
            assert_eq!(decode_bound(&literal), Ok(value));
        }
        assert_eq!(encode_bound(SqliteValueRef::Text(b"\xff")), None);
    }

    #[test]
    fn short_bound_compares_only_the_key_prefix() {
        let key = ["a".to_owned(), "b\"".to_owned()];
        let mut arguments = SqliteParams::default();
        let both = KeyBound(vec!["i1".into(), "tx".into()]);
        let sql = bound_condition(&key, &both, ">=", &mut arguments).expect("two values");
        assert_eq!(sql, "(s.\"a\", s.\"b\"\"\") >= (?, ?)");
        let first = KeyBound(vec!["i1".into()]);
        let sql = bound_condition(&key, &first, "<", &mut arguments).expect("one value");
        assert_eq!(sql, "s.\"a\" < ?");
    }
}
