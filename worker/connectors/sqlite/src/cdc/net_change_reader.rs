//! Converts a range of change table entries into batches of net changes, within one read
//! transaction. For a table with a key, each changed key is emitted once, with its row as of that
//! transaction's snapshot. The output therefore moves the target from one transactionally
//! consistent state to another, however many source transactions the range contains.
//!
//! A key existed before the range unless its first entry is an insert.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::{ChangeBatch, ChangeOp, LogOrder};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use connector_base::api::change_stream_and_applier::ChangeEvent;
use connector_base::{Error, ReadRequest, Result, SourceTransaction};
use tokio::sync::mpsc;

use super::bind_id;
use super::capture_triggers::{CHANGES_TABLE, CaptureKey, OP_INSERT, TableCapture};
use crate::catalog::rowid::rowid_name;
use crate::connection::session::{SqliteParams, SqliteSession, args, cell, quote};
use crate::read::row_decoder::{SqliteRowDecoder, subquery_alias};

/// Maximum number of entries that are emitted in one pass. Above it, deletes precede updates and
/// updates precede inserts, so that unique values are free if the changes are applied in chunks.
const SINGLE_PASS_ENTRIES_MAX: u64 = 20_000;

/// A range of one job's change table entries, with IDs greater than `after` and at most `upto`.
#[derive(Clone, Copy, Debug)]
pub struct ChangeIdRange {
    /// The job's number in the change table.
    pub job_no: i64,
    pub after: u64,
    pub upto: u64,
    /// Whether the database's text encoding is UTF-16.
    pub is_utf16: bool,
    /// Whether the range overlaps the copy, so that the target may hold any row that existed during
    /// it.
    pub overlaps_copy: bool,
}

impl ChangeIdRange {
    /// Builds the condition that selects one table's entries in this range. The change table must
    /// have the alias `l`.
    pub fn filter(&self, table: u32) -> (String, SqliteParams) {
        let sql = format!(
            "l.job = {} AND l.tbl = {table} AND l.id > ? AND l.id <= ?",
            self.job_no
        );
        let mut arguments = args([]);
        bind_id(&mut arguments, self.after);
        bind_id(&mut arguments, self.upto);
        (sql, arguments)
    }
}

/// A summary of one table's entries in a range of the change table.
pub struct TableChangeSummary {
    pub table: u32,
    pub entries: u64,
    /// Time of the last change, in Unix milliseconds.
    pub last_change_ms: u64,
}

pub async fn changed_tables(
    session: &mut SqliteSession,
    span: &ChangeIdRange,
) -> Result<Vec<TableChangeSummary>> {
    let sql = format!(
        "SELECT tbl, count(*), max(at) FROM {CHANGES_TABLE} WHERE job = {} AND tbl >= 0 AND id > ? \
         AND id <= ? GROUP BY tbl",
        span.job_no
    );
    let mut arguments = args([]);
    bind_id(&mut arguments, span.after);
    bind_id(&mut arguments, span.upto);
    let mut found = Vec::new();
    for row in session.query(&sql, arguments).await? {
        let (entries, at): (i64, i64) = (cell(&row, 1)?, cell(&row, 2)?);
        found.push(TableChangeSummary {
            table: cell(&row, 0)?,
            entries: entries.unsigned_abs(),
            last_change_ms: u64::try_from(at).unwrap_or(0),
        });
    }
    Ok(found)
}

/// Sends the events of one transaction, emitting `Begin` before the first rows.
pub struct TransactionSink<'a> {
    pub out: &'a mpsc::Sender<ChangeEvent>,
    pub order: LogOrder,
    pub begun: bool,
}

/// The error returned when the consumer of change events has closed the channel.
#[derive(Debug)]
pub struct SinkClosed;

impl TransactionSink<'_> {
    pub async fn send(&self, event: ChangeEvent) -> std::result::Result<(), SinkClosed> {
        self.out.send(event).await.map_err(|_| SinkClosed)
    }

    pub async fn send_rows(&mut self, batch: ChangeBatch) -> std::result::Result<(), SinkClosed> {
        if batch.ops.is_empty() {
            return Ok(());
        }
        if !self.begun {
            self.begun = true;
            let origin = SourceTransaction {
                xid: 0,
                order: self.order,
            };
            self.send(ChangeEvent::Begin(origin)).await?;
        }
        self.send(ChangeEvent::Rows(batch)).await
    }
}

/// A batch of row changes under construction.
pub struct PendingChangeBatch {
    table: TableNo,
    width: usize,
    old_is_key: bool,
    pub ops: Vec<ChangeOp>,
    pub rows: RowBatch,
}

