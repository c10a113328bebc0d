//! Reads all tables in one exported snapshot. One session per worker holds the snapshot and exports
//! it again, so that it outlives the worker that took it; each read imports it in a separate
//! session.
//!
//! TRUNCATE and table rewrites are not MVCC-safe: afterwards an older snapshot sees an empty table.
//! Locking every table for the whole copy would queue the application behind any DDL statement, so
//! each read checks its table instead. Only protected tables are locked. The holding session reads
//! those, because another session would wait behind blocked DDL.

use std::sync::Arc;

use async_trait::async_trait;
use common::schema::{CellForm, Member, TableRef, TableSchema};
use common::snapshot::TableCount;

use super::blobs;
use super::quote::{qualified, text};
use super::reader::{BEGIN_PINNED, Reader, count};
use super::rows::Rows;
use super::session::{Duty, Host, Session};
use super::types::VALUES_PINNED;
use crate::connector::pieces::{Piece, Read};
use crate::connector::snapshot::pool::Pool;
use crate::connector::snapshot::{Snapshot, SnapshotRequest, invalidated, lost};
use crate::connector::{Error, ReadRequest, Result, Role, SourceReader};

/// An exported snapshot and the session that keeps it alive.
pub struct Exported {
    host: Host,
    id: String,
    holder: Arc<Pool<Session>>,
    protected: Vec<TableRef>,
}

pub async fn open(host: &Host, request: &SnapshotRequest) -> Result<Exported> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let (begin, wait) = match &request.import {
        Some(id) => (import(id), " NOWAIT"),
        None => (BEGIN_PINNED.to_owned(), ""),
    };
    session.run(&begin).await?;
    // LOCK does not take the transaction's snapshot.
    for table in &request.protected {
        let name = name(host, table);
        session
            .run(&format!("LOCK TABLE {name} IN ACCESS SHARE MODE{wait}"))
            .await?;
    }
    let id = session
        .cell("SELECT pg_catalog.pg_export_snapshot()")
        .await?;
    Ok(Exported {
        host: host.clone(),
        id: id.ok_or_else(|| lost("pg_export_snapshot() returned no snapshot"))?,
        holder: Pool::new(vec![session], Session::is_alive),
        protected: request.protected.iter().map(TableSchema::place).collect(),
    })
}

fn import(id: &str) -> String {
    format!("{BEGIN_PINNED}; SET TRANSACTION SNAPSHOT {}", text(id))
}

fn name(host: &Host, table: &TableSchema) -> String {
    qualified(host.schema_of(table.schema.as_deref()), &table.name)
}

impl Exported {
    fn is_protected(&self, request: &ReadRequest) -> bool {
        self.protected.contains(&request.table.place())
    }

    /// Returns the error to report for a failed snapshot import: the loss of the holding session if
    /// that is the cause, and otherwise `error`.
    async fn import_failed(&self, error: Error) -> Error {
        self.keep_alive().await.err().unwrap_or(error)
    }

    async fn imported_session(&self) -> Result<Session> {
        let mut session = self.host.open(Role::Source, Duty::Read).await?;
        match session.run(&import(&self.id)).await {
            Ok(_) => Ok(session),
            Err(failed) => Err(self.import_failed(failed.into()).await),
        }
    }

    /// Returns a query that locks the table and its partitions, and compares the catalog rows that
    /// the snapshot sees with the current catalog, which `regclass` and the functions see.
    /// [`is_covered`] interprets its result.
    fn table_check(&self, request: &ReadRequest) -> String {
        let table = &request.table;
        let name = name(&self.host, table);
        let (oid, relname) = (format!("{}::regclass::oid", text(&name)), text(&table.name));
        let same_file = "c.relfilenode = coalesce(pg_catalog.pg_relation_filenode(c.oid), 0)";
        if request.form == CellForm::Native || table.member != Some(Member::Root) {
            return format!(
                "SELECT (c.relname = {relname} AND {same_file})::text, (c.relkind <> 'f')::text, (SELECT 1 FROM ONLY \
                 {name} LIMIT 0) FROM pg_catalog.pg_class c WHERE c.oid = {oid}"
            );
        }
        format!(
            "WITH RECURSIVE was(oid) AS (SELECT oid FROM pg_catalog.pg_class WHERE oid = {oid} AND relname = \
             {relname} UNION SELECT i.inhrelid FROM pg_catalog.pg_inherits i JOIN was ON i.inhparent = was.oid) SELECT \
             bool_and(was.oid IS NOT NULL AND tree.relid IS NOT NULL AND {same_file})::text, bool_and(c.relkind <> \
             'f')::text, (SELECT 1 FROM {name} LIMIT 0) FROM was FULL JOIN pg_catalog.pg_partition_tree({oid}) tree ON \
             tree.relid::oid = was.oid JOIN pg_catalog.pg_class c ON c.oid = coalesce(was.oid, tree.relid::oid)"
        )
    }

