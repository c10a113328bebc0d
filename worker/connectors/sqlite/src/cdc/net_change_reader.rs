//! Converts a range of change table entries into batches of net changes, within one read
//! transaction. For a table with a key, each changed key is emitted once, with its row as of that
//! transaction's snapshot. The output therefore moves the target from one transactionally
//! consistent state to another, however many source transactions the range contains.
//!
//! A key existed before the range unless its first entry is an insert. A row whose key changed is
//! emitted as one update from its first key to its last. Such updates take effect together; see
//! `ServerBehavior::logs_net_changes`.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::{ChangeBatch, ChangeOp, LogOrder};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use connector_base::api::change_stream_and_applier::ChangeEvent;
use connector_base::{Error, ReadRequest, Result, SourceTransaction};
use tokio::sync::mpsc;

use super::bind_id;
use super::capture_triggers::{
    CHANGES_TABLE, CaptureKey, MOVED_AT, OP_DELETE, OP_INSERT, TableCapture,
};
use crate::catalog::rowid::rowid_name;
use crate::connection::session::{SqliteParams, SqliteSession, args, cell, quote};
use crate::read::row_decoder::{SqliteRowDecoder, subquery_alias};

/// Maximum number of entries that are emitted in one pass. Above it, deletes precede updates and
/// updates precede inserts, so that unique values are free if the changes are applied in chunks.
const SINGLE_PASS_ENTRIES_MAX: u64 = 20_000;
/// Maximum number of rows with a changed key that one query reads.
const MOVES_PER_QUERY: usize = 1_000;

/// A range of one job's change table entries, with IDs greater than `after` and at most `upto`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChangeIdRange {
    /// The job's number in the change table.
    pub job_no: i64,
    pub after: u64,
    pub upto: u64,
    /// Whether the database's text encoding is UTF-16.
    pub is_utf16: bool,
    /// Whether the range may overlap the copy or a table sync, so that the target may hold any row
    /// that existed during it.
    pub overlaps_copy: bool,
}