impl PendingChangeBatch {
    pub fn new(table: u32, width: usize, old_is_key: bool) -> PendingChangeBatch {
        PendingChangeBatch {
            table: TableNo(table),
            width,
            old_is_key,
            ops: Vec::new(),
            rows: RowBatch::new(width),
        }
    }

    pub fn take(&mut self) -> ChangeBatch {
        ChangeBatch {
            table: self.table,
            ops: std::mem::take(&mut self.ops),
            rows: std::mem::replace(&mut self.rows, RowBatch::new(self.width)),
            old_is_key: self.old_is_key,
            unchanged: Vec::new(),
            unknown: Vec::new(),
            unchecked: false,
        }
    }
}

/// The changes that one pass over a range emits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EmitPass {
    All,
    Deletes,
    Updates,
    Inserts,
}

/// Emits the net changes within `span` for a table that has a key.
pub async fn emit_keyed(
    session: &mut SqliteSession,
    span: &ChangeIdRange,
    capture: &TableCapture,
    plan: &TablePlan,
    touched: &TableChangeSummary,
    sink: &mut TransactionSink<'_>,
) -> Result<std::result::Result<(), SinkClosed>> {
    reject_null_keys(session, span, capture, touched.table).await?;
    let passes = if touched.entries > SINGLE_PASS_ENTRIES_MAX {
        &[EmitPass::Deletes, EmitPass::Updates, EmitPass::Inserts][..]
    } else {
        &[EmitPass::All]
    };
    for pass in passes {
        if let Err(closed) =
            emit_pass(session, span, capture, plan, touched.table, *pass, sink).await?
        {
            return Ok(Err(closed));
        }
    }
    Ok(Ok(()))
}

/// Fails if a logged key contains NULL. Most SQLite primary keys allow any number of NULLs, and
/// such a key does not identify a row.
async fn reject_null_keys(
    session: &mut SqliteSession,
    span: &ChangeIdRange,
    capture: &TableCapture,
    table: u32,
) -> Result<()> {
    let CaptureKey::Columns(key) = &capture.ident else {
        return Ok(());
    };
    let nullable: Vec<String> = (0..)
        .zip(key)
        .filter(|(_, name)| {
            capture
                .table
                .column(name)
                .is_some_and(|column| column.nullable)
        })
        .map(|(index, _): (usize, _)| format!("l.c{index} IS NULL"))
        .collect();
    if nullable.is_empty() {
        return Ok(());
    }
    let (filter, arguments) = span.filter(table);
    let sql = format!(
        "SELECT 1 FROM {CHANGES_TABLE} AS l WHERE {filter} AND ({}) LIMIT 1",
        nullable.join(" OR ")
    );
    if session.query_row(&sql, arguments).await?.is_some() {
        let what = format!(
            "table {}: a changed row has NULL in its key ({}), so CDC cannot identify it",
            capture.table.name,
            key.join(", ")
        );
        return Err(Error::permanent(Code::UnsupportedTable, what));
    }
    Ok(())
}

async fn emit_pass(
    session: &mut SqliteSession,
    span: &ChangeIdRange,
    capture: &TableCapture,
    plan: &TablePlan,
    table: u32,
    pass: EmitPass,
    sink: &mut TransactionSink<'_>,
) -> Result<std::result::Result<(), SinkClosed>> {
    let request = ReadRequest::source(plan, Vec::new(), Vec::new());
    let (new, mut list) = SqliteRowDecoder::new(&request, span.is_utf16)?;
    let (old, olds) = SqliteRowDecoder::for_subquery(&request, span.is_utf16, list.len())?;
    list.extend(olds);
    let (sql, arguments) = changed_keys_query(session, span, capture, table, list).await?;
    let width = new.width();
    let mut pending = PendingChangeBatch::new(table, width, capture.row_image.is_empty());
    let mut rows = session.stream(&sql, arguments).await?;
    while let Some(row) = rows.next().await? {
        let columns = row.len();
        let first: i64 = cell(&row, columns - 2)?;
        let (before, now) = (first != OP_INSERT, cell::<bool>(&row, columns - 1)?);
        let ops: &[ChangeOp] = match (before, now, pass) {
            (true, true, EmitPass::All | EmitPass::Updates) => &[ChangeOp::Update],
            (true, false, EmitPass::All | EmitPass::Deletes) => &[ChangeOp::Delete],
            (false, true, EmitPass::All | EmitPass::Inserts) => &[ChangeOp::Insert],
            // The copy may have read a row that was inserted and then deleted within the range. For
            // a strict applier, which has no such copy, the two operations cancel out.
            (false, false, EmitPass::All | EmitPass::Deletes) if span.overlaps_copy => {
                &[ChangeOp::Insert, ChangeOp::Delete]
            }
            _ => continue,
        };
        for op in ops {
            pending.ops.push(*op);
            if *op != ChangeOp::Insert || !now {
                old.append(&row, &mut pending.rows)?;
            }
            if *op != ChangeOp::Delete && now {
                new.append(&row, &mut pending.rows)?;
            }
        }
        if pending.rows.is_full()
            && let Err(closed) = sink.send_rows(pending.take()).await
        {
            return Ok(Err(closed));
        }
    }
    Ok(sink.send_rows(pending.take()).await)
}

