//! CDC operations of the modeled target: applying source transactions, storing the checkpoint,
//! spooling, and repairing rows.

use std::collections::BTreeMap;

use common::base::error_code::Code;
use common::base::id::PartitionNo;
use common::cdc::{Checkpoint, StartPosition};
use common::protocol::lease::{Epoch, WorkUnit};
use common::protocol::recovery_task::ResyncPart;

use super::source_rows::{KEYLESS_TABLE, is_in_part, unique_conflicts};
use super::source_servers::{Rows, SourceTxn, key_of};
use super::target_model::{ModelTarget, SessionId, TargetError, TargetResult};
use crate::injected_bugs::Bug;
use crate::invariants::changes_accepted;
use crate::workers::cdc_task::{lane_fence, position};

pub const SPOOL_LANE: u32 = 1;

/// The spooled changes by position; `None` for a change to a suspended table.
pub type Spool = BTreeMap<u64, Option<SourceTxn>>;

/// The contents of one CDC transaction.
#[derive(Clone, Debug)]
pub struct ChangeBatch {
    /// The position that precedes the changes.
    pub from: u64,
    pub changes: Vec<SourceTxn>,
    /// Whether rows that hold the unique values of the changes are deleted.
    pub displaces: bool,
    pub checkpoint: Checkpoint,
}

impl ModelTarget {
    /// Returns the stored checkpoint, or one at `from`.
    pub fn read_checkpoint(
        &self,
        session: SessionId,
        from: &StartPosition,
    ) -> TargetResult<Checkpoint> {
        self.check_session(session)?;
        if !self.has_metadata {
            return Err(TargetError::Gone);
        }
        Ok(Checkpoint {
            position: position(self.checkpoint.unwrap_or(from.position.order.1)),
            ..self.table_states.clone()
        })
    }

    pub fn write_checkpoint(
        &mut self,
        session: SessionId,
        fence: Option<Epoch>,
        checkpoint: &Checkpoint,
    ) -> TargetResult<()> {
        self.check_fence(session, lane_fence(0), fence)?;
        self.checkpoint = Some(checkpoint.position.order.1);
        self.table_states.clone_from(checkpoint);
        Ok(())
    }

    /// Returns the position at which the table without a key was copied or last synced.
    pub fn keyless_snapshot(&self, checkpoint: &Checkpoint, tables: &[u32]) -> Option<u64> {
        if let Some(resynced) = &checkpoint.resynced {
            return resynced.snapshots.get(&KEYLESS_TABLE)?.parse().ok();
        }
        let no = PartitionNo(tables.iter().position(|table| *table == KEYLESS_TABLE.0)? as u32);
        self.loaded_at.get(&(no, *self.ledger.get(&no)?)).copied()
    }

    pub fn spool_end(&self) -> u64 {
        self.spool.last_key_value().map_or(0, |(end, _)| *end)
    }

    pub fn append_spool(
        &mut self,
        session: SessionId,
        fence: Epoch,
        changes: Spool,
    ) -> TargetResult<()> {
        self.check_fence(session, lane_fence(SPOOL_LANE), Some(fence))?;
        self.spool.extend(changes);
        Ok(())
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
        batch: &ChangeBatch,
        tables: &[u32],
    ) -> TargetResult<()> {
        let (from, until) = (batch.from, batch.checkpoint.position.order.1);
        let fence = Some(fence).filter(|_| !self.bugs.has(Bug::NoMarkFence));
        self.check_fence(session, lane_fence(0), fence)?;
        if self.applied.remove(&session) != Some((from, until)) {
            return Err(TargetError::Statement);
        }
        let mut written = Rows::new();
        for change in &batch.changes {
            self.violations
                .extend(changes_accepted::check_change(&self.rows, *change, tables));
            self.rows.insert(key_of(change.0), *change);
            written.insert(key_of(change.0), *change);
        }
        if batch.displaces {
            for key in unique_conflicts(&self.rows, &written, tables) {
                self.rows.remove(&key);
            }
        }
        let duplicate = changes_accepted::check_commit(self, &written, tables);
        self.violations.extend(duplicate);
        self.table_states.clone_from(&batch.checkpoint);
        self.changes.extend(from + 1..=until);
        // The checkpoint commits with the rows. With `MarkApart` it uses a separate transaction,
        // which may be lost.
        if !(self.bugs.has(Bug::MarkApart) && until.is_multiple_of(3)) {
            self.checkpoint = Some(until);
        }
        Ok(())
    }

    /// Stores the first checkpoint of a resync, and discards the spool.
    pub fn restart_changes(
        &mut self,
        session: SessionId,
        fence: Option<Epoch>,
        checkpoint: &Checkpoint,
    ) -> TargetResult<()> {
        self.write_checkpoint(session, fence, checkpoint)?;
        self.changes.clear();
        self.spool.clear();
        self.resynced_at = self.checkpoint;
        Ok(())
    }

    /// Replaces the rows of `part`. Fails if it needs a unique value that it may not take.
    pub fn replace_rows(
        &mut self,
        session: SessionId,
        fence: Epoch,
        part: &ResyncPart,
        tables: &[u32],
        rows: &Rows,
    ) -> TargetResult<()> {
        self.check_fence(session, lane_fence(part.lane), Some(fence))?;
        let mut holders = unique_conflicts(&self.rows, rows, tables);
        holders.retain(|key| self.has_unique_index && !is_in_part(*key, tables, part));
        if !holders.is_empty() && !part.displaces {
            return Err(TargetError::Source(Code::TargetRejected));
        }
        self.rows
            .retain(|key, _| !is_in_part(*key, tables, part) && !holders.contains(key));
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
