//! Reads all tables in one exported snapshot. One session per worker holds the snapshot and exports
//! it again, so that it outlives the worker that took it; each read imports it in a separate
//! session.
//!
//! TRUNCATE and table rewrites are not MVCC-safe: afterwards an older snapshot sees an empty table.
//! Locking every table for the whole copy would queue the application behind any DDL statement, so
//! each read checks the identity of its table and columns instead, and follows their renames.
//! Protected tables are locked until they have been read.
//! The holding session reads those, because another session would wait behind blocked DDL.
//!
//! An older standby can export a snapshot without its transactions in progress. An importing session
//! then marks their rows as aborted, which hides these rows on the standby even after the commit.
//! Such a snapshot is never exported: the holding session reads every table.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::{Code, ErrorClass};
use common::protocol::snapshot_task::TableCount;
use common::schema::TableSchema;
use connector_base::api::large_objects::{LargeObject, LargeObjectChunk, LargeObjectCursor};
use connector_base::api::snapshot::{
    Snapshot, SnapshotRequest, snapshot_lost_error, table_invalidated_error,
};
use connector_base::shared::read::null_count::ServerCounts;
use connector_base::shared::read::row_count::{batches, deadline_ms};
use connector_base::shared::read::snapshot_session_pool::{BorrowedSession, SnapshotPool};
use connector_base::{Error, ReadRequest, Result, Role, SourceReader};
use tokio::time::sleep;

use super::bulk_read_client::PgBulkConnection;
use super::reader::{BEGIN_SNAPSHOT, PostgresReader, row_count};
use super::table_identity::{
    qualified_name, same_columns_condition, snapshot_oid, with_current_names,
};
use crate::catalog::hypertables::same_chunks_condition;
use crate::catalog::large_objects::list_objects;
use crate::connection::copy_format::column_codec::VALUE_FORMAT_SETTINGS;
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::connection::version::{Feature, ServerVersion};
use crate::load::large_objects;

/// Attempts to take a snapshot that an older standby can export, and the pause between them.
const EXPORT_ATTEMPTS: u32 = 20;
const EXPORT_PAUSE: Duration = Duration::from_millis(10);

/// Releases the locks that the holding session's reads have taken, which would delay WAL replay on a
/// standby. The snapshot and the locks of protected tables precede the savepoint.
const RELEASE_READ_LOCKS: &str = "ROLLBACK TO SAVEPOINT held";
const EXPORT_QUERY: &str = "SELECT pg_catalog.pg_export_snapshot()";
/// Query that exports the snapshot only if it has no transactions in progress.
const EXPORT_IF_IDLE_QUERY: &str = "SELECT pg_catalog.pg_export_snapshot() FROM \
    pg_catalog.txid_current_snapshot() s WHERE pg_catalog.txid_snapshot_xmin(s) = \
    pg_catalog.txid_snapshot_xmax(s)";

/// A snapshot and the session that keeps it alive.
pub(crate) struct PostgresSnapshot {
    host: PgEndpoint,
    /// The identifier for imports, or `None` if the holding session must read.
    id: Option<String>,
    holder: Arc<SnapshotPool<PgSession>>,
    version: ServerVersion,
}

pub(crate) async fn open_snapshot(
    host: &PgEndpoint,
    request: &SnapshotRequest,
) -> Result<PostgresSnapshot> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let mut id = begin_and_export(&mut session, host, request).await?;
    for _ in 1..EXPORT_ATTEMPTS {
        if id.is_some() || !request.protected.is_empty() {
            break;
        }
        session.run("ROLLBACK").await?;
        sleep(EXPORT_PAUSE).await;
        id = begin_and_export(&mut session, host, request).await?;
    }
    if id.is_none() && request.protected.is_empty() {
        tracing::warn!("this standby cannot export its snapshot safely, so one session reads it");
    }
    session.run("SAVEPOINT held").await?;
    Ok(PostgresSnapshot {
        host: host.clone(),
        id,
        version: session.server.version_num,
        holder: SnapshotPool::new(vec![session], PgSession::is_alive),
    })
}

