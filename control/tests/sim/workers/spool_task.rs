//! Model of the task that watches the change log while no CDC task reads it, and copies it to the
//! spool. The source discards what the spool has committed.

use common::protocol::lease::Lease;
use common::protocol::task::RetainLogTask;

use super::cdc_task::{fencing_token, lane_fence, take_fence};
use super::task_unit::SourceContext;
use crate::databases::faulty_connection::TargetConnection;
use crate::databases::source_rows::table_of;
use crate::databases::source_servers::key_of;
use crate::databases::target_cdc::{SPOOL_LANE, Spool};
use crate::databases::target_model::{SessionId, TargetDialect, TargetResult};

/// The progress of a modeled log retention task.
#[derive(Clone, Debug, Default)]
pub struct SpoolTask {
    has_fence: bool,
    uncommitted: Spool,
}

impl SpoolTask {
    /// Returns whether the next step appends to the spool.
    pub fn is_writing(&self) -> bool {
        !self.uncommitted.is_empty()
    }

    /// Executes one step. Fails once the source has lost changes that the job needs.
    pub fn step(
        &mut self,
        (wire, session, lease): (&mut TargetConnection, SessionId, Lease),
        task: &RetainLogTask,
        source: &mut SourceContext,
    ) -> TargetResult<()> {
        let (servers, fence) = (&mut source.log.servers, fencing_token(lease));
        let pinned = servers.confirm(source.pin.server);
        if self.is_writing() {
            let changes = std::mem::take(&mut self.uncommitted);
            wire.execute(session, |t| t.append_spool(session, fence, changes))?;
            if pinned.is_ok() {
                servers.retained_after = servers.retained_after.max(wire.target.spool_end());
            }
            return Ok(());
        }
        let applied = task
            .from
            .position
            .order
            .1
            .max(wire.target.checkpoint.unwrap_or(0));
        let stored = applied.max(wire.target.spool_end());
        if let Err(lost) = pinned.and(servers.check_retained(stored)) {
            return if task.is_required { Err(lost) } else { Ok(()) };
        }
        if !source.log.spools || !source.source_up || wire.target.dialect == TargetDialect::Sqlite {
            return Ok(());
        }
        if !self.has_fence {
            take_fence(wire, session, lane_fence(0), fence)?;
            // The real task closes the session of the CDC fence, so a KILL does not stop the spool.
            wire.execute(session, |t| t.raise_fence(session, lane_fence(0), fence, 0))?;
            take_fence(wire, session, lane_fence(SPOOL_LANE), fence)?;
            self.has_fence = true;
            return Ok(());
        }
        for at in stored + 1..=servers.end(wire.now) {
            let is_suspended = task
                .apart
                .aside
                .contains_key(&table_of(key_of(at), source.tables));
            let change = (!is_suspended).then(|| servers.transaction(servers.current(), at));
            self.uncommitted.insert(at, change);
        }
        Ok(())
    }
}
