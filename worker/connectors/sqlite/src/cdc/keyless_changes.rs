//! Reads the changes of tables that have no key other than the rowid. Their full rows are logged,
//! so each change is emitted in its original order.
//!
//! No trigger reports which conflicting rows a `REPLACE` deleted. This is inferred from the next
//! entry with the same rowid or, if there is none, from the table itself.

use std::collections::{BTreeSet, HashMap};

use common::cdc::ChangeOp;
use common::plan::TablePlan;
use connector_base::{ReadRequest, Result};

use super::capture_triggers::{
    CHANGES_TABLE, MOVED_AT, OP_CONFLICT, OP_DELETE, OP_INSERT, OP_UPDATE, TableCapture,
};
use super::net_change_reader::{ChangeIdRange, PendingChangeBatch, SinkClosed, TransactionSink};
use crate::catalog::rowid::rowid_name;
use crate::connection::session::{SqliteSession, args, bind, cell, quote};
use crate::read::row_decoder::{SqliteRowDecoder, subquery_alias};

/// Receives each change of a keyless table with its ID, and decides where transactions end.
pub(super) trait KeylessChangeHandler: Send {
    fn on_change(
        &mut self,
        id: u64,
        filling: &mut PendingChangeBatch,
    ) -> impl Future<Output = std::result::Result<(), SinkClosed>> + Send;
}

/// A handler that emits all changes within one transaction.
pub(super) struct SingleTransaction<'a, 'b>(pub &'a mut TransactionSink<'b>);

impl KeylessChangeHandler for SingleTransaction<'_, '_> {
    async fn on_change(
        &mut self,
        _id: u64,
        filling: &mut PendingChangeBatch,
    ) -> std::result::Result<(), SinkClosed> {
        if filling.rows.is_full() {
            self.0.send_rows(filling.take()).await
        } else {
            Ok(())
        }
    }
}

/// Passes each change of a keyless table within `span` to `handler`. Returns the changes that remain
/// unsent at the end.
pub(crate) async fn emit_keyless<H: KeylessChangeHandler>(
    session: &mut SqliteSession,
    span: &ChangeIdRange,
    capture: &TableCapture,
    plan: &TablePlan,
    table: u32,
    handler: &mut H,
) -> Result<std::result::Result<PendingChangeBatch, SinkClosed>> {
    let replaced = find_replaced_rows(session, span, capture, table).await?;
    let request = ReadRequest::whole_source(plan);
    let (layout, list) = SqliteRowDecoder::for_subquery(&request, span.is_utf16, 0)?;
    let mut cells: Vec<String> = (1..)
        .zip(&capture.row_image)
        .map(|(index, name): (usize, _)| format!("l.c{index} AS {}", subquery_alias(name)))
        .collect();
    if let Some(rowid) = rowid_name(&capture.table)
        && !capture.row_image.contains(&rowid)
    {
        cells.push(format!("l.c0 AS {}", subquery_alias(&rowid)));
    }
    let (filter, arguments) = span.filter(table);
    let op = format!("CASE WHEN l.at = {MOVED_AT} THEN {OP_UPDATE} ELSE l.op END");
    let sql = format!(
        "SELECT {}, o.\"sterna_op\", o.\"sterna_id\" FROM (SELECT l.id AS \"sterna_id\", \
         {op} AS \"sterna_op\", {} FROM {CHANGES_TABLE} AS l WHERE {filter} ORDER BY l.id) AS o \
         ORDER BY o.\"sterna_id\"",
        list.join(", "),
        cells.join(", ")
    );
    let mut pending = PendingChangeBatch::new(table, layout.width(), false);
    let mut rows = session.stream(&sql, arguments).await?;
    let mut has_old_row = false;
    while let Some(row) = rows.next().await? {
        let columns = row.len();
        let (op, id): (i64, i64) = (cell(&row, columns - 2)?, cell(&row, columns - 1)?);
        let op = match op {
            OP_UPDATE => {
                layout.append(&row, &mut pending.rows)?;
                has_old_row = true;
                continue;
            }
            OP_INSERT if std::mem::take(&mut has_old_row) => ChangeOp::Update,
            OP_INSERT => ChangeOp::Insert,
            OP_DELETE => ChangeOp::Delete,
            OP_CONFLICT if replaced.contains(&id) => ChangeOp::Delete,
            _ => continue,
        };
        pending.ops.push(op);
        layout.append(&row, &mut pending.rows)?;
        if let Err(closed) = handler.on_change(id.unsigned_abs(), &mut pending).await {
            return Ok(Err(closed));
        }
    }
    Ok(Ok(pending))
}

/// Returns the IDs of the conflict entries whose rows `REPLACE` deleted without firing a delete
/// trigger.
async fn find_replaced_rows(
    session: &mut SqliteSession,
    span: &ChangeIdRange,
    watch: &TableCapture,
    table: u32,
) -> Result<BTreeSet<i64>> {
    let (filter, arguments) = span.filter(table);
    let sql = format!(
        "SELECT 1 FROM {CHANGES_TABLE} AS l WHERE {filter} AND l.op = {OP_CONFLICT} LIMIT 1"
    );
    if session.query_row(&sql, arguments).await?.is_none() {
        return Ok(BTreeSet::new());
    }
    let (filter, arguments) = span.filter(table);
    let sql =
        format!("SELECT l.id, l.op, l.c0 FROM {CHANGES_TABLE} AS l WHERE {filter} ORDER BY l.id");
    let mut replaced = BTreeSet::new();
    let mut waiting: HashMap<i64, i64> = HashMap::new();
    let mut rows = session.stream(&sql, arguments).await?;
    while let Some(row) = rows.next().await? {
        let (id, op, rowid): (i64, i64, i64) = (cell(&row, 0)?, cell(&row, 1)?, cell(&row, 2)?);
        match op {
            OP_CONFLICT => {
                waiting.insert(rowid, id);
            }
            // The rowid was reused, so the earlier row had been deleted.
            OP_INSERT => replaced.extend(waiting.remove(&rowid)),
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
        if session.query_i64(&sql, arguments).await? == Some(0) {
            replaced.insert(id);
        }
    }
    Ok(replaced)
}
