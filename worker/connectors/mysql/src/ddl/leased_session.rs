//! Runs DDL on the target, confirming before each statement that the worker still holds the task's
//! lease.

use std::collections::BTreeMap;

use common::base::limits;
use common::schema::TableSchema;
use connector_base::{Error, LeaseCheck};

use crate::connection::session::{MysqlSession, SQL_MODE, SQL_MODE_LAX, SessionUse};
use crate::error::{DUPLICATE_ENUM_VALUE, MysqlError};

/// A target session that checks the task's lease before every DDL statement.
pub(crate) struct MysqlDdlSession {
    pub session: MysqlSession,
    pub lease: LeaseCheck,
    /// Whether an earlier attempt at this task may already have changed the target.
    pub is_retry: bool,
    /// Whether the target accepts each definer that has been looked up or tried.
    pub definers: BTreeMap<String, bool>,
}

impl MysqlDdlSession {
    /// Converts a load session into a DDL session. The task is assumed to have had earlier
    /// attempts.
    pub(crate) async fn from_load_session(
        mut session: MysqlSession,
        current: LeaseCheck,
    ) -> Result<MysqlDdlSession, MysqlError> {
        session.apply_optional_settings(SessionUse::Ddl).await?;
        Ok(MysqlDdlSession {
            session,
            lease: current,
            is_retry: true,
            definers: BTreeMap::new(),
        })
    }

    /// Runs a DDL statement if the worker still holds the lease. Retries in non-strict mode if
    /// `ENUM` or `SET` labels compare equal.
    pub(crate) async fn run_ddl(&mut self, sql: &str) -> Result<(), MysqlError> {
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

    /// Runs DDL statements in as few round trips as their size allows, up to the first error. The
    /// lease is checked before each round trip; within one, a new owner kills the session.
    pub(crate) async fn run_ddl_together(
        &mut self,
        statements: &[String],
    ) -> Result<(), MysqlError> {
        for script in join_statements(&self.session, statements) {
            let checked = self.lease.still_ours().await;
            checked.map_err(|error| MysqlError { number: 0, error })?;
            self.session
                .run_all(&script, limits::DDL_DEADLINE_MS)
                .await?;
        }
        Ok(())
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

/// Joins statements into scripts that fit into the session's `max_allowed_packet`.
pub(crate) fn join_statements(session: &MysqlSession, statements: &[String]) -> Vec<String> {
    let bytes_max = session.info.max_allowed_packet / 2;
    let mut scripts: Vec<String> = Vec::new();
    for statement in statements {
        match scripts.last_mut() {
            Some(script) if script.len() + statement.len() < bytes_max => {
                script.push_str(";\n");
                script.push_str(statement);
            }
            _ => scripts.push(statement.clone()),
        }
    }
    scripts
}

/// Prefixes the error of a failed DDL statement with the table name.
pub(crate) fn with_table_context(failed: MysqlError, table: &TableSchema) -> Error {
    let mut error = failed.error;
    let what = &mut error.failure.what;
    *what = format!("table {}: {what}", table.full_name());
    error
}
