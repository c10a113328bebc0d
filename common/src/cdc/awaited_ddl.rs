//! Shows that CDC waits for the user to alter a target table.

use super::FollowProgress;

/// The start of the warning.
pub const PREFIX: &str = "waiting for DDL: ";

impl FollowProgress {
    /// Reports the tables and statements that CDC waits for, until the warning is cleared.
    pub fn await_ddl(&mut self, what: &str) {
        self.warning = Some(format!("{PREFIX}{what}"));
    }

    pub fn awaited_ddl(&self) -> Option<&str> {
        self.warning.as_deref()?.strip_prefix(PREFIX)
    }
}
