//! Model of a CDC task. It raises the fence, reads the target's checkpoint and applies whole source
//! transactions from there. Each batch commits together with the new checkpoint.

use common::base::id::{TableNo, TaskNo};
use common::cdc::{
    Checkpoint, LogOrder, Position, StaleCause, StartPosition, TableSuspension, UnreplicatedTables,
};
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::task::{CdcStopPoint, TaskResult};

use super::task_unit::SourceContext;
use crate::databases::faulty_connection::TargetConnection;
use crate::databases::source_rows::{KEYLESS_TABLE, table_of};
use crate::databases::source_servers::key_of;
use crate::databases::target_cdc::{ChangeBatch, SPOOL_LANE};
use crate::databases::target_model::{ModelTarget, SessionId, TargetError, TargetResult};
use crate::injected_bugs::Bug;

/// Returns the fence key of a lane. CDC uses lane 0. No real task has these numbers.
pub fn lane_fence(lane: u32) -> WorkUnit {
    WorkUnit::Task(TaskNo(u32::MAX - lane))
}

/// The progress of a modeled CDC task.
#[derive(Clone, Debug, Default)]
pub struct CdcTask {
    log_end_at_start: Option<u64>,
    committed: Checkpoint,
    /// The changes that are applied in the open transaction.
    uncommitted: Option<ChangeBatch>,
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
        (from, to, apart): (&StartPosition, CdcStopPoint, &UnreplicatedTables),
        source: &mut SourceContext,
    ) -> TargetResult<Option<TaskResult>> {
        let fence = fencing_token(lease);
        if let Some(batch) = self.uncommitted.take() {
            wire.execute(session, |t| {
                t.commit_changes(session, fence, &batch, source.tables)
            })?;
            self.committed = batch.checkpoint;
            return Ok(None);
        }
        let servers = &mut source.log.servers;
        servers.confirm(source.pin.server)?;
        let log_end = servers.end(wire.now);
        let Some(end) = self.log_end_at_start else {
            take_fence(wire, session, lane_fence(0), fence)?;
            if source.log.spools {
                take_fence(wire, session, lane_fence(SPOOL_LANE), fence)?;
            }
            self.committed = wire.execute(session, |t| t.read_checkpoint(session, from))?;
            if !apart.is_empty() {
                self.committed.apart.merge(apart);
                wire.execute(session, |t| {
                    t.write_checkpoint(session, Some(fence), &self.committed)
                })?;
            }
            if wire.target.bugs.has(Bug::FollowsFromNow) {
                self.committed.position = position(log_end);
            }
            self.log_end_at_start = Some(log_end);
            return Ok(None);
        };
        let end = match to {
            // The leader learns of a stale table only from the result.
            CdcStopPoint::Open if self.committed.apart.aside.len() > apart.aside.len() => {
                return Ok(Some(self.result()));
            }
            CdcStopPoint::Open => log_end,
            CdcStopPoint::EndOfCopy | CdcStopPoint::Now | CdcStopPoint::BeforeCutover => end,
        };
        let (at, spooled) = (self.committed.position.order.1, wire.target.spool_end());
        if servers.check_retained(at.max(spooled)).is_err() && wire.target.bugs.has(Bug::SkipsGap) {
            servers.retained_after = servers.retained_after.min(log_end);
            self.committed.position = position(servers.retained_after);
            return Ok(None);
        }
        servers.check_retained(at.max(spooled))?;
        if at < end {
            let until = end.min(at + wire.rng.between(1, 3));
            wire.execute(session, |t| t.apply_changes(session, at, until))?;
            self.uncommitted = Some(self.read_batch(wire.target, source, until, to));
            return Ok(None);
        }
        Ok((to != CdcStopPoint::Open).then(|| self.result()))
    }

    /// Reads the changes up to `until`, from the spool as far as it reaches.
    fn read_batch(
        &self,
        target: &ModelTarget,
        source: &SourceContext,
        until: u64,
        to: CdcStopPoint,
    ) -> ChangeBatch {
        let (servers, mut checkpoint) = (&source.log.servers, self.committed.clone());
        let (from, mut changes) = (checkpoint.position.order.1, Vec::new());
        let snapshot = target.keyless_snapshot(&checkpoint, source.tables);
        for at in (from + 1..=until).filter(|_| source.log.has_incidents) {
            let table = table_of(key_of(at), source.tables);
            if checkpoint.apart.aside.contains_key(&table)
                || checkpoint
                    .since
                    .get(&table)
                    .is_some_and(|since| at <= since.1)
            {
                continue;
            }
            if source.log.unusable.contains(&at) {
                let stale = TableSuspension::stale(StaleCause::UnusableEvent, "simulated");
                checkpoint.apart.aside.insert(table, stale);
            } else if table != KEYLESS_TABLE || Some(at) > snapshot {
                let logged = Some(servers.transaction(servers.current(), at));
                changes.extend(target.spool.get(&at).copied().unwrap_or(logged));
            }
        }
        checkpoint.position = position(until);
        checkpoint.since.retain(|_, since| since.1 > until);
        ChangeBatch {
            from,
            changes,
            displaces: to == CdcStopPoint::EndOfCopy
                && checkpoint
                    .resynced
                    .iter()
                    .any(|table| table.has_unique_indexes)
                && !target.bugs.has(Bug::NoDisplacement),
            checkpoint,
        }
    }

    fn result(&self) -> TaskResult {
        let mut checkpoint = Box::new(self.committed.clone());
        checkpoint.touched.insert(TableNo(1));
        TaskResult::Followed(checkpoint)
    }
}
