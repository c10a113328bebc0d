//! The replicated state of a job's source failovers and table syncs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::record::record_fields;
use common::base::id::{Millis, TableNo, TaskNo};
use common::cdc::{Position, ResyncSnapshots};
use common::protocol::recovery_task::{ResyncPart, RewrittenRows};
use common::protocol::table_sync::{SyncMode, SyncOutcome, SyncRequest};
use common::spec::job::RewriteOverrides;

/// What a job records for source failovers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SourceFailover {
    /// While a failover is in progress, the error that started it.
    pub(super) cause: Option<String>,
    /// The latest source position that copied or repaired rows may reflect. Workers of older
    /// versions do not report it.
    pub(super) read_until: Option<Position>,
    /// The start times of the recent failovers.
    pub(super) recent: Vec<Millis>,
    /// The last time at which a server was replaced or the position lost. A cutover does not rely on
    /// a verification that began earlier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) doubted_at: Option<Millis>,
}

impl SourceFailover {
    pub(crate) fn is_unused(&self) -> bool {
        *self == SourceFailover::default()
    }

    /// Ends a failover that cannot be completed.
    pub(crate) fn abandon(&mut self) {
        self.cause = None;
    }

    /// Replaces the position of the rows read so far with one on the job's new source server.
    pub(crate) fn restart_at(&mut self, start: Position) {
        self.read_until = Some(start);
    }
}

/// The step that a resync is in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResyncStep {
    /// CDC is being fenced, and a resync establishes its new position.
    #[default]
    Starting,
    /// The remaining partitions of an interrupted copy are being copied, and missing definitions created.
    Copying,
    Repairing,
    Replaying,
    Finished,
}

/// The progress of a running or finished resync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResyncStatus {
    pub is_finished: bool,
    pub step: ResyncStep,
    pub parts_done: u32,
    /// The number of parts, which grows as large tables are split.
    pub parts_total: u32,
    pub rows: RewrittenRows,
}

/// The replicated state of a table sync.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Resync {
    pub step: ResyncStep,
    /// The parts that are not repaired, by lane. While starting, those of the previous resync.
    pub pending: BTreeMap<u32, ResyncPart>,
    /// The number of lanes that all resyncs of the job have used.
    pub lanes: u32,
    /// The number of unfinished resyncs that preceded this one.
    pub restarts: u32,
    pub parts_done: u32,
    pub rows: RewrittenRows,
    pub snapshots: ResyncSnapshots,
    #[serde(default, skip_serializing_if = "is_default")]
    pub mode: SyncMode,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<SyncRequest>,
    /// The overrides for a sync of chosen tables. Those of a resync also apply to its reloads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overrides: Option<RewriteOverrides>,
    /// Whether any part has had permission to write.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_have_written: bool,
    /// Whether the job has never resynced, so that the target must still have every ledger row.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_ledger: bool,
}

record_fields!(Resync {
    whole: step, lanes, restarts, parts_done, rows, mode, request, overrides, may_have_written,
        keeps_ledger;
    nested: pending, snapshots;
});

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What a job's next sync must do, and what it must know about the earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SyncQueue {
    pub request: Option<SyncRequest>,
    /// Its rows and notes are filled in when it is read.
    pub outcome: Option<SyncOutcome>,
    /// The rows written for the most recent request.
    pub repaired: BTreeMap<TableNo, RewrittenRows>,
    /// The number of syncs since the job last needed none.
    pub in_a_row: u32,
    /// Whether the job has accepted a new target server, which no sync has checked yet.
    pub has_new_target: bool,
    /// The last task that has sealed a sync on the target.
    pub sealed: Option<TaskNo>,
}

record_fields!(SyncQueue {
    whole: request, outcome, in_a_row, has_new_target, sealed;
    nested: repaired;
});

impl SyncQueue {
    pub(crate) fn is_unused(&self) -> bool {
        *self == SyncQueue::default()
    }
}