/// Begins the snapshot's transaction, and exports the snapshot if that is safe.
async fn begin_and_export(
    session: &mut PgSession,
    host: &PgEndpoint,
    request: &SnapshotRequest,
) -> Result<Option<String>> {
    let (begin, wait) = match &request.import {
        Some(id) => (import_sql(id), " NOWAIT"),
        None => (BEGIN_SNAPSHOT.to_owned(), ""),
    };
    session.run(&begin).await?;
    if request.protected.is_empty() {
        return export_if_safe(session).await;
    }
    session.run("SAVEPOINT unlocked").await?;
    // LOCK does not take the transaction's snapshot.
    for table in &request.protected {
        let name = qualified_name(host, table);
        session
            .run(&format!("LOCK TABLE {name} IN ACCESS SHARE MODE{wait}"))
            .await?;
    }
    // This takes the snapshot, which a subtransaction cannot export.
    session.run("SELECT 1").await?;
    Ok(None)
}

async fn export_if_safe(session: &mut PgSession) -> Result<Option<String>> {
    let server = &session.server;
    let export = if server.in_recovery && !server.version_num.exports_standby_snapshots() {
        EXPORT_IF_IDLE_QUERY
    } else {
        EXPORT_QUERY
    };
    Ok(session.scalar(export).await?)
}

fn import_sql(id: &str) -> String {
    format!(
        "{BEGIN_SNAPSHOT}; SET TRANSACTION SNAPSHOT {}",
        quote_literal(id)
    )
}

impl PostgresSnapshot {
    async fn holding_session(&self) -> Result<BorrowedSession<PgSession>> {
        let mut session = self.holder.borrow().await?;
        // The previous read may have changed a setting, or aborted the transaction.
        session
            .run(&format!("{RELEASE_READ_LOCKS}; {VALUE_FORMAT_SETTINGS}"))
            .await
            .map_err(|failed| snapshot_lost_error(&failed.error.failure.what))?;
        Ok(session)
    }

    /// Returns the error to report for a failed snapshot import: the loss of the holding session if
    /// that is the cause, and otherwise `error`.
    async fn import_failed(&self, error: Error) -> Error {
        self.keep_alive().await.err().unwrap_or(error)
    }