impl ChangeIdRange {
    /// Builds the condition that selects one table's entries in this range. The change table must
    /// have the alias `l`.
    pub(super) fn filter(&self, table: u32) -> (String, SqliteParams) {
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
pub(super) struct TableChangeSummary {
    pub table: u32,
    pub entries: u64,
    /// Time of the last change, in Unix milliseconds.
    pub last_change_ms: u64,
}

pub(super) async fn changed_tables(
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
pub(super) struct TransactionSink<'a> {
    pub out: &'a mpsc::Sender<ChangeEvent>,
    pub order: LogOrder,
    pub begun: bool,
}

/// The error returned when the consumer of change events has closed the channel.
#[derive(Debug)]
pub(super) struct SinkClosed;

impl TransactionSink<'_> {
    pub(super) async fn send(&self, event: ChangeEvent) -> std::result::Result<(), SinkClosed> {
        self.out.send(event).await.map_err(|_| SinkClosed)
    }

    pub(crate) async fn send_rows(
        &mut self,
        batch: ChangeBatch,
    ) -> std::result::Result<(), SinkClosed> {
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
pub(super) struct PendingChangeBatch {
    table: TableNo,
    width: usize,
    old_is_key: bool,
    pub ops: Vec<ChangeOp>,
    pub rows: RowBatch,
}

impl PendingChangeBatch {
    pub(super) fn new(table: u32, width: usize, old_is_key: bool) -> PendingChangeBatch {
        PendingChangeBatch {
            table: TableNo(table),
            width,
            old_is_key,
            ops: Vec::new(),
            rows: RowBatch::new(width),
        }
    }

    pub(super) fn take(&mut self) -> ChangeBatch {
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

/// The rows whose key changed within a range. A key is identified by the ID of its first entry.
#[derive(Default)]
struct KeyMoves {
    old_by_new: BTreeMap<i64, i64>,
    old_keys: BTreeSet<i64>,
}

/// Follows each row that existed before `span` through its key changes.
async fn find_key_moves(
    session: &mut SqliteSession,
    span: &ChangeIdRange,
    key: &[String],
    table: u32,
) -> Result<KeyMoves> {
    let (filter, arguments) = span.filter(table);
    let sql =
        format!("SELECT 1 FROM {CHANGES_TABLE} AS l WHERE {filter} AND l.at = {MOVED_AT} LIMIT 1");
    if session.query_row(&sql, arguments).await?.is_none() {
        return Ok(KeyMoves::default());
    }
    let (filter, arguments) = span.filter(table);
    let sql = format!(
        "SELECT l.op, min(l.id) OVER w, l.at = {MOVED_AT}, max(l.at = {MOVED_AT}) OVER w FROM \
         {CHANGES_TABLE} AS l WHERE {filter} WINDOW w AS (PARTITION BY {}) ORDER BY l.id",
        key_grouping(key)
    );
    // The original key of the row that has each key, or `None` if that row is new or deleted.
    let (mut origins, mut moving) = (BTreeMap::<i64, Option<i64>>::new(), None::<i64>);
    let mut rows = session.stream(&sql, arguments).await?;
    while let Some(row) = rows.next().await? {
        let (op, key): (i64, i64) = (cell(&row, 0)?, cell(&row, 1)?);
        let (is_move, has_moves): (bool, bool) = (cell(&row, 2)?, cell(&row, 3)?);
        let is_tracked = has_moves || moving.is_some() || origins.contains_key(&key);
        if is_tracked && matches!(op, OP_INSERT | OP_DELETE) {
            let previous = origins.insert(key, moving).unwrap_or(Some(key));
            moving = previous.filter(|_| is_move);
        }
    }
    let mut moves = KeyMoves::default();
    for (new, old) in origins {
        if let Some(old) = old.filter(|old| *old != new) {
            moves.old_by_new.insert(new, old);
            moves.old_keys.insert(old);
        }
    }
    Ok(moves)
}

/// The queries that read the changed rows of a table, and the decoders of their results.
struct ChangedRows<'a> {
    span: &'a ChangeIdRange,
    capture: &'a TableCapture,
    key: &'a [String],
    collations: Vec<String>,
    table: u32,
    moves: KeyMoves,
    select_list: String,
    old: SqliteRowDecoder,
    new: SqliteRowDecoder,
}

/// Emits the net changes within `span` for a table that has a key.
pub(crate) async fn emit_keyed(
    session: &mut SqliteSession,
    span: &ChangeIdRange,
    capture: &TableCapture,
    plan: &TablePlan,
    touched: &TableChangeSummary,
    sink: &mut TransactionSink<'_>,
) -> Result<std::result::Result<(), SinkClosed>> {
    let (CaptureKey::Columns(key), table) = (&capture.ident, touched.table) else {
        let what = format!("table {} has no key", capture.table.name);
        return Err(Error::permanent(Code::Internal, what));
    };
    reject_null_keys(session, span, capture, key, table).await?;
    let request = ReadRequest::whole_source(plan);
    let (new, mut list) = SqliteRowDecoder::new(&request, span.is_utf16)?;
    let (old, olds) = SqliteRowDecoder::for_subquery(&request, span.is_utf16, list.len())?;
    list.extend(olds);
    let changed = ChangedRows {
        span,
        capture,
        key,
        collations: key_collations(session, capture, key).await?,
        table,
        moves: find_key_moves(session, span, key, table).await?,
        select_list: list.join(", "),
        old,
        new,
    };
    let passes = if touched.entries > SINGLE_PASS_ENTRIES_MAX || !changed.moves.old_keys.is_empty()
    {
        &[EmitPass::Deletes, EmitPass::Updates, EmitPass::Inserts][..]
    } else {
        &[EmitPass::All]
    };
    for pass in passes {
        if let Err(closed) = changed.emit_pass(session, *pass, sink).await? {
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
    key: &[String],
    table: u32,
) -> Result<()> {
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

impl ChangedRows<'_> {
    async fn emit_pass(
        &self,
        session: &mut SqliteSession,
        pass: EmitPass,
        sink: &mut TransactionSink<'_>,
    ) -> Result<std::result::Result<(), SinkClosed>> {
        let old_is_key = self.capture.row_image.is_empty();
        let mut pending = PendingChangeBatch::new(self.table, self.new.width(), old_is_key);
        for (sql, arguments) in self.queries() {
            let mut rows = session.stream(&sql, arguments).await?;
            while let Some(row) = rows.next().await? {
                let columns = row.len();
                let (key, first): (i64, i64) = (cell(&row, columns - 3)?, cell(&row, columns - 2)?);
                let exists: bool = cell(&row, columns - 1)?;
                let has_left = self.moves.old_keys.contains(&key);
                let before = first != OP_INSERT && !has_left;
                let now = exists && !self.moves.old_by_new.contains_key(&key);
                let may_be_copied = self.span.overlaps_copy && !exists && !has_left;
                let ops: &[ChangeOp] = match (before, now, pass) {
                    (true, true, EmitPass::All | EmitPass::Updates) => &[ChangeOp::Update],
                    (true, false, EmitPass::All | EmitPass::Deletes) => &[ChangeOp::Delete],
                    (false, true, EmitPass::All | EmitPass::Inserts) => &[ChangeOp::Insert],
                    // The copy may have read a row that was inserted and then deleted within the
                    // range. For a strict applier, the two operations cancel out.
                    (false, false, EmitPass::All | EmitPass::Deletes) if may_be_copied => {
                        &[ChangeOp::Insert, ChangeOp::Delete]
                    }
                    _ => continue,
                };
                for op in ops {
                    pending.ops.push(*op);
                    if *op != ChangeOp::Insert || !now {
                        self.old.append(&row, &mut pending.rows)?;
                    }
                    if *op != ChangeOp::Delete && now {
                        self.new.append(&row, &mut pending.rows)?;
                    }
                }
                if pending.rows.is_full()
                    && let Err(closed) = sink.send_rows(pending.take()).await
                {
                    return Ok(Err(closed));
                }
            }
        }
        Ok(sink.send_rows(pending.take()).await)
    }

    /// Returns the query for the changed keys, followed by those for the moved rows, whose ID is 0.
    fn queries(&self) -> Vec<(String, SqliteParams)> {
        let ((filter, arguments), group) = (self.span.filter(self.table), key_grouping(self.key));
        let entries = format!("{CHANGES_TABLE} AS l WHERE {filter} GROUP BY {group}");
        let mut queries = vec![(self.query("min(l.id)", "l", &entries), arguments)];
        for moves in Vec::from_iter(&self.moves.old_by_new).chunks(MOVES_PER_QUERY) {
            let pairs = moves.iter().map(|(new, old)| format!("({old}, {new})"));
            let entries = format!(
                "(VALUES {}) AS m CROSS JOIN {CHANGES_TABLE} AS l ON l.id = m.column1 \
                 CROSS JOIN {CHANGES_TABLE} AS n ON n.id = m.column2",
                Vec::from_iter(pairs).join(", ")
            );
            queries.push((self.query("0", "n", &entries), args([])));
        }
        queries
    }

    /// Builds a query that returns for each of `entries`: the current row (`s`) with the key of the
    /// entry `key_alias`, the old values of the entry `l`, `id`, the operation of `l`, and whether the
    /// current row exists.
    fn query(&self, id: &str, key_alias: &str, entries: &str) -> String {
        let (mut cells, mut join) = (old_value_list(self.capture, self.key), Vec::new());
        for (index, (name, collation)) in self.key.iter().zip(&self.collations).enumerate() {
            cells.push(format!("{key_alias}.c{index} AS \"sterna_k{index}\""));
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
        format!(
            "SELECT {}, o.\"sterna_id\", o.\"sterna_op\", s.{} IS NOT NULL FROM (SELECT {id} AS \
             \"sterna_id\", l.op AS \"sterna_op\", {} FROM {entries}) AS o LEFT JOIN {} AS s ON {}",
            self.select_list,
            quote(self.key.first().map(String::as_str).unwrap_or_default()),
            cells.join(", "),
            quote(&self.capture.table.name),
            join.join(" AND ")
        )
    }
}

/// Returns the expressions that are equal for the entries `l` of one key.
fn key_grouping(key: &[String]) -> String {
    let parts = (0..key.len()).map(|index| format!("l.c{index}, typeof(l.c{index})"));
    Vec::from_iter(parts).join(", ")
}

/// Builds a select list that maps logged values to their table columns, with NULL for columns that
/// are not logged.
fn old_value_list(capture: &TableCapture, key: &[String]) -> Vec<String> {
    let mut cells = Vec::new();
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
