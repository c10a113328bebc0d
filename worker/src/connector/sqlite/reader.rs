//! Streams the rows of a SQLite table on a blocking thread, one key range at a time, and builds the
//! range conditions.

pub mod count;

use common::code::Code;
use common::schema::{KeyBound, KeyRange, TableSchema};
use common::value::RowBatch;
use rusqlite::{Connection, params_from_iter};
use tokio_util::task::AbortOnDropHandle;

use async_trait::async_trait;

use super::cells::read_any;
use super::layout::Layout;
use super::row::{Arguments, Stored, Value};
use super::session::{Place, Session, quote};
use crate::connector::snapshot::pool::Loan;
use crate::connector::{Error, Portion, ReadRequest, Result, SourceReader, ahead};

/// The [`SourceReader`] for SQLite. Dropping it aborts its background task.
pub struct Reader {
    server_count: Option<u64>,
    batches: ahead::Receiver,
    snapshot: Option<String>,
    task: Option<AbortOnDropHandle<Result<()>>>,
}

impl Reader {
    /// Starts reading. In WAL mode, where readers do not block writers, all ranges are read in one
    /// snapshot so that no row can move between ranges.
    pub async fn start(
        mut session: Session,
        request: ReadRequest,
        wide_text: bool,
    ) -> Result<Reader> {
        let plan = Plan::new(&request, wide_text)?;
        request.room.make_as_estimated().await;
        let mut snapshot = None;
        if request.pinned || request.counted || session.has_log().await? {
            session.begin_read().await?;
        }
        if request.pinned {
            snapshot = Some(super::follow::snapshot(&mut session).await?);
        }
        let server_count = count_if_asked(&mut session, &request).await?;
        let (sender, batches) = ahead::channel();
        let task = tokio::spawn(async move {
            read(&mut session, plan, sender).await?;
            session.close().await;
            Ok(())
        });
        Ok(Reader {
            server_count,
            batches,
            snapshot,
            task: Some(AbortOnDropHandle::new(task)),
        })
    }

    /// Starts reading in the open transaction of a snapshot's session.
    pub async fn borrowing(
        mut session: Loan<Session>,
        request: ReadRequest,
        wide_text: bool,
    ) -> Result<Reader> {
        let plan = Plan::new(&request, wide_text)?;
        request.room.make_as_estimated().await;
        let server_count = count_if_asked(&mut session, &request).await?;
        let (sender, batches) = ahead::channel();
        let task = tokio::spawn(async move { read(&mut session, plan, sender).await });
        Ok(Reader {
            server_count,
            batches,
            snapshot: None,
            task: Some(AbortOnDropHandle::new(task)),
        })
    }
}

async fn count_if_asked(session: &mut Session, request: &ReadRequest) -> Result<Option<u64>> {
    if !request.counted {
        return Ok(None);
    }
    count::on_session(session, request).await.map(Some)
}

#[async_trait]
impl SourceReader for Reader {
    async fn next(&mut self) -> Result<Option<RowBatch>> {
        if let Some(batch) = self.batches.recv().await {
            return Ok(Some(batch));
        }
        match self.task.take() {
            None => Ok(None),
            Some(task) => match task.await {
                Ok(ended) => ended.map(|()| None),
                Err(error) => Err(Error::permanent(
                    Code::Internal,
                    format!("the task that reads from SQLite failed: {error}"),
                )),
            },
        }
    }

    fn server_count(&self) -> Option<u64> {
        self.server_count
    }

    fn snapshot(&self) -> Option<String> {
        self.snapshot.clone()
    }
}

/// One `SELECT` per key range, and the decoder for the result rows.
struct Plan {
    selects: Vec<(String, Arguments)>,
    layout: Layout,
    portion: Portion,
}

impl Plan {
    fn new(request: &ReadRequest, wide_text: bool) -> Result<Plan> {
        let table = &request.table;
        let (layout, list) = Layout::new(request, wide_text)?;
        let select = format!(
            "SELECT {} FROM {} AS s",
            list.join(", "),
            quote(&table.name)
        );
        let whole = [KeyRange::default()];
        let ranges = if request.ranges.is_empty() {
            &whole[..]
        } else {
            &request.ranges
        };
        let selects = ranges
            .iter()
            .map(|range| {
                let (filter, arguments) = filter(table, &request.key, range)?;
                Ok((format!("{select}{filter}"), arguments))
            })
            .collect::<Result<_>>()?;
        Ok(Plan {
            selects,
            layout,
            portion: request.portion.clone(),
        })
    }
}

