//! Converts a range of change table entries into batches of net changes, within one read
//! transaction. For a table with a key, each changed key is emitted once, with its row as of that
//! transaction's snapshot. The output therefore moves the target from one transactionally
//! consistent state to another, however many source transactions the range contains.
//!
//! A key existed before the range unless its first entry is an insert.

use common::change::{ChangeBatch, LogOrder, Op};
use common::code::Code;
use common::id::TableNo;
use common::plan::TablePlan;
use common::value::RowBatch;
use tokio::sync::mpsc;

use super::bind_id;
use super::watch::{CHANGES, INSERTED, Ident, Watch};
use crate::connector::changes::Event;
use crate::connector::sqlite::layout::{Layout, derived_name};
use crate::connector::sqlite::rowid::rowid_name;
use crate::connector::sqlite::session::{Arguments, Session, args, cell, quote};
use crate::connector::{Error, Origin, ReadRequest, Result};

/// Maximum number of entries for which updates are emitted as updates. Above it, all deletes
/// precede all inserts, so that applying the changes in chunks cannot violate a unique constraint.
const WHOLE_MAX: u64 = 20_000;

/// A range of one job's change table entries, with IDs greater than `after` and at most `upto`.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The job's number in the change table.
    pub job: i64,
    pub after: u64,
    pub upto: u64,
    /// Whether the database's text encoding is UTF-16.
    pub wide: bool,
    /// Whether the range overlaps the copy, so that the target may hold any row that existed during
    /// it.
    pub replay: bool,
}

impl Span {
    /// Builds the condition that selects one table's entries in this range. The change table must
    /// have the alias `l`.
    pub fn filter(&self, table: u32) -> (String, Arguments) {
        let sql = format!(
            "l.job = {} AND l.tbl = {table} AND l.id > ? AND l.id <= ?",
            self.job
        );
        let mut arguments = args([]);
        bind_id(&mut arguments, self.after);
        bind_id(&mut arguments, self.upto);
        (sql, arguments)
    }
}

/// A summary of one table's entries in a range of the change table.
pub struct Touched {
    pub table: u32,
    pub entries: u64,
    /// Time of the last change, in Unix milliseconds.
    pub at: u64,
}

pub async fn touched(session: &mut Session, span: &Span) -> Result<Vec<Touched>> {
    let sql = format!(
        "SELECT tbl, count(*), max(at) FROM {CHANGES} WHERE job = {} AND tbl >= 0 AND id > ? \
         AND id <= ? GROUP BY tbl",
        span.job
    );
    let mut arguments = args([]);
    bind_id(&mut arguments, span.after);
    bind_id(&mut arguments, span.upto);
    let mut found = Vec::new();
    for row in session.rows(&sql, arguments).await? {
        let (entries, at): (i64, i64) = (cell(&row, 1)?, cell(&row, 2)?);
        found.push(Touched {
            table: cell(&row, 0)?,
            entries: entries.unsigned_abs(),
            at: u64::try_from(at).unwrap_or(0),
        });
    }
    Ok(found)
}

/// Sends the events of one transaction, emitting `Begin` before the first rows.
pub struct Sink<'a> {
    pub out: &'a mpsc::Sender<Event>,
    pub order: LogOrder,
    pub begun: bool,
}

/// The error returned when the consumer of change events has closed the channel.
#[derive(Debug)]
pub struct Gone;

impl Sink<'_> {
    pub async fn say(&self, event: Event) -> std::result::Result<(), Gone> {
        self.out.send(event).await.map_err(|_| Gone)
    }

    pub async fn rows(&mut self, batch: ChangeBatch) -> std::result::Result<(), Gone> {
        if batch.ops.is_empty() {
            return Ok(());
        }
        if !self.begun {
            self.begun = true;
            let origin = Origin {
                xid: 0,
                order: self.order,
            };
            self.say(Event::Begin(origin)).await?;
        }
        self.say(Event::Rows(batch)).await
    }
}

/// A batch of row changes under construction.
pub struct Filling {
    table: TableNo,
    width: usize,
    old_is_key: bool,
    pub ops: Vec<Op>,
    pub rows: RowBatch,
}

