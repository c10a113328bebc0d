//! Reads the changes of tables that have no key other than the rowid. Their full rows are logged,
//! so each change is emitted in its original order.
//!
//! No trigger reports which conflicting rows a `REPLACE` deleted. This is inferred from the next
//! entry with the same rowid or, if there is none, from the table itself.

use std::collections::{BTreeSet, HashMap};

use common::change::Op;
use common::plan::TablePlan;

use super::watch::{CHANGES, DELETED, INSERTED, SEEN, Watch};
use super::window::{Filling, Gone, Sink, Span};
use crate::connector::sqlite::layout::{Layout, derived_name};
use crate::connector::sqlite::rowid::rowid_name;
use crate::connector::sqlite::session::{Session, args, bind, cell, quote};
use crate::connector::{ReadRequest, Result};

/// Receives each change of a keyless table with its ID, and decides where transactions end.
pub trait Taker: Send {
    fn take(
        &mut self,
        id: u64,
        filling: &mut Filling,
    ) -> impl Future<Output = std::result::Result<(), Gone>> + Send;
}

/// A handler that emits all changes within one transaction.
pub struct InOne<'a, 'b>(pub &'a mut Sink<'b>);

impl Taker for InOne<'_, '_> {
    async fn take(&mut self, _id: u64, filling: &mut Filling) -> std::result::Result<(), Gone> {
        if filling.rows.is_full() {
            self.0.rows(filling.take()).await
        } else {
            Ok(())
        }
    }
}

/// Passes each change of a keyless table within `span` to `taker`. Returns the changes that remain
/// unsent at the end.
pub async fn deliver(
    session: &mut Session,
    span: &Span,
    watch: &Watch,
    plan: &TablePlan,
    table: u32,
    taker: &mut impl Taker,
) -> Result<std::result::Result<Filling, Gone>> {
    let replaced = replaced(session, span, watch, table).await?;
    let request = ReadRequest::source(plan, Vec::new(), Vec::new());
    let (layout, list) = Layout::derived(&request, span.wide, 0)?;
    let mut cells: Vec<String> = (1..)
        .zip(&watch.image)
        .map(|(place, name): (usize, _)| format!("l.c{place} AS {}", derived_name(name)))
        .collect();
    if let Some(rowid) = rowid_name(&watch.table)
        && !watch.image.contains(&rowid)
    {
        cells.push(format!("l.c0 AS {}", derived_name(&rowid)));
    }
    let (filter, arguments) = span.filter(table);
    let sql = format!(
        "SELECT {}, o.\"sterna_op\", o.\"sterna_id\" FROM (SELECT l.id AS \"sterna_id\", \
         l.op AS \"sterna_op\", {} FROM {CHANGES} AS l WHERE {filter} ORDER BY l.id) AS o \
         ORDER BY o.\"sterna_id\"",
        list.join(", "),
        cells.join(", ")
    );
    let mut filling = Filling::new(table, layout.width(), false);
    let mut rows = session.stream(&sql, arguments).await?;
    while let Some(row) = rows.next().await? {
        let columns = row.len();
        let (op, id): (i64, i64) = (cell(&row, columns - 2)?, cell(&row, columns - 1)?);
        let op = match op {
            INSERTED => Op::Insert,
            DELETED => Op::Delete,
            SEEN if replaced.contains(&id) => Op::Delete,
            _ => continue,
        };
        filling.ops.push(op);
        layout.append(&row, &mut filling.rows)?;
        if let Err(gone) = taker.take(id.unsigned_abs(), &mut filling).await {
            return Ok(Err(gone));
        }
    }
    Ok(Ok(filling))
}

/// Returns the IDs of the conflict entries whose rows `REPLACE` deleted without firing a delete
/// trigger.
async fn replaced(
    session: &mut Session,
    span: &Span,
    watch: &Watch,
    table: u32,
) -> Result<BTreeSet<i64>> {
    let (filter, arguments) = span.filter(table);
    let sql = format!("SELECT 1 FROM {CHANGES} AS l WHERE {filter} AND l.op = {SEEN} LIMIT 1");
    if session.row(&sql, arguments).await?.is_none() {
        return Ok(BTreeSet::new());
    }
    let (filter, arguments) = span.filter(table);
    let sql = format!("SELECT l.id, l.op, l.c0 FROM {CHANGES} AS l WHERE {filter} ORDER BY l.id");
    let mut replaced = BTreeSet::new();
    let mut waiting: HashMap<i64, i64> = HashMap::new();
    let mut rows = session.stream(&sql, arguments).await?;
    while let Some(row) = rows.next().await? {
        let (id, op, rowid): (i64, i64, i64) = (cell(&row, 0)?, cell(&row, 1)?, cell(&row, 2)?);
        match op {
            SEEN => {
                waiting.insert(rowid, id);
            }
            // The rowid was reused, so the earlier row had been deleted.
            INSERTED => replaced.extend(waiting.remove(&rowid)),
            _ => {
                waiting.remove(&rowid);
            }
        }
    }
    let rowid = rowid_name(&watch.table).unwrap_or_default();
    let sql = format!(
        "SELECT count(*) FROM {} AS s WHERE s.{} = ?",
        quote(&watch.table.name),
        quote(&rowid)
    );
    for (rowid, id) in waiting {
        let mut arguments = args([]);
        bind(&mut arguments, rowid);
        if session.number(&sql, arguments).await? == Some(0) {
            replaced.insert(id);
        }
    }
    Ok(replaced)
}
