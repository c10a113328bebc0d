//! Runs DDL on the target, confirming before each statement that the worker still holds the task's
//! lease.

use common::base::limits;
use connector_base::LeaseCheck;

use crate::connection::session::{MysqlSession, SQL_MODE, SQL_MODE_LAX, SessionUse};
use crate::error::{DUPLICATE_ENUM_VALUE, MysqlError};

/// A target session that checks the task's lease before every DDL statement.
pub struct MysqlDdlSession {
    pub session: MysqlSession,
    pub lease: LeaseCheck,
    /// Whether an earlier attempt at this task may already have changed the target.
    pub is_retry: bool,
}

impl MysqlDdlSession {
    /// Converts a load session into a DDL session. The task is assumed to have had earlier
    /// attempts.
    pub async fn from_load_session(
        mut session: MysqlSession,
        current: LeaseCheck,
    ) -> Result<MysqlDdlSession, MysqlError> {
        session.apply_optional_settings(SessionUse::Ddl).await?;
        Ok(MysqlDdlSession {
            session,
            lease: current,
            is_retry: true,
        })
    }

    /// Runs a DDL statement if the worker still holds the lease. Retries in non-strict mode if
    /// `ENUM` or `SET` labels compare equal.
    pub async fn run_ddl(&mut self, sql: &str) -> Result<(), MysqlError> {
        match self.run_with_lease(sql).await {
            // The source table was created in non-strict mode. For example, all emojis are equal
            // under utf8mb4_general_ci.
            Err(failed) if failed.number == DUPLICATE_ENUM_VALUE => {
                let mode = |mode| format!("SET SESSION sql_mode = '{mode}'");
                self.session.run(&mode(SQL_MODE_LAX)).await?;
                let changed = self.run_with_lease(sql).await;
                let restored = self.session.run(&mode(SQL_MODE)).await;
                changed.and(restored.map(drop))
            }
            changed => changed,
        }
    }

    async fn run_with_lease(&mut self, sql: &str) -> Result<(), MysqlError> {
        let checked = self.lease.still_ours().await;
        checked.map_err(|error| MysqlError { number: 0, error })?;
        let deadline_ms = limits::DDL_DEADLINE_MS;
        self.session
            .run_with_timeout(sql, deadline_ms)
            .await
            .map(drop)
    }
}
