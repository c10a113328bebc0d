//! Model of a CDC task. It raises the fence, reads the target's checkpoint and applies whole source
//! transactions from there. Each batch commits together with the new checkpoint.

use common::base::id::{TableNo, TaskNo};
use common::cdc::{Checkpoint, LogOrder, Position, StartPosition};
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::task::{CdcStopPoint, TaskResult};

use super::task_unit::SourceContext;
use crate::databases::faulty_connection::TargetConnection;
use crate::databases::source_servers::Rows;
use crate::databases::target_model::{SessionId, TargetError, TargetResult};
use crate::injected_bugs::Bug;

/// Returns the fence key of a lane. CDC uses lane 0. No real task has these numbers.
pub fn lane_fence(lane: u32) -> WorkUnit {
    WorkUnit::Task(TaskNo(u32::MAX - lane))
}

/// The progress of a modeled CDC task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CdcTask {
    log_end_at_start: Option<u64>,
    committed: u64,
    /// Position up to which changes are applied in the open transaction, and the rows they write.
    uncommitted: Option<(u64, Rows)>,
}

pub fn position(at: u64) -> Position {
    Position {
        order: LogOrder(0, at),
        text: at.to_string(),
    }
}

/// Returns the fencing token of a lease. As in the real worker, it increases with the task number
/// and then with the epoch.
pub fn fencing_token(lease: Lease) -> Epoch {
    let WorkUnit::Task(no) = lease.unit else {
        return lease.epoch;
    };
    Epoch(no.0 << 16 | lease.epoch.0)
}

/// Ends the session of the fence's previous holder, and raises the fence.
pub fn take_fence(
    wire: &mut TargetConnection,
    session: SessionId,
    unit: WorkUnit,
    fence: Epoch,
) -> TargetResult<()> {
    if let Some(holder) = wire.execute(session, |t| t.fence_holder(session, unit))? {
        if holder.epoch > fence {
            return Err(TargetError::Fenced(holder.epoch));
        }
        if holder.server_start == wire.target.server_start && holder.session != session {
            wire.execute(session, |t| t.kill(holder.session))?;
        }
    }
    wire.execute(session, |t| t.raise_fence(session, unit, fence, session))
}

impl CdcTask {
    /// Returns whether the next step commits changes.
    pub fn is_writing(&self) -> bool {
        self.uncommitted.is_some()
    }

    /// Executes one statement. Returns the task result once the end position is reached.
    pub fn step(
        &mut self,
        wire: &mut TargetConnection,
        session: SessionId,
        lease: Lease,
        (from, to): (&StartPosition, CdcStopPoint),
        source: &mut SourceContext,
    ) -> TargetResult<Option<TaskResult>> {
        let fence = fencing_token(lease);
        if let Some((until, rows)) = self.uncommitted.take() {
            let range = (self.committed, until);
            wire.execute(session, |t| t.commit_changes(session, fence, range, rows))?;
            self.committed = until;
            return Ok(None);
        }
        let servers = &mut source.log.servers;
        servers.confirm(source.pin.server)?;
        let log_end = servers.end(wire.now);
        let Some(end) = self.log_end_at_start else {
            self.begin(wire, session, fence, from, log_end)?;
            return Ok(None);
        };
        let end = match to {
            CdcStopPoint::Open => log_end,
            CdcStopPoint::EndOfCopy | CdcStopPoint::Now | CdcStopPoint::BeforeCutover => end,
        };
        if servers.check_retained(self.committed).is_err() && wire.target.bugs.has(Bug::SkipsGap) {
            servers.retained_after = servers.retained_after.min(log_end);
            self.committed = servers.retained_after;
        }
        servers.check_retained(self.committed)?;
        if self.committed < end {
            let until = end.min(self.committed + wire.rng.between(1, 3));
            let at = self.committed;
            wire.execute(session, |t| t.apply_changes(session, at, until))?;
            self.uncommitted = Some((until, servers.rows(servers.current(), at, until)));
            return Ok(None);
        }
        Ok((to != CdcStopPoint::Open).then(|| self.result()))
    }

    fn begin(
        &mut self,
        wire: &mut TargetConnection,
        session: SessionId,
        fence: Epoch,
        from: &StartPosition,
        end: u64,
    ) -> TargetResult<()> {
        take_fence(wire, session, lane_fence(0), fence)?;
        let checkpoint = wire.execute(session, |t| t.read_checkpoint(session))?;
        self.committed = if wire.target.bugs.has(Bug::FollowsFromNow) {
            end
        } else {
            checkpoint.unwrap_or(from.position.order.1)
        };
        self.log_end_at_start = Some(end);
        Ok(())
    }

    fn result(&self) -> TaskResult {
        TaskResult::Followed(Box::new(Checkpoint {
            position: position(self.committed),
            touched: [TableNo(1)].into(),
            ..Checkpoint::default()
        }))
    }
}
