//! What a job stores about a table besides its checkpoint: its part in the next, the running and
//! the last sync.

use std::collections::BTreeMap;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use crate::record::{Change, MergeError, Record};
use common::base::id::{JobId, Millis, TableNo};
use common::cdc::StaleCause;
use common::protocol::recovery_task::RewrittenRows;
use common::protocol::table_sync::SyncMode;
use common::verify::deletion_limit::PlannedChanges;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TableRecord {
    /// Why the next sync must cover the table, even if no checkpoint lists it as stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queued: Option<StaleCause>,
    /// Why the running sync of chosen tables covers the table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub syncing: Option<StaleCause>,
    /// The totals of the compared parts that need no second pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub equal_parts: Option<PlannedChanges>,
    /// The rows written for the most recent request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repaired: Option<RewrittenRows>,
    /// Whether the table was suspended when the repairs of a resync ended, until it is reloaded.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_unrepaired: bool,
    /// Whether the job has changed the target's columns since planning. The checkpoint lists such a
    /// table as altered, unless the target has lost the change.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_redefined: bool,
    /// Whether the running sync has found the table altered, and leaves it to the next one.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_postponed: bool,
    /// Whether a sync has done so, and CDC has not altered the table since.
    #[serde(skip_serializing_if = "Not::not")]
    pub awaits_alteration: bool,
    /// Set until a verification that was submitted after this job finds the table equal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unverified_after: Option<JobId>,
    /// The number of syncs in a row that have found a value that the target cannot store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_syncs: Option<u32>,
    /// The time until which no sync covers such a table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_at: Option<Millis>,
}

/// What a sync has done with one table, or with all.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SyncEvent {
    Queued(StaleCause),
    /// A user's request replaces the previous one.
    RequestReplaced,
    Requested,
    /// A sync with a replay takes over the queue. It covers the stale tables with further events.
    Began(SyncMode),
    Covered(StaleCause),
    /// The first pass has found a part that needs no second one.
    Compared(PlannedChanges),
    ComparisonDiscarded,
    Repaired(RewrittenRows),
    /// A resync has skipped the table, because it is suspended.
    Skipped,
    /// A reload or another resync makes up for [`SyncEvent::Skipped`].
    Replaced,
    /// A reload or a replicated statement has changed the target's columns.
    Redefined,
    /// The source has altered the table, so CDC must alter the target before the table is synced.
    Postponed,
    /// The plan has adopted another definition of the source table.
    Altered,
    /// The table needs a sync that the job cannot do. See [`TableRecord::unverified_after`].
    Unverified(JobId),
    Verified,
    /// The target cannot store a row, so the table is left to a sync at this time.
    Unfit(Millis),
    RetryDue,
    Ended,
}

/// The records that differ from the default, which in a replicating job is usually none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TableRecords(pub(super) BTreeMap<TableNo, TableRecord>);

impl Record for TableRecord {}

impl Record for TableRecords {
    fn change_from(&self, old: &Self) -> Option<Change> {
        self.0.change_from(&old.0)
    }

    fn merge_change(&mut self, change: Change) -> Result<(), MergeError> {
        self.0.merge_change(change)
    }
}

impl TableRecords {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, table: TableNo) -> TableRecord {
        self.0.get(&table).copied().unwrap_or_default()
    }

    /// Returns the tables for which `field` is set, with its value.
    pub(crate) fn having<T: 'static>(
        &self,
        field: fn(&TableRecord) -> Option<T>,
    ) -> impl Iterator<Item = (TableNo, T)> + '_ {
        self.0
            .iter()
            .filter_map(move |(no, record)| Some((*no, field(record)?)))
    }

    pub(crate) fn unrepaired(&self) -> impl Iterator<Item = TableNo> + '_ {
        self.having(|it| it.is_unrepaired.then_some(()))
            .map(|(no, ())| no)
    }
}