    async fn imported_session(&self, id: &str) -> Result<PgSession> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        match session.run(&import_sql(id)).await {
            Ok(_) => Ok(session),
            Err(failed) => Err(self.import_failed(failed.into()).await),
        }
    }

    /// Returns a query that locks the table and its partitions, and compares the catalog rows that
    /// the snapshot sees with the current catalog, which `regclass` and the functions see.
    /// `planned` has the names in the snapshot, and `request` the current ones. [`is_covered`]
    /// interprets the result.
    fn table_check_query(&self, planned: &TableSchema, request: &ReadRequest) -> String {
        let name = qualified_name(&self.host, &request.table);
        let oid = format!("{}::regclass::oid", quote_literal(&name));
        let same_table = format!(
            "{oid} = {} AND {}",
            snapshot_oid(&self.host, planned),
            same_columns_condition(&self.host, planned, &request.table)
        );
        let same_file = "(c.relkind IN ('p', 'f') OR c.relfilenode = coalesce(pg_catalog.pg_relation_filenode(c.oid), 0))";
        if request.table.is_hypertable() {
            let same_chunks = same_chunks_condition(planned, &self.host.schema, &oid, same_file);
            return format!(
                "SELECT ({same_table} AND {same_chunks})::text, 'true', (SELECT 1 FROM {name} LIMIT 0)"
            );
        }
        if !request.includes_partitions() {
            return format!(
                "SELECT ({same_table} AND {same_file})::text, (c.relkind <> 'f')::text, (SELECT 1 FROM ONLY \
                 {name} LIMIT 0) FROM pg_catalog.pg_class c WHERE c.oid = {oid}"
            );
        }
        format!(
            "WITH RECURSIVE was(oid) AS (SELECT oid FROM pg_catalog.pg_class WHERE oid = {oid} AND \
             {same_table} UNION SELECT i.inhrelid FROM pg_catalog.pg_inherits i JOIN was ON i.inhparent = was.oid) SELECT \
             bool_and(was.oid IS NOT NULL AND tree.relid IS NOT NULL AND {same_file})::text, bool_and(c.relkind <> \
             'f')::text, (SELECT 1 FROM {name} LIMIT 0) FROM was FULL JOIN pg_catalog.pg_partition_tree({oid}) tree ON \
             tree.relid::oid = was.oid JOIN pg_catalog.pg_class c ON c.oid = coalesce(was.oid, tree.relid::oid)"
        )
    }

    async fn check_table(
        &self,
        session: &mut PgSession,
        planned: &TableSchema,
        request: &ReadRequest,
    ) -> Result<bool> {
        let row = session
            .row(&self.table_check_query(planned, request))
            .await?;
        self.compare_partitions(session, request).await?;
        is_covered(planned, &row.unwrap_or_default())
    }

    /// Returns whether [`Self::table_check_query`] misses table partitions that were attached or
    /// detached after the snapshot.
    fn must_compare_partitions(&self, request: &ReadRequest) -> bool {
        request.includes_partitions() && !self.version.has(Feature::PartitionTree)
    }

    /// Fails if a new session sees other table partitions than `session`, which has locked the table.
    async fn compare_partitions(
        &self,
        session: &mut PgSession,
        request: &ReadRequest,
    ) -> Result<()> {
        if !self.must_compare_partitions(request) {
            return Ok(());
        }
        let name = quote_literal(&qualified_name(&self.host, &request.table));
        let sql = format!("SELECT relid::oid FROM pg_partition_tree({name}::regclass) ORDER BY 1");
        let mut current = self.host.open(Role::Source, PgPurpose::Read).await?;
        if session.rows(&sql).await? == current.rows(&sql).await? {
            return Ok(());
        }
        Err(table_invalidated_error(
            &request.table,
            "a table partition was attached or detached",
        ))
    }

    async fn open_reader(
        &self,
        planned: &TableSchema,
        request: &ReadRequest,
    ) -> Result<Box<dyn SourceReader>> {
        let host = &self.host;
        let Some(id) = &self.id else {
            let mut session = self.holding_session().await?;
            self.check_table(&mut session, planned, request).await?;
            return Ok(Box::new(
                PostgresReader::on_session(session, host, request, true).await?,
            ));
        };
        let reader = if !self.must_compare_partitions(request)
            && let Some(mut rows) = PgBulkConnection::open(host, Role::Source).await
        {
            rows.defer(&import_sql(id));
            let check = self.table_check_query(planned, request);
            match rows
                .row_within(&check, common::base::limits::TRANSFER_DEADLINE_MS)
                .await
            {
                Ok(checked) => is_covered(planned, &checked)?,
                Err(error) => return Err(self.import_failed(error).await),
            };
            PostgresReader::on_bulk(rows, host, request, true).await?
        } else {
            let mut session = self.imported_session(id).await?;
            self.check_table(&mut session, planned, request).await?;
            PostgresReader::on_session(Box::new(session), host, request, true).await?
        };
        Ok(Box::new(reader))
    }

    async fn follow_renames(&self, request: &ReadRequest) -> Result<Option<ReadRequest>> {
        let Some(id) = &self.id else {
            let mut holder = self.holding_session().await?;
            return with_current_names(&mut holder, &self.host, request).await;
        };
        let mut session = self.imported_session(id).await?;
        let renamed = with_current_names(&mut session, &self.host, request).await?;
        session.run("COMMIT").await?;
        Ok(renamed)
    }

    async fn count_tables(
        &self,
        session: &mut PgSession,
        requests: &[ReadRequest],
    ) -> Result<Vec<(TableCount, Vec<u64>)>> {
        let checks = Vec::from_iter(
            requests
                .iter()
                .map(|request| self.table_check_query(&request.table, request)),
        );
        let checked = session
            .run_statements(&checks, deadline_ms(&requests[0]))
            .await?;
        let covered: Vec<bool> = requests
            .iter()
            .zip(checked)
            .map(|(request, checked)| is_covered(&request.table, &checked.rows.concat()))
            .collect::<Result<_>>()?;
        for request in requests {
            self.compare_partitions(session, request).await?;
        }
        let counts = row_count::count_tables(session, &self.host, requests).await?;
        let both = counts.into_iter().zip(covered);
        Ok(both
            .map(|(ServerCounts { rows, nulls, .. }, in_snapshot)| {
                (TableCount { rows, in_snapshot }, nulls)
            })
            .collect())
    }
}

