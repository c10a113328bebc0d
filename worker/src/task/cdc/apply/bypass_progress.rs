//! Records which of the spooled changes the [bypass](crate::task::cdc::spool::bypass) has applied.
//!
//! Invariant: the record is committed in the same target transaction as those changes, and never
//! passes the end of the spool.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::Cascade;
use common::cdc::{LogOrder, Position};
use common::stored;
use connector_base::api::change_stream_and_applier::{
    BYPASS_PROGRESS_LANE, SPOOL_HEAD_LANE, StoredCheckpoints,
};
use connector_base::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::task::cdc::spool;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BypassProgress {
    /// The position up to which every table that is not `waiting` has its changes.
    pub position: Position,
    /// The spool rows before this one have no later change.
    pub next_row: u32,
    /// The tables that wait for the checkpoint, each with the position at which it left the bypass.
    pub waiting: BTreeMap<TableNo, LogOrder>,
}

impl BypassProgress {
    /// Returns the stored progress if it is ahead of `checkpoint`, or else a new one that starts there.
    pub(crate) fn resume(stored: &StoredCheckpoints, checkpoint: &Position) -> Result<Self> {
        let text = stored.lanes.get(&BYPASS_PROGRESS_LANE);
        let parsed = text.map(|text| stored::from_json::<Self>(text.as_bytes()));
        let progress = parsed.transpose().map_err(|error| {
            let what = format!("the progress of the bypass on the target is invalid: {error}");
            Error::permanent(Code::Internal, what)
        })?;
        Ok(match progress {
            Some(progress) if progress.position.order > checkpoint.order => progress,
            _ => Self {
                position: checkpoint.clone(),
                ..Self::default()
            },
        })
    }

    /// Fails if the bypass is ahead of `checkpoint` although the spool is closed, because the source would
    /// deliver its changes again.
    pub(crate) fn check_spool(stored: &StoredCheckpoints, checkpoint: &Position) -> Result<()> {
        let position = Self::resume(stored, checkpoint)?.position;
        if position.order <= checkpoint.order || spool::is_open(stored.lanes.get(&SPOOL_HEAD_LANE))?
        {
            return Ok(());
        }
        let what = format!(
            "some tables have their changes up to {position}, but the spool of the others is missing \
             from the job's metadata on the target"
        );
        Err(Error::permanent(Code::LogLost, what))
    }

    /// Returns the row of the checkpoint table that stores the progress.
    pub(crate) fn lane(&self) -> (u32, String) {
        (BYPASS_PROGRESS_LANE, stored::to_json(self))
    }

    /// Returns whether `table` has the changes of the source transaction at `order`.
    pub(crate) fn has_applied(&self, table: TableNo, order: LogOrder) -> bool {
        order <= *self.waiting.get(&table).unwrap_or(&self.position.order)
    }

    /// Makes `tables` wait from the present position on. So does every table that `cascades` link to a
    /// waiting one, because one session must reproduce a cascade from its cause to its last effect.
    pub(crate) fn hold_back(&mut self, mut tables: BTreeSet<TableNo>, cascades: &[&Cascade]) {
        tables.extend(self.waiting.keys());
        let mut count = 0;
        while count < tables.len() {
            count = tables.len();
            for key in cascades {
                if tables.contains(&key.parent) || tables.contains(&key.child) {
                    tables.extend([key.parent, key.child]);
                }
            }
        }
        for table in tables {
            self.waiting.entry(table).or_insert(self.position.order);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_the_transactions_up_to_the_position_at_which_it_left() {
        let (flowing, waiting) = (TableNo(0), TableNo(1));
        let mut progress = BypassProgress::default();
        progress.position.order = LogOrder(0, 10);
        progress.hold_back(BTreeSet::from([waiting]), &[]);
        progress.position.order = LogOrder(0, 20);
        progress.hold_back(BTreeSet::from([waiting]), &[]);
        let applied =
            |table| [10, 11, 20, 21].map(|at| progress.has_applied(table, LogOrder(0, at)));
        assert_eq!(applied(flowing), [true, true, true, false]);
        assert_eq!(applied(waiting), [true, false, false, false]);
    }
}
