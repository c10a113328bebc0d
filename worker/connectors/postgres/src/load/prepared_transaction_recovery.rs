//! PostgreSQL's part of two-phase commit recovery: lists and ends prepared transactions, terminates
//! stale sessions, and takes the job's advisory lock.
//!
//! A response does not prove the outcome. It can be lost, and a failed transaction answers PREPARE
//! and COMMIT with success (and the command tag ROLLBACK, which the driver hides). The outcome is
//! therefore read from the ledger and then from `pg_prepared_xacts`, after the original session has
//! ended.

use std::time::Instant;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::JobUid;
use common::base::limits;
use common::protocol::lease::Decision;
use common::protocol::lease::TxnId;
use connector_base::Error;
use connector_base::shared::recovery::metadata_tables::MetadataTables;
use connector_base::shared::recovery::{
    self, RECOVERY_POLL_INTERVAL, RecoverySession, SessionId, StatementErrorKind, StatementOutput,
};

use super::metadata_tables;
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgSession, TextRow};
use crate::error::{
    LOCK_NOT_AVAILABLE, NOT_IN_PREREQUISITE_STATE, PgError, UNDEFINED_OBJECT, UNDEFINED_TABLE,
    UNIQUE_VIOLATION,
};

/// Returns a transaction's global identifier as an SQL literal.
pub(crate) fn gid_literal(txn: &TxnId) -> String {
    quote_literal(&txn.to_string())
}

/// Returns the key of a job's advisory lock: the last 60 bits of its UID, which are random, unlike
/// the leading timestamp.
fn advisory_lock_key(job: &JobUid) -> i64 {
    let digits = job.0.get(17..).unwrap_or_default();
    i64::from_str_radix(digits, 16).unwrap_or_default()
}

/// Lists Sterna's prepared transactions in the current database. Those of other databases cannot be
/// ended from this session.
pub(crate) async fn list_prepared(session: &mut PgSession) -> Result<Vec<TxnId>, PgError> {
    let sql = "SELECT gid FROM pg_catalog.pg_prepared_xacts WHERE database = current_database() \
               AND gid LIKE 'sterna/%' ORDER BY gid";
    let rows = session.rows(sql).await?;
    let gids = rows.into_iter().filter_map(|row| row.into_iter().next()?);
    Ok(gids.filter_map(|gid| TxnId::parse(&gid)).collect())
}

impl From<PgError> for recovery::StatementError {
    fn from(failed: PgError) -> recovery::StatementError {
        let refusal = match failed.sqlstate.as_str() {
            LOCK_NOT_AVAILABLE => Some(StatementErrorKind::LockWait),
            UNIQUE_VIOLATION => Some(StatementErrorKind::DuplicateKey),
            UNDEFINED_TABLE => Some(StatementErrorKind::NoSuchTable),
            _ => None,
        };
        let error = failed.error;
        recovery::StatementError {
            kind: refusal,
            error,
        }
    }
}

#[async_trait]
impl RecoverySession for PgSession {
    fn string_literal(value: &str) -> String {
        quote_literal(value)
    }

    fn is_alive(&self) -> bool {
        PgSession::is_alive(self)
    }

    async fn id(&mut self) -> Result<SessionId, recovery::StatementError> {
        self.restrict_to_job();
        Ok(SessionId {
            number: self.server.pid,
            started: self.server.started_us,
        })
    }

    async fn query(&mut self, sql: &str) -> Result<Vec<TextRow>, recovery::StatementError> {
        Ok(self.rows(sql).await?)
    }

    async fn execute(&mut self, sql: &str) -> Result<u64, recovery::StatementError> {
        Ok(self.run_within(sql, limits::BEGIN_DEADLINE_MS).await?)
    }

    async fn execute_together(
        &mut self,
        statements: &[String],
    ) -> Result<Vec<StatementOutput>, recovery::StatementError> {
        Ok(self
            .run_statements(statements, limits::BEGIN_DEADLINE_MS)
            .await?)
    }