impl Filling {
    pub fn new(table: u32, width: usize, old_is_key: bool) -> Filling {
        Filling {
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

/// The changes that one pass over a range emits: all, only deletes of old rows, or only inserts of
/// new rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Whole,
    Old,
    New,
}

/// Emits the net changes within `span` for a table that has a key.
pub async fn keyed(
    session: &mut Session,
    span: &Span,
    watch: &Watch,
    plan: &TablePlan,
    touched: &Touched,
    sink: &mut Sink<'_>,
) -> Result<std::result::Result<(), Gone>> {
    refuse_null_keys(session, span, watch, touched.table).await?;
    let passes = if touched.entries > WHOLE_MAX {
        &[Pass::Old, Pass::New][..]
    } else {
        &[Pass::Whole]
    };
    for pass in passes {
        if let Err(gone) = one_pass(session, span, watch, plan, touched.table, *pass, sink).await? {
            return Ok(Err(gone));
        }
    }
    Ok(Ok(()))
}

/// Fails if a logged key contains NULL. Most SQLite primary keys allow any number of NULLs, and
/// such a key does not identify a row.
async fn refuse_null_keys(
    session: &mut Session,
    span: &Span,
    watch: &Watch,
    table: u32,
) -> Result<()> {
    let Ident::Key(key) = &watch.ident else {
        return Ok(());
    };
    let nullable: Vec<String> = (0..)
        .zip(key)
        .filter(|(_, name)| {
            watch
                .table
                .column(name)
                .is_some_and(|column| column.nullable)
        })
        .map(|(place, _): (usize, _)| format!("l.c{place} IS NULL"))
        .collect();
    if nullable.is_empty() {
        return Ok(());
    }
    let (filter, arguments) = span.filter(table);
    let sql = format!(
        "SELECT 1 FROM {CHANGES} AS l WHERE {filter} AND ({}) LIMIT 1",
        nullable.join(" OR ")
    );
    if session.row(&sql, arguments).await?.is_some() {
        let what = format!(
            "table {}: a changed row has NULL in its key ({}), so CDC cannot identify it",
            watch.table.name,
            key.join(", ")
        );
        return Err(Error::permanent(Code::UnsupportedTable, what));
    }
    Ok(())
}

async fn one_pass(
    session: &mut Session,
    span: &Span,
    watch: &Watch,
    plan: &TablePlan,
    table: u32,
    pass: Pass,
    sink: &mut Sink<'_>,
) -> Result<std::result::Result<(), Gone>> {
    let request = ReadRequest::source(plan, Vec::new(), Vec::new());
    let (new, mut list) = Layout::new(&request, span.wide)?;
    let (old, olds) = Layout::derived(&request, span.wide, list.len())?;
    list.extend(olds);
    let (sql, arguments) = select(session, span, watch, table, list).await?;
    let width = new.width();
    let mut filling = Filling::new(table, width, watch.image.is_empty());
    let mut rows = session.stream(&sql, arguments).await?;
    while let Some(row) = rows.next().await? {
        let columns = row.len();
        let first: i64 = cell(&row, columns - 2)?;
        let (before, now) = (first != INSERTED, cell::<bool>(&row, columns - 1)?);
        let ops: &[Op] = match (before, now, pass) {
            (true, true, Pass::Whole) => &[Op::Update],
            (true, _, Pass::Old) | (true, false, Pass::Whole) => &[Op::Delete],
            (_, true, Pass::New) | (false, true, Pass::Whole) => &[Op::Insert],
            // The copy may have read a row that was inserted and then deleted within the range. For
            // a strict applier, which has no such copy, the two operations cancel out.
            (false, false, Pass::Whole | Pass::Old) if span.replay => &[Op::Insert, Op::Delete],
            _ => continue,
        };
        for op in ops {
            filling.ops.push(*op);
            if *op != Op::Insert || !now {
                old.append(&row, &mut filling.rows)?;
            }
            if *op != Op::Delete && now {
                new.append(&row, &mut filling.rows)?;
            }
        }
        if filling.rows.is_full()
            && let Err(gone) = sink.rows(filling.take()).await
        {
            return Ok(Err(gone));
        }
    }
    Ok(sink.rows(filling.take()).await)
}

/// Builds a query with one row per changed key: the current row (`s`), if any, the old values from
/// the key's first entry (`o`), that entry's operation, and whether the row still exists.
async fn select(
    session: &mut Session,
    span: &Span,
    watch: &Watch,
    table: u32,
    list: Vec<String>,
) -> Result<(String, Arguments)> {
    let Ident::Key(key) = &watch.ident else {
        let what = format!("table {} has no key", watch.table.name);
        return Err(Error::permanent(Code::Internal, what));
    };
    let collations = collations(session, watch, key).await?;
    let mut group = Vec::new();
    let mut join = Vec::new();
    for (place, (name, collation)) in key.iter().zip(&collations).enumerate() {
        group.push(format!("l.c{place}, typeof(l.c{place})"));
        let name = quote(name);
        // The first comparison uses the index. The others require an exact match of bytes and
        // storage class.
        join.push(format!(
            "s.{name} COLLATE {} = o.\"sterna_k{place}\" \
             AND s.{name} COLLATE BINARY = o.\"sterna_k{place}\" \
             AND typeof(s.{name}) = typeof(o.\"sterna_k{place}\")",
            quote(collation)
        ));
    }
    let (filter, arguments) = span.filter(table);
    let sql = format!(
        "SELECT {}, o.\"sterna_op\", s.{} IS NOT NULL FROM (SELECT min(l.id) AS \"sterna_id\", \
         l.op AS \"sterna_op\", {} FROM {CHANGES} AS l WHERE {filter} GROUP BY {}) AS o \
         LEFT JOIN {} AS s ON {}",
        list.join(", "),
        quote(key.first().map(String::as_str).unwrap_or_default()),
        old_cells(watch, key).join(", "),
        group.join(", "),
        quote(&watch.table.name),
        join.join(" AND ")
    );
    Ok((sql, arguments))
}

/// Builds a select list that maps logged values to their table columns, with NULL for columns that
/// are not logged.
fn old_cells(watch: &Watch, key: &[String]) -> Vec<String> {
    let mut cells: Vec<String> = (0..key.len())
        .map(|place| format!("l.c{place} AS \"sterna_k{place}\""))
        .collect();
    let mut names: Vec<&str> = { watch.table.copied_columns() }
        .map(|column| column.name.as_str())
        .collect();
    let rowid = rowid_name(&watch.table);
    if let Some(rowid) = rowid.as_deref().filter(|rowid| !names.contains(rowid)) {
        names.push(rowid);
    }
    for name in names {
        let imaged = watch.image.iter().position(|image| image == name);
        let in_key = key.iter().position(|key| key == name);
        let value = match (imaged, in_key) {
            (Some(place), _) => format!("l.c{}", key.len() + place),
            (None, Some(place)) => format!("l.c{place}"),
            (None, None) => "NULL".to_owned(),
        };
        cells.push(format!("{value} AS {}", derived_name(name)));
    }
    cells
}

/// Returns the collation of each key column in the key's unique index, or `BINARY` if there is no
/// such index.
async fn collations(session: &mut Session, watch: &Watch, key: &[String]) -> Result<Vec<String>> {
    let sql = "SELECT name FROM pragma_index_list(?) WHERE \"unique\" = 1 AND partial = 0 \
               ORDER BY origin = 'pk' DESC, seq";
    for row in session.rows(sql, args([&watch.table.name])).await? {
        let index: String = cell(&row, 0)?;
        let sql = "SELECT name, coll FROM pragma_index_xinfo(?) WHERE key = 1 ORDER BY seqno";
        let mut found: Vec<(Option<String>, String)> = Vec::new();
        for row in session.rows(sql, args([&index])).await? {
            found.push((cell(&row, 0)?, cell(&row, 1)?));
        }
        let of = |name: &String| {
            let column = found.iter().find(|(found, _)| found.as_ref() == Some(name));
            column.map(|(_, collation)| collation.clone())
        };
        let all: Option<Vec<String>> = key.iter().map(of).collect();
        if let Some(all) = all
            && found.len() == key.len()
        {
            return Ok(all);
        }
    }
    Ok(vec!["BINARY".to_owned(); key.len()])
}
