//! Recovery operations for two-phase commit: listing and resolving XA transactions, killing
//! sessions and taking advisory locks.
//!
//! Error 1397 (XAER_NOTA) does not prove that a transaction is gone. MariaDB returns it while the
//! preparing session is still connected, and MySQL returns it to a stale owner. `XA RECOVER` is
//! therefore trusted only after that session has been killed and has disappeared.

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
use crate::connection::quote;
use crate::connection::server_variables::current_account;
use crate::connection::session::{MysqlSession, SqlSession, TextRow, with_fix};
use crate::error::{
    DUPLICATE_KEY, KILL_DENIED, LOCK_WAIT_TIMEOUT, MysqlError, NO_SUCH_TABLE, NO_SUCH_THREAD,
    XA_RBROLLBACK, XAER_NOTA,
};

/// Returns the transaction's XID as a hexadecimal `gtrid` literal. The `bqual` is empty.
pub(crate) fn xid_literal(txn: &TxnId) -> String {
    format!("X'{}'", hex::encode_upper(txn.to_string()))
}

impl From<MysqlError> for recovery::StatementError {
    fn from(failed: MysqlError) -> recovery::StatementError {
        let refusal = match failed.number {
            LOCK_WAIT_TIMEOUT => Some(StatementErrorKind::LockWait),
            DUPLICATE_KEY => Some(StatementErrorKind::DuplicateKey),
            NO_SUCH_TABLE => Some(StatementErrorKind::NoSuchTable),
            _ => None,
        };
        let error = failed.error;
        recovery::StatementError {
            kind: refusal,
            error,
        }
    }
}

/// Returns the quoted name of the job's advisory lock. It uses 39 of the 64 allowed characters.
pub(crate) fn job_lock_name(job: &JobUid) -> String {
    format!("'sterna-{job}'")
}

async fn server_start(session: &mut MysqlSession) -> Result<u64, MysqlError> {
    if let Some(start) = session.server_start {
        return Ok(start);
    }
    let start = query_server_start(session).await?;
    Ok(*session.server_start.insert(start))
}

/// Returns the server's start time in Unix seconds, combined with a node hash on Galera. One
/// statement samples clock and uptime together, so the value is stable even if the clock changes.
async fn query_server_start(session: &mut MysqlSession) -> Result<u64, MysqlError> {
    let schema = if session.info.mariadb {
        "information_schema"
    } else {
        "performance_schema"
    };
    let sql = format!(
        "SELECT CAST(UNIX_TIMESTAMP() - VARIABLE_VALUE AS SIGNED) FROM {schema}.global_status \
         WHERE VARIABLE_NAME = 'Uptime'"
    );
    let start = session.query_value(&sql).await?;
    let start = start.and_then(|start| start.parse().ok()).unwrap_or(0);
    if !session.info.galera {
        return Ok(start);
    }
    // Galera nodes use overlapping connection IDs and may have started in the same second.
    let member = "SELECT CRC32(CONCAT_WS(':', @@hostname, @@port))";
    let member = session.query_value(member).await?;
    let member: u64 = member.and_then(|member| member.parse().ok()).unwrap_or(0);
    Ok((member << 32) | (start & u64::from(u32::MAX)))
}

/// Returns all of Sterna's prepared transactions on the server.
pub(crate) async fn list_prepared(session: &mut MysqlSession) -> Result<Vec<TxnId>, MysqlError> {
    let rows = match session.query_rows("XA RECOVER").await {
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            let account = current_account(session).await?;
            let fix = format!("GRANT XA_RECOVER_ADMIN ON *.* TO {account}");
            return Err(with_fix(failed, fix));
        }
        rows => rows?,
    };
    // formatID, gtrid_length, bqual_length, data
    let parse = |row: Vec<Option<String>>| {
        let length: usize = row.get(1)?.as_deref()?.parse().ok()?;
        let data = row.get(3)?.as_deref()?;
        TxnId::parse(data.get(..length)?)
    };
    Ok(rows.into_iter().filter_map(parse).collect())
}

#[async_trait]
impl RecoverySession for MysqlSession {
    fn string_literal(value: &str) -> String {
        quote::text_literal(value)
    }

    fn is_alive(&self) -> bool {
        MysqlSession::is_alive(self)
    }

    async fn id(&mut self) -> Result<SessionId, recovery::StatementError> {
        self.restrict_to_job();
        Ok(SessionId {
            number: self.info.connection_id,
            started: server_start(self).await?,
        })
    }

    async fn query(&mut self, sql: &str) -> Result<Vec<TextRow>, recovery::StatementError> {
        Ok(self.query_rows(sql).await?)
    }

    async fn execute(&mut self, sql: &str) -> Result<u64, recovery::StatementError> {
        let done = self
            .run_with_timeout(sql, limits::BEGIN_DEADLINE_MS)
            .await?;
        Ok(done.affected)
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
        if id.started != server_start(self).await? {
            return Ok(());
        }
        let SessionId { number, .. } = id;
        loop {
            match self.run(&format!("KILL CONNECTION {number}")).await {
                Ok(_) => {}
                Err(failed) if [NO_SUCH_THREAD, KILL_DENIED].contains(&failed.number) => {
                    return Ok(());
                }
                Err(failed) if failed.error.failure.code == Code::Privileges => return Ok(()),
                Err(failed) => return Err(failed.into()),
            }
            if Instant::now() >= deadline {
                let what =
                    format!("session {number} on the target was killed but is still rolling back");
                let error = Error::transient(Code::InDoubt, what);
                let refusal = None;
                return Err(recovery::StatementError {
                    kind: refusal,
                    error,
                });
            }
            tokio::time::sleep(RECOVERY_POLL_INTERVAL).await;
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
            "XA {} {}",
            recovery::decision_keyword(decision),
            xid_literal(txn)
        );
        match self.run_with_timeout(&sql, limits::BEGIN_DEADLINE_MS).await {
            Ok(_) => Ok(true),
            Err(failed) => match failed.number {
                XAER_NOTA | XA_RBROLLBACK | LOCK_WAIT_TIMEOUT => Ok(false),
                _ => Err(failed.into()),
            },
        }
    }

    async fn try_job_lock(&mut self, job: &JobUid) -> Result<bool, recovery::StatementError> {
        let sql = format!("SELECT GET_LOCK({}, 0)", job_lock_name(job));
        Ok(self.query_value(&sql).await?.as_deref() == Some("1"))
    }

    async fn job_lock_holder(
        &mut self,
        job: &JobUid,
    ) -> Result<Option<SessionId>, recovery::StatementError> {
        let sql = format!("SELECT IS_USED_LOCK({})", job_lock_name(job));
        let holder = self.query_value(&sql).await?;
        let Some(number) = holder.and_then(|id| id.parse().ok()) else {
            return Ok(None);
        };
        let started = server_start(self).await?;
        Ok(Some(SessionId { number, started }))
    }

    async fn drop_metadata_tables(
        &mut self,
        metadata: &MetadataTables,
    ) -> Result<(), recovery::StatementError> {
        Ok(metadata_tables::drop_metadata(self, metadata).await?)
    }
}
