//! Runs DDL on the target, confirming before each statement that the worker still holds the task's
//! lease.

use common::limits;

use super::error::{EQUAL_LABELS, Failed};
use super::session::{Duty, SQL_MODE, SQL_MODE_LAX, Session};
use crate::connector::Current;

/// A target session that checks the task's lease before every DDL statement.
pub struct Target {
    pub session: Session,
    pub current: Current,
    /// Whether an earlier attempt at this task may already have changed the target.
    pub again: bool,
}

impl Target {
    /// Converts a load session into a DDL session. The task is assumed to have had earlier
    /// attempts.
    pub async fn of_loader(mut session: Session, current: Current) -> Result<Target, Failed> {
        session.try_settings(Duty::Define).await?;
        Ok(Target {
            session,
            current,
            again: true,
        })
    }

    /// Runs a DDL statement if the worker still holds the lease. Retries in non-strict mode if
    /// `ENUM` or `SET` labels compare equal.
    pub async fn change(&mut self, sql: &str) -> Result<(), Failed> {
        match self.run(sql).await {
            // The source table was created in non-strict mode. For example, all emojis are equal
            // under utf8mb4_general_ci.
            Err(failed) if failed.number == EQUAL_LABELS => {
                let mode = |mode| format!("SET SESSION sql_mode = '{mode}'");
                self.session.run(&mode(SQL_MODE_LAX)).await?;
                let changed = self.run(sql).await;
                let restored = self.session.run(&mode(SQL_MODE)).await;
                changed.and(restored.map(drop))
            }
            changed => changed,
        }
    }

    async fn run(&mut self, sql: &str) -> Result<(), Failed> {
        let ours = self.current.still_ours().await;
        ours.map_err(|error| Failed { number: 0, error })?;
        let deadline_ms = limits::DEFINE_DEADLINE_MS;
        self.session.run_within(sql, deadline_ms).await.map(drop)
    }
}
