//! Shows that CDC waits for the user to alter a target table. [`FollowProgress`] is a released type,
//! so its warning carries the statements.

use super::JobStatus;
use crate::cdc::FollowProgress;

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

impl JobStatus {
    /// Returns what the job or its reverse replication waits for.
    pub fn awaited_ddl(&self) -> Option<&str> {
        let reverse = self.cutover.iter().filter_map(|it| it.reverse.as_ref());
        self.follow
            .iter()
            .filter_map(|it| it.warning.as_ref())
            .chain(reverse.flat_map(|it| &it.warnings))
            .find_map(|warning| warning.strip_prefix(PREFIX))
    }
}
