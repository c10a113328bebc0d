//! The replicated state of a job's source failovers and resyncs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::id::Millis;
use crate::cdc::{Position, ResyncSnapshots};
use crate::protocol::recovery_task::{ResyncPart, RewrittenRows};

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
    pub(super) fn restart_at(&mut self, start: Position) {
        self.read_until = Some(start);
    }
}

/// The step that a resync is in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResyncStep {
    /// A new position is being established.
    #[default]
    Starting,
    /// The remaining partitions of an interrupted copy are being copied.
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

/// The replicated state of a resync.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Resync {
    pub(super) step: ResyncStep,
    /// The parts that are not repaired, by lane. While starting, those of the previous resync.
    pub(super) pending: BTreeMap<u32, ResyncPart>,
    /// The number of lanes that all resyncs of the job have used.
    pub(super) lanes: u32,
    /// The number of unfinished resyncs that preceded this one.
    pub(super) restarts: u32,
    pub(super) parts_done: u32,
    pub(super) rows: RewrittenRows,
    pub(super) snapshots: ResyncSnapshots,
}