    async fn check_on(&self, session: &mut Session, request: &ReadRequest) -> Result<bool> {
        let row = session.row(&self.table_check(request)).await?;
        is_covered(request, &row.unwrap_or_default())
    }

    async fn count_on(&self, session: &mut Session, request: &ReadRequest) -> Result<TableCount> {
        Ok(TableCount {
            in_snapshot: self.check_on(session, request).await?,
            rows: count::on_session(session, &self.host, request).await?,
        })
    }
}

/// Returns whether the snapshot covers all rows of the table, which is false if some are in foreign
/// tables. Fails if the table was truncated, rewritten or replaced after the snapshot.
fn is_covered(request: &ReadRequest, checked: &[Option<String>]) -> Result<bool> {
    let is_true = |at: usize| checked.get(at).and_then(Option::as_deref) == Some("true");
    if !is_true(0) {
        return Err(invalidated(
            &request.table,
            "it was truncated, rewritten or replaced",
        ));
    }
    Ok(is_true(1))
}

#[async_trait]
impl Snapshot for Exported {
    fn sessions(&self) -> u32 {
        1
    }

    fn export(&self) -> Option<String> {
        Some(self.id.clone())
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let host = &self.host;
        let reader = if self.is_protected(&request) {
            let mut session = self.holder.borrow().await?;
            // The previous read may have changed a setting, or aborted the transaction.
            session
                .run(VALUES_PINNED)
                .await
                .map_err(|failed| lost(&failed.error.failure.what))?;
            self.check_on(&mut session, &request).await?;
            Reader::on_session(session, host, &request, true).await?
        } else if let Some(mut rows) = Rows::open(host, Role::Source).await {
            if let Err(error) = rows.run(&import(&self.id)).await {
                return Err(self.import_failed(error).await);
            }
            let check = self.table_check(&request);
            let checked = rows
                .row_within(&check, common::limits::TRANSFER_DEADLINE_MS)
                .await?;
            is_covered(&request, &checked)?;
            Reader::on_bulk(rows, host, &request, true).await?
        } else {
            let mut session = self.imported_session().await?;
            self.check_on(&mut session, &request).await?;
            Reader::on_session(Box::new(session), host, &request, true).await?
        };
        Ok(Box::new(reader))
    }

    async fn count(&self, requests: &[ReadRequest]) -> Result<Vec<TableCount>> {
        let mut session = self.imported_session().await?;
        let mut counts = Vec::with_capacity(requests.len());
        for request in requests {
            counts.push(if self.is_protected(request) {
                let mut holder = self.holder.borrow().await?;
                self.count_on(&mut holder, request).await?
            } else {
                self.count_on(&mut session, request).await?
            });
        }
        session.run("COMMIT").await?;
        Ok(counts)
    }

    async fn pieces(&self, read: Read) -> Result<Vec<Piece>> {
        let mut session = self.imported_session().await?;
        let pieces = blobs::read(&mut session, read).await?;
        session.run("COMMIT").await?;
        Ok(pieces)
    }

    async fn keep_alive(&self) -> Result<()> {
        for mut session in self.holder.borrow_idle() {
            if let Err(failed) = session.run("SELECT 1").await {
                session.close();
                return Err(lost(&failed.error.failure.what));
            }
        }
        self.holder.check()
    }
}