/// Returns whether the snapshot covers all rows of the table, which is false if some are in foreign
/// tables. Fails if the table was truncated, rewritten or replaced after the snapshot.
fn is_covered(table: &TableSchema, checked: &[Option<String>]) -> Result<bool> {
    let is_true = |at: usize| checked.get(at).and_then(Option::as_deref) == Some("true");
    if !is_true(0) {
        return Err(table_invalidated_error(
            table,
            "it was truncated, rewritten or replaced, or a column was replaced",
        ));
    }
    Ok(is_true(1))
}

#[async_trait]
impl Snapshot for PostgresSnapshot {
    fn sessions(&self) -> u32 {
        1
    }

    fn export(&self) -> Option<String> {
        self.id.clone()
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let error = match Box::pin(self.open_reader(&request.table, &request)).await {
            Err(error)
                if error.class == ErrorClass::Permanent
                    || error.failure.code == Code::SnapshotLost =>
            {
                error
            }
            opened => return opened,
        };
        match Box::pin(self.follow_renames(&request)).await {
            Ok(Some(renamed)) => Box::pin(self.open_reader(&request.table, &renamed)).await,
            _ => Err(error),
        }
    }

    async fn count(&self, requests: &[ReadRequest]) -> Result<Vec<TableCount>> {
        let counts = self.count_with_nulls(requests).await?;
        Ok(counts.into_iter().map(|(count, _)| count).collect())
    }

    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<(TableCount, Vec<u64>)>> {
        let mut counts = Vec::with_capacity(requests.len());
        // A count of rows alone depends on no column.
        let mut requests = requests.to_vec();
        for request in requests.iter_mut().filter(|request| !request.counted) {
            request.table.columns.clear();
        }
        let mut imported = match &self.id {
            Some(id) => Some(self.imported_session(id).await?),
            None => None,
        };
        for batch in batches(&requests, |request| &request.table) {
            counts.extend(match &mut imported {
                Some(session) => self.count_tables(session, batch).await?,
                None => {
                    let mut holder = self.holding_session().await?;
                    let counts = self.count_tables(&mut holder, batch).await?;
                    holder.run(RELEASE_READ_LOCKS).await?;
                    counts
                }
            });
        }
        if let Some(mut session) = imported {
            session.run("COMMIT").await?;
        }
        Ok(counts)
    }

    async fn large_objects(
        &self,
        range: std::ops::RangeInclusive<u32>,
    ) -> Result<Vec<LargeObject>> {
        let Some(id) = &self.id else {
            let mut holder = self.holding_session().await?;
            return list_objects(&mut holder, range).await;
        };
        let mut session = self.imported_session(id).await?;
        let objects = list_objects(&mut session, range).await?;
        session.run("COMMIT").await?;
        Ok(objects)
    }

    async fn read_large_objects(&self, read: LargeObjectCursor) -> Result<Vec<LargeObjectChunk>> {
        let Some(id) = &self.id else {
            let mut holder = self.holding_session().await?;
            return large_objects::read_chunks(&mut holder, read).await;
        };
        let mut session = self.imported_session(id).await?;
        let chunks = large_objects::read_chunks(&mut session, read).await?;
        session.run("COMMIT").await?;
        Ok(chunks)
    }

    async fn unlock_protected(&mut self) -> Result<()> {
        let mut session = self.holder.borrow().await?;
        session
            .run("ROLLBACK TO unlocked; RELEASE unlocked")
            .await?;
        self.id = export_if_safe(&mut session).await?;
        session.run("SAVEPOINT held").await?;
        Ok(())
    }

    async fn keep_alive(&self) -> Result<()> {
        for mut session in self.holder.borrow_idle() {
            if let Err(failed) = session.run(RELEASE_READ_LOCKS).await {
                session.close();
                return Err(snapshot_lost_error(&failed.error.failure.what));
            }
        }
        self.holder.check()
    }
}