impl Plan {
    /// Runs all queries and sends the batches to `sender`, blocking the thread. Stops early if the
    /// receiver closes.
    fn pump(&self, conn: &Connection, place: &Place, sender: &mut ahead::Sender) -> Result<()> {
        let empty = || RowBatch::up_to(self.layout.width(), self.portion.bytes());
        let mut batch = empty();
        for (sql, arguments) in &self.selects {
            let failed = |error| place.error(sql, &error);
            let mut statement = conn.prepare(sql).map_err(failed)?;
            let rows = statement.query(params_from_iter(arguments));
            let mut rows = rows.map_err(failed)?;
            while let Some(row) = rows.next().map_err(failed)? {
                // Wait only after stepping, because SQLite holds a large row in memory until the
                // next step.
                if !sender.blocking_wait() {
                    return Ok(());
                }
                self.layout.append(row, &mut batch)?;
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

async fn read(session: &mut Session, plan: Plan, mut sender: ahead::Sender) -> Result<()> {
    let place = session.place();
    let read = session.call(move |conn| plan.pump(conn, &place, &mut sender));
    read.await?
}

/// Builds the `WHERE` clause for a half-open key range. Bounds are passed as parameters, which have
/// no affinity, so the comparison uses the column's affinity and collation, as the index does.
pub fn filter(
    table: &TableSchema,
    key: &[String],
    range: &KeyRange,
) -> Result<(String, Arguments)> {
    let mut arguments = Arguments::default();
    let mut terms = Vec::new();
    if let Some(from) = &range.from {
        terms.push(compare(key, from, ">=", &mut arguments)?);
    }
    let is_nullable = |name: &String| {
        table.primary_key.contains(name) && table.column(name).is_none_or(|column| column.nullable)
    };
    match &range.until {
        // A key other than the rowid can contain NULL, which fails every comparison but sorts first
        // in the index.
        Some(until) if key.iter().any(is_nullable) => {
            let first = KeyBound(until.0.iter().take(1).cloned().collect());
            let near = compare(key, &first, "<=", &mut arguments)?;
            terms.push(match range.from {
                Some(_) => near,
                None => format!("({near} OR s.{} IS NULL)", quote(&key[0])),
            });
            let beyond = compare(key, until, ">=", &mut arguments)?;
            terms.push(format!("({beyond}) IS NOT 1"));
        }
        Some(until) => terms.push(compare(key, until, "<", &mut arguments)?),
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
pub fn compare(
    key: &[String],
    bound: &KeyBound,
    comparison: &str,
    arguments: &mut Arguments,
) -> Result<String> {
    if bound.0.is_empty() || bound.0.len() > key.len() {
        let what = format!("a range bound with {} values does not match the key {key:?}", bound.0.len());
        return Err(Error::permanent(Code::Internal, what));
    }
    for text in &bound.0 {
        let value = from_literal(text)
            .map_err(|reason| Error::permanent(Code::Internal, format!("invalid range bound: {reason}")))?;
        arguments.push(value);
    }
    let columns: Vec<String> = key[..bound.0.len()]
        .iter()
        .map(|name| format!("s.{}", quote(name)))
        .collect();
    let marks = vec!["?"; columns.len()];
    Ok(match columns.as_slice() {
        [one] => format!("{one} {comparison} ?"),
        _ => format!(
            "({}) {comparison} ({})",
            columns.join(", "),
            marks.join(", ")
        ),
    })
}

/// Encodes a key value as the text of a range bound. Returns `None` for NULL and for invalid UTF-8.
pub fn to_literal(stored: Stored<'_>) -> Option<String> {
    let hex = |bytes: &[u8]| {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    match stored {
        Stored::Null => None,
        Stored::Int(int) => Some(format!("i{int}")),
        Stored::Real(real) => Some(format!("r{}", hex(&real.to_bits().to_be_bytes()))),
        Stored::Text(text) => Some(format!("t{}", std::str::from_utf8(text).ok()?)),
        Stored::Blob(blob) => Some(format!("b{}", hex(blob))),
    }
}

fn from_literal(text: &str) -> std::result::Result<Value, String> {
    let bytes = text.as_bytes();
    match bytes.first() {
        Some(class @ (b'r' | b'b')) => {
            let mut cell = vec![*class];
            for pair in bytes[1..].chunks(2) {
                let pair = std::str::from_utf8(pair).map_err(|_| "expected hexadecimal digits")?;
                cell.push(u8::from_str_radix(pair, 16).map_err(|_| "expected hexadecimal digits")?);
            }
            read_any(&cell).map(Stored::to_value)
        }
        _ => read_any(bytes).map(Stored::to_value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_read_back() {
        for (stored, value) in [
            (Stored::Int(-5), Value::Int(-5)),
            (Stored::Real(1.5), Value::Real(1.5)),
            (
                Stored::Text("it's ü".as_bytes()),
                Value::Text("it's ü".into()),
            ),
            (Stored::Blob(b"\x00\xff"), Value::Blob(vec![0, 255])),
        ] {
            let literal = to_literal(stored).expect("printable");
            assert_eq!(from_literal(&literal), Ok(value));
        }
        assert_eq!(to_literal(Stored::Text(b"\xff")), None);
    }

    #[test]
    fn a_prefix_of_the_key_is_compared_alone() {
        let key = ["a".to_owned(), "b\"".to_owned()];
        let mut arguments = Arguments::default();
        let both = KeyBound(vec!["i1".into(), "tx".into()]);
        let sql = compare(&key, &both, ">=", &mut arguments).expect("two values");
        assert_eq!(sql, "(s.\"a\", s.\"b\"\"\") >= (?, ?)");
        let first = KeyBound(vec!["i1".into()]);
        let sql = compare(&key, &first, "<", &mut arguments).expect("one value");
        assert_eq!(sql, "s.\"a\" < ?");
    }
}
