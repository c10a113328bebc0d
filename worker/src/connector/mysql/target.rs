//! A session that makes and destroys things at the target, for as long as its task is this worker's.

use common::limits;

use super::error::{EQUAL_LABELS, Failed};
use super::session::{Duty, SQL_MODE, SQL_MODE_LAX, Session};
use crate::connector::Current;

/// Where definitions are run.
pub struct Target {
    pub session: Session,
    pub current: Current,
    /// An earlier owner of this task was here.
    pub again: bool,
}

impl Target {
    /// Of a session that was opened to write rows, whose task may have had owners before.
    pub async fn of_loader(mut session: Session, current: Current) -> Result<Target, Failed> {
        session.try_settings(Duty::Define).await?;
        Ok(Target {
            session,
            current,
            again: true,
        })
    }

    /// Runs a statement that makes or destroys something, if the task is still this worker's.
    pub async fn change(&mut self, sql: &str) -> Result<(), Failed> {
        match self.run(sql).await {
            // The source's table was made without a strict mode. To utf8mb4_general_ci all emojis are one.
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
