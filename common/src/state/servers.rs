//! Tracks the server instances that a job's connections must reach.

use crate::code::Code;
use crate::instance::Servers;
use crate::state::{Job, Phase};

impl Job {
    /// Returns the servers that the job's connections must reach. Returns `None` after a cutover,
    /// when only the reverse replication job moves rows.
    pub fn expected_servers(&self) -> Option<Servers> {
        self.servers
            .clone()
            .filter(|_| self.phase != Phase::CutOver)
    }

    /// Accepts a new target server when the job is resumed after a failover. The ledger and
    /// checkpoint are committed with the rows, so they show what that server lacks. A source has no
    /// such record and is never replaced.
    pub(super) fn accept_new_target(&mut self) {
        let failed_over = self
            .failure
            .as_ref()
            .is_some_and(|failure| failure.code == Code::TargetOther);
        if failed_over
            && self.spec.purpose.is_migration()
            && let Some(servers) = &mut self.servers
        {
            servers.target = None;
            self.revision += 1;
        }
    }
}
