//! Model of a CDC task. It raises the fence, reads the target's checkpoint and applies whole source
//! transactions from there. Each batch commits together with the new checkpoint.

use common::change::{LogOrder, Mark, Position, Secured};
use common::epoch::{Epoch, Lease, Unit};
use common::id::{TableNo, TaskNo};
use common::task::{FollowTo, TaskResult};

use crate::log::Log;
use crate::plant::Bug;
use crate::target::{Answer, Refusal, SessionId};
use crate::wire::Wire;

/// The fence key of CDC. No real task has this number.
pub const UNIT: Unit = Unit::Task(TaskNo(u32::MAX));

/// The progress of a modeled CDC task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chase {
    begun: Option<u64>,
    at: u64,
    /// Position up to which changes are applied in the open transaction.
    open: Option<u64>,
}

pub fn position(at: u64) -> Position {
    Position {
        order: LogOrder(0, at),
        text: at.to_string(),
    }
}

/// Returns the fencing token of a lease. As in the real worker, it increases with the task number
/// and then with the epoch.
fn fence(lease: Lease) -> Epoch {
    let Unit::Task(no) = lease.unit else {
        return lease.epoch;
    };
    Epoch(no.0 << 16 | lease.epoch.0)
}

impl Chase {
    /// Executes one statement. Returns the task result once the end position is reached.
    pub fn step(
        &mut self,
        wire: &mut Wire,
        session: SessionId,
        lease: Lease,
        (from, to): (&Secured, FollowTo),
    ) -> Answer<Option<TaskResult>> {
        let fence = fence(lease);
        let Some(end) = self.begun else {
            self.begin(wire, session, fence, from)?;
            return Ok(None);
        };
        let end = match to {
            FollowTo::Open => Log::end(wire.now),
            FollowTo::EndOfCopy | FollowTo::Now | FollowTo::BeforeCutover => end,
        };
        if let Some(until) = self.open.take() {
            let at = self.at;
            wire.ask(session, |t| t.commit_changes(session, fence, at, until))?;
            self.at = until;
            return Ok(None);
        }
        if self.at < end {
            let until = end.min(self.at + wire.rng.between(1, 3));
            let at = self.at;
            wire.ask(session, |t| t.apply_changes(session, at, until))?;
            self.open = Some(until);
            return Ok(None);
        }
        Ok((to != FollowTo::Open).then(|| self.result()))
    }

    fn begin(
        &mut self,
        wire: &mut Wire,
        session: SessionId,
        fence: Epoch,
        from: &Secured,
    ) -> Answer<()> {
        if let Some(holder) = wire.ask(session, |t| t.holder(session, UNIT))? {
            if holder.epoch > fence {
                return Err(Refusal::Fenced(holder.epoch));
            }
            if holder.life == wire.target.life && holder.session != session {
                wire.ask(session, |t| t.kill(holder.session))?;
            }
        }
        wire.ask(session, |t| t.raise(session, UNIT, fence, session))?;
        let mark = wire.ask(session, |t| t.mark(session))?;
        let end = Log::end(wire.now);
        self.at = if wire.target.bugs.has(Bug::FollowsFromNow) {
            end
        } else {
            mark.unwrap_or(from.position.order.1)
        };
        self.begun = Some(end);
        Ok(())
    }

    fn result(&self) -> TaskResult {
        TaskResult::Followed(Box::new(Mark {
            position: position(self.at),
            touched: [TableNo(1)].into(),
            ..Mark::default()
        }))
    }
}
