//! CDC operations of the modeled target: applying source transactions, storing the checkpoint, and
//! repairing rows.

use common::protocol::lease::{Epoch, WorkUnit};

use super::source_servers::Rows;
use super::target_model::{ModelTarget, SessionId, TargetError, TargetResult};
use crate::injected_bugs::Bug;
use crate::workers::cdc_task::lane_fence;

impl ModelTarget {
    pub fn read_checkpoint(&self, session: SessionId) -> TargetResult<Option<u64>> {
        self.check_session(session)?;
        if self.has_metadata {
            Ok(self.checkpoint)
        } else {
            Err(TargetError::Gone)
        }
    }

    /// Applies the changes after `from` and up to `until` in an open transaction of `session`.
    pub fn apply_changes(&mut self, session: SessionId, from: u64, until: u64) -> TargetResult<()> {
        self.check_session(session)?;
        if self.disk_full {
            return Err(TargetError::Statement);
        }
        self.applied.insert(session, (from, until));
        Ok(())
    }

    /// Checks the fence, writes the checkpoint and commits the applied changes.
    pub fn commit_changes(
        &mut self,
        session: SessionId,
        fence: Epoch,
        (from, until): (u64, u64),
        rows: Rows,
    ) -> TargetResult<()> {
        let fence = Some(fence).filter(|_| !self.bugs.has(Bug::NoMarkFence));
        self.check_fence(session, lane_fence(0), fence)?;
        if self.applied.remove(&session) != Some((from, until)) {
            return Err(TargetError::Statement);
        }
        self.rows.extend(rows);
        self.changes.extend(from + 1..=until);
        // The checkpoint commits with the rows. With `MarkApart` it uses a separate transaction,
        // which may be lost.
        if !(self.bugs.has(Bug::MarkApart) && until.is_multiple_of(3)) {
            self.checkpoint = Some(until);
        }
        Ok(())
    }

    /// Stores the position of a resync as the checkpoint.
    pub fn restart_changes(
        &mut self,
        session: SessionId,
        fence: Option<Epoch>,
        at: u64,
    ) -> TargetResult<()> {
        self.check_fence(session, lane_fence(0), fence)?;
        self.changes.clear();
        (self.checkpoint, self.resynced_at) = (Some(at), Some(at));
        Ok(())
    }

    /// Replaces the rows whose keys `is_selected` accepts.
    pub fn replace_rows(
        &mut self,
        session: SessionId,
        (unit, fence): (WorkUnit, Epoch),
        is_selected: impl Fn(u64) -> bool,
        rows: &Rows,
    ) -> TargetResult<()> {
        self.check_fence(session, unit, Some(fence))?;
        self.rows.retain(|key, _| !is_selected(*key));
        self.rows.extend(rows);
        Ok(())
    }

    /// Fails unless the fence of `unit` holds `fence`. An injected bug passes `None`.
    fn check_fence(
        &self,
        session: SessionId,
        unit: WorkUnit,
        fence: Option<Epoch>,
    ) -> TargetResult<()> {
        let held = self.fence_holder(session, unit)?;
        let held = held.map(|row| row.epoch).unwrap_or_default();
        match fence {
            Some(fence) if fence != held => Err(TargetError::Fenced(held)),
            _ => Ok(()),
        }
    }
}