    async fn kill(
        &mut self,
        id: SessionId,
        deadline: Instant,
    ) -> Result<(), recovery::StatementError> {
        let SessionId { number, started } = id;
        // `backend_start` may be hidden for another user's session, which then does not match and
        // is not terminated.
        let sql = format!(
            "SELECT pg_terminate_backend(pid)::text FROM pg_catalog.pg_stat_activity WHERE \
             pid = {number} AND (extract(epoch FROM backend_start) * 1000000)::int8 = {started}"
        );
        // Start with short waits: a pooled session exits quickly, and a finishing job terminates
        // one per worker slot.
        let mut wait = RECOVERY_POLL_INTERVAL / 16;
        loop {
            match self.scalar(&sql).await {
                Ok(None) => return Ok(()),
                Ok(Some(_)) => {}
                Err(failed) if failed.error.failure.code == Code::Privileges => return Ok(()),
                Err(failed) => return Err(failed.into()),
            }
            if Instant::now() >= deadline {
                let what =
                    format!("target session {number} was terminated but is still rolling back");
                let error = Error::transient(Code::InDoubt, what);
                let refusal = None;
                return Err(recovery::StatementError {
                    kind: refusal,
                    error,
                });
            }
            tokio::time::sleep(wait).await;
            wait = RECOVERY_POLL_INTERVAL.min(wait * 2);
        }
    }

    async fn list_prepared(&mut self) -> Result<Vec<TxnId>, recovery::StatementError> {
        Ok(list_prepared(self).await?)
    }

    async fn end_prepared(
        &mut self,
        txn: &TxnId,
        decision: Decision,
    ) -> Result<bool, recovery::StatementError> {
        let sql = format!(
            "{} PREPARED {}",
            recovery::decision_keyword(decision),
            gid_literal(txn)
        );
        match self.run_within(&sql, limits::BEGIN_DEADLINE_MS).await {
            Ok(_) => Ok(true),
            Err(failed) => match failed.sqlstate.as_str() {
                UNDEFINED_OBJECT | NOT_IN_PREREQUISITE_STATE | LOCK_NOT_AVAILABLE => Ok(false),
                _ => Err(failed.into()),
            },
        }
    }

    async fn try_job_lock(&mut self, job: &JobUid) -> Result<bool, recovery::StatementError> {
        let sql = format!(
            "SELECT pg_try_advisory_lock({})::text",
            advisory_lock_key(job)
        );
        Ok(self.scalar(&sql).await?.as_deref() == Some("true"))
    }

    async fn job_lock_holder(
        &mut self,
        job: &JobUid,
    ) -> Result<Option<SessionId>, recovery::StatementError> {
        let key = advisory_lock_key(job);
        let sql = format!(
            "SELECT a.pid::text, (extract(epoch FROM a.backend_start) * 1000000)::int8::text FROM \
             pg_catalog.pg_locks l JOIN pg_catalog.pg_stat_activity a ON a.pid = l.pid WHERE \
             l.locktype = 'advisory' AND l.objsubid = 1 AND l.granted AND l.classid::int8 = {} AND \
             l.objid::int8 = {} AND l.database = (SELECT oid FROM pg_catalog.pg_database WHERE \
             datname = current_database())",
            key >> 32,
            key & 0xffff_ffff
        );
        let row = self.row(&sql).await?;
        let number = |row: &TextRow, at: usize| -> u64 {
            let cell = row.get(at).and_then(|cell| cell.as_deref()?.parse().ok());
            cell.unwrap_or(0)
        };
        Ok(row.map(|row| SessionId {
            number: number(&row, 0),
            started: number(&row, 1),
        }))
    }

    async fn drop_metadata_tables(
        &mut self,
        metadata: &MetadataTables,
    ) -> Result<(), recovery::StatementError> {
        Ok(metadata_tables::drop_if_unused(self, metadata).await?)
    }
}