/// Builds a query with one row per changed key: the current row (`s`), if any, the old values from
/// the key's first entry (`o`), that entry's operation, and whether the row still exists.
async fn changed_keys_query(
    session: &mut SqliteSession,
    span: &ChangeIdRange,
    capture: &TableCapture,
    table: u32,
    list: Vec<String>,
) -> Result<(String, SqliteParams)> {
    let CaptureKey::Columns(key) = &capture.ident else {
        let what = format!("table {} has no key", capture.table.name);
        return Err(Error::permanent(Code::Internal, what));
    };
    let collations = key_collations(session, capture, key).await?;
    let mut group = Vec::new();
    let mut join = Vec::new();
    for (index, (name, collation)) in key.iter().zip(&collations).enumerate() {
        group.push(format!("l.c{index}, typeof(l.c{index})"));
        let name = quote(name);
        // The first comparison uses the index. The others require an exact match of bytes and
        // storage class.
        join.push(format!(
            "s.{name} COLLATE {} = o.\"sterna_k{index}\" \
             AND s.{name} COLLATE BINARY = o.\"sterna_k{index}\" \
             AND typeof(s.{name}) = typeof(o.\"sterna_k{index}\")",
            quote(collation)
        ));
    }
    let (filter, arguments) = span.filter(table);
    let sql = format!(
        "SELECT {}, o.\"sterna_op\", s.{} IS NOT NULL FROM (SELECT min(l.id) AS \"sterna_id\", \
         l.op AS \"sterna_op\", {} FROM {CHANGES_TABLE} AS l WHERE {filter} GROUP BY {}) AS o \
         LEFT JOIN {} AS s ON {}",
        list.join(", "),
        quote(key.first().map(String::as_str).unwrap_or_default()),
        old_value_list(capture, key).join(", "),
        group.join(", "),
        quote(&capture.table.name),
        join.join(" AND ")
    );
    Ok((sql, arguments))
}

/// Builds a select list that maps logged values to their table columns, with NULL for columns that
/// are not logged.
fn old_value_list(capture: &TableCapture, key: &[String]) -> Vec<String> {
    let mut cells: Vec<String> = (0..key.len())
        .map(|index| format!("l.c{index} AS \"sterna_k{index}\""))
        .collect();
    let mut names: Vec<&str> = { capture.table.copied_columns() }
        .map(|column| column.name.as_str())
        .collect();
    let rowid = rowid_name(&capture.table);
    if let Some(rowid) = rowid.as_deref().filter(|rowid| !names.contains(rowid)) {
        names.push(rowid);
    }
    for name in names {
        let imaged = capture.row_image.iter().position(|image| image == name);
        let in_key = key.iter().position(|key| key == name);
        let value = match (imaged, in_key) {
            (Some(index), _) => format!("l.c{}", key.len() + index),
            (None, Some(index)) => format!("l.c{index}"),
            (None, None) => "NULL".to_owned(),
        };
        cells.push(format!("{value} AS {}", subquery_alias(name)));
    }
    cells
}

/// Returns the collation of each key column in the key's unique index, or `BINARY` if there is no
/// such index.
async fn key_collations(
    session: &mut SqliteSession,
    capture: &TableCapture,
    key: &[String],
) -> Result<Vec<String>> {
    let sql = "SELECT name FROM pragma_index_list(?) WHERE \"unique\" = 1 AND partial = 0 \
               ORDER BY origin = 'pk' DESC, seq";
    for row in session.query(sql, args([&capture.table.name])).await? {
        let index: String = cell(&row, 0)?;
        let sql = "SELECT name, coll FROM pragma_index_xinfo(?) WHERE key = 1 ORDER BY seqno";
        let mut found: Vec<(Option<String>, String)> = Vec::new();
        for row in session.query(sql, args([&index])).await? {
            found.push((cell(&row, 0)?, cell(&row, 1)?));
        }
        let collation_of = |name: &String| {
            let column = found.iter().find(|(found, _)| found.as_ref() == Some(name));
            column.map(|(_, collation)| collation.clone())
        };
        let all: Option<Vec<String>> = key.iter().map(collation_of).collect();
        if let Some(all) = all
            && found.len() == key.len()
        {
            return Ok(all);
        }
    }
    Ok(vec!["BINARY".to_owned(); key.len()])
}
