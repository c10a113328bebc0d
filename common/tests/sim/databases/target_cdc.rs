//! CDC operations of the modeled target: applying source transactions and storing the checkpoint.

use common::protocol::lease::Epoch;

use super::target_model::{ModelTarget, SessionId, TargetError, TargetResult};
use crate::injected_bugs::Bug;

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
        from: u64,
        until: u64,
    ) -> TargetResult<()> {
        self.check_session(session)?;
        if !self.has_metadata {
            return Err(TargetError::Gone);
        }
        let held = self.fence.get(&crate::workers::cdc_task::CDC_FENCE_UNIT);
        let held = held.map(|row| row.epoch).unwrap_or_default();
        if held != fence && !self.bugs.has(Bug::NoMarkFence) {
            return Err(TargetError::Fenced(held));
        }
        if self.applied.remove(&session) != Some((from, until)) {
            return Err(TargetError::Statement);
        }
        self.changes.extend(from + 1..=until);
        // The checkpoint commits with the rows. With `MarkApart` it uses a separate transaction,
        // which may be lost.
        if !(self.bugs.has(Bug::MarkApart) && until.is_multiple_of(3)) {
            self.checkpoint = Some(until);
        }
        Ok(())
    }
}
