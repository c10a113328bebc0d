//! Model of a CDC task. It raises the fence, reads the target's checkpoint and applies whole source
//! transactions from there. Each batch commits together with the new checkpoint.

use common::base::id::{TableNo, TaskNo};
use common::cdc::{Checkpoint, LogOrder, Position, StartPosition};
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::task::{CdcStopPoint, TaskResult};

use crate::databases::faulty_connection::TargetConnection;
use crate::databases::source_change_log::SourceLog;
use crate::databases::target_model::{SessionId, TargetError, TargetResult};
use crate::injected_bugs::Bug;

/// The fence key of CDC. No real task has this number.
pub const CDC_FENCE_UNIT: WorkUnit = WorkUnit::Task(TaskNo(u32::MAX));

/// The progress of a modeled CDC task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CdcTask {
    log_end_at_start: Option<u64>,
    committed: u64,
    /// Position up to which changes are applied in the open transaction.
    uncommitted: Option<u64>,
}

pub fn position(at: u64) -> Position {
    Position {
        order: LogOrder(0, at),
        text: at.to_string(),
    }
}

/// Returns the fencing token of a lease. As in the real worker, it increases with the task number
/// and then with the epoch.
fn fencing_token(lease: Lease) -> Epoch {
    let WorkUnit::Task(no) = lease.unit else {
        return lease.epoch;
    };
    Epoch(no.0 << 16 | lease.epoch.0)
}

impl CdcTask {
    /// Executes one statement. Returns the task result once the end position is reached.
    pub fn step(
        &mut self,
        wire: &mut TargetConnection,
        session: SessionId,
        lease: Lease,
        (from, to): (&StartPosition, CdcStopPoint),
    ) -> TargetResult<Option<TaskResult>> {
        let fence = fencing_token(lease);
        let Some(end) = self.log_end_at_start else {
            self.begin(wire, session, fence, from)?;
            return Ok(None);
        };
        let end = match to {
            CdcStopPoint::Open => SourceLog::end_position(wire.now),
            CdcStopPoint::EndOfCopy | CdcStopPoint::Now | CdcStopPoint::BeforeCutover => end,
        };
        if let Some(until) = self.uncommitted.take() {
            let at = self.committed;
            wire.execute(session, |t| t.commit_changes(session, fence, at, until))?;
            self.committed = until;
            return Ok(None);
        }
        if self.committed < end {
            let until = end.min(self.committed + wire.rng.between(1, 3));
            let at = self.committed;
            wire.execute(session, |t| t.apply_changes(session, at, until))?;
            self.uncommitted = Some(until);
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
    ) -> TargetResult<()> {
        if let Some(holder) = wire.execute(session, |t| t.fence_holder(session, CDC_FENCE_UNIT))? {
            if holder.epoch > fence {
                return Err(TargetError::Fenced(holder.epoch));
            }
            if holder.server_start == wire.target.server_start && holder.session != session {
                wire.execute(session, |t| t.kill(holder.session))?;
            }
        }
        wire.execute(session, |t| {
            t.raise_fence(session, CDC_FENCE_UNIT, fence, session)
        })?;
        let checkpoint = wire.execute(session, |t| t.read_checkpoint(session))?;
        let end = SourceLog::end_position(wire.now);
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
