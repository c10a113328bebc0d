//! The DDL that the binlog has recorded since a snapshot began, read with the schema history's scan.

use std::time::{Duration, Instant};

use common::schema::{CanonicalType, TableSchema};
use connector_base::Result;
use connector_base::api::change_stream_and_applier::DdlEffect;
use tokio::sync::Mutex;

use crate::cdc::ddl_parser::TableOperation;
use crate::cdc::ddl_parser::alter_table::{AlterClause, ColumnChange};
use crate::cdc::schema_trace::binlog_end;
use crate::cdc::schema_trace::ddl_scan::{DdlScan, equals_ignoring_case};
use crate::connection::session::{MysqlHost, MysqlSession};

/// Bounds the backlog that a read scans while it locks its table, and that the server must retain.
const SCAN_INTERVAL: Duration = Duration::from_secs(30);
/// The amount of binlog after which a periodic scan lets the snapshot's sessions be kept alive.
const PERIODIC_SCAN_BYTES_MAX: usize = 1 << 30;

/// A scan, and the time at which it last reached the end of the binlog.
pub(super) struct SnapshotDdl(Mutex<(DdlScan, Instant)>);

impl SnapshotDdl {
    /// Returns `None` if the account cannot read the server's DDL.
    pub(super) async fn start(
        host: &MysqlHost,
        session: &mut MysqlSession,
    ) -> Result<Option<Self>> {
        let scan = Box::pin(DdlScan::at_end(host, session)).await?;
        Ok(scan.map(|scan| Self(Mutex::new((scan, Instant::now())))))
    }

    pub(crate) async fn scan_if_due(&self, host: &MysqlHost) -> Result<()> {
        if self
            .0
            .try_lock()
            .is_ok_and(|last_scan| last_scan.1.elapsed() >= SCAN_INTERVAL)
        {
            self.scan(host, PERIODIC_SCAN_BYTES_MAX).await?;
        }
        Ok(())
    }

    /// Scans up to the end of the binlog. An error or a cancellation changes nothing.
    pub(super) async fn scan(&self, host: &MysqlHost, bytes_max: usize) -> Result<()> {
        let mut state = self.0.lock().await;
        let mut next = state.0.successor();
        let end = Box::pin(binlog_end(host)).await?;
        if Box::pin(next.extend(host, &end, bytes_max)).await? {
            state.1 = Instant::now();
        }
        next.statements.append(&mut state.0.statements);
        state.0 = next;
        Ok(())
    }

    /// Returns whether the scanned statements have kept a table with its rows and its `columns`, or
    /// `None` if none of them names it.
    pub(super) async fn keeps(&self, table: &TableSchema, columns: &[String]) -> Option<bool> {
        let state = self.0.lock().await;
        let scan = &state.0;
        let (source, table) = (
            scan.source.within(table.schema.as_ref()),
            table.name.as_str(),
        );
        let operations = scan
            .statements
            .iter()
            .flat_map(|statement| &statement.operations);
        let own = operations.filter(|operation| source.affects(operation, Some(table)));
        // A statement that changes only a comment or an option has no operation.
        let mut parts = scan
            .statements
            .iter()
            .flat_map(|statement| &statement.parts);
        let is_named = parts.any(|(_, name, _)| source.is_table(name, table));
        own.map(|operation| {
            matches!(operation, TableOperation::Alter(..))
                && operation
                    .clauses()
                    .iter()
                    .all(|clause| keeps_values(clause, columns))
        })
        .min()
        .or(is_named.then_some(true))
    }
}

/// A clause that rebuilds the table may pass, because the server then refuses to read it.
fn keeps_values(clause: &AlterClause, columns: &[String]) -> bool {
    match clause {
        AlterClause::AddColumn { .. } => true,
        AlterClause::ChangeColumn { name, .. }
            if !columns
                .iter()
                .any(|column| equals_ignoring_case(column, name)) =>
        {
            true
        }
        AlterClause::ChangeColumn {
            name,
            change: ColumnChange::Redefine(new),
            ..
        } => {
            let is_plain = matches!(
                new.column.canonical,
                CanonicalType::Text { .. } | CanonicalType::Int { .. }
            );
            is_plain
                && new.column.generated.is_none()
                && equals_ignoring_case(name, &new.column.name)
        }
        AlterClause::Repartition(_) => false,
        other => other.effect().0 == DdlEffect::Beside,
    }
}
