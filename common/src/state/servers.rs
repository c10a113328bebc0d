//! Which server instances the connections of a job must reach.

use crate::code::Code;
use crate::instance::Servers;
use crate::state::{Job, Phase};

impl Job {
    /// After a cutover the job moves no rows; the job that replicates in reverse has its own servers.
    pub fn expected_servers(&self) -> Option<Servers> {
        self.servers
            .clone()
            .filter(|_| self.phase != Phase::CutOver)
    }

    /// Resuming after a failover of the target accepts the new server. The ledger and the CDC position are committed
    /// with the rows, so they show what that server lacks. A source has no such record and is never replaced.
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
