//! The tasks with which a CDC job recovers from a failover of its source or from a lost position.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::id::TableNo;
use crate::cdc::{Checkpoint, Position, ResyncSnapshots, StartPosition, UnreplicatedTables};
use crate::schema::server_identity::{JobServers, ServerInstance};
use crate::schema::{KeyRange, RangeKey};

/// The parameters of the task that proves that a new source server continues the job's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverTask {
    pub from: StartPosition,
    /// The latest position that copied or repaired rows may reflect.
    pub read_until: Option<Position>,
    /// The error that revealed the new server.
    pub cause: String,
}

/// A source server that continues the job's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSource {
    /// See [`StartPosition::identity`].
    pub identity: String,
    pub server: Option<ServerInstance>,
    /// The job's new `source_failovers`. It is unchanged if the previous server has returned.
    pub failovers: u32,
    /// A position on this server that covers everything that the job has read.
    pub read_until: Position,
}

/// One step of a resync.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResyncTask {
    /// Fence CDC and the `abandoned_lanes`, establish a new position, and store it as the checkpoint.
    Start {
        apart: UnreplicatedTables,
        abandoned_lanes: Vec<u32>,
    },
    /// Make one part of a target table equal to the source.
    Repair(ResyncPart),
    /// Fence the `abandoned_lanes`, and perform a step that concerns all synced tables.
    Step {
        step: SyncStep,
        from: StartPosition,
        snapshots: ResyncSnapshots,
        has_unique_indexes: bool,
        abandoned_lanes: Vec<u32>,
    },
}

/// A step of a sync that concerns all of its tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncStep {
    /// Fence CDC, and wait until every logged commit is visible on the source. Returns `Followed`.
    Hold,
    /// Create the definitions that the rows need. Returns `Prepared`.
    Prepare,
    /// Store what the replay needs. Without a replay, only fence the abandoned lanes.
    Seal,
    /// Create the missing indexes and foreign keys.
    Finish,
}

/// A table, or one key range or hash slice of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResyncPart {
    pub table: TableNo,
    /// The apply lane whose fence row the part's writes check. No other part of the job uses it.
    pub lane: u32,
    /// The columns and bounds of the part; `None` for a whole table, which the worker may split.
    pub range: Option<(RangeKey, KeyRange)>,
    /// The number of times that the target has rejected the part's rows.
    pub rejections: u32,
    /// Whether the part may delete rows of other parts that hold its unique values.
    pub displaces: bool,
    /// Whether this is the lane's first task, whose first owner has no predecessor to fence.
    pub is_new: bool,
}

/// The numbers of target rows that a resync has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewrittenRows {
    pub inserted: u64,
    pub updated: u64,
    pub deleted: u64,
}

impl std::ops::AddAssign for RewrittenRows {
    fn add_assign(&mut self, other: Self) {
        self.inserted += other.inserted;
        self.updated += other.updated;
        self.deleted += other.deleted;
    }
}

/// The result of a [`FailoverTask`] or a [`ResyncTask`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryResult {
    FailedOver(NewSource),
    Started {
        identity: String,
        servers: JobServers,
        /// The stored checkpoint, whose position is the new start position.
        checkpoint: Box<Checkpoint>,
        /// The tables that were altered or dropped while their changes were lost.
        outdated: BTreeSet<TableNo>,
    },
    Repaired {
        rows: RewrittenRows,
        /// For a table without a key, the source snapshot that the target now equals.
        snapshot: Option<String>,
        /// The end of the source's change log after the part was read.
        read_until: Option<Position>,
    },
}

impl ResyncTask {
    /// Returns the part, if this task repairs one.
    pub fn part(&self) -> Option<&ResyncPart> {
        match self {
            ResyncTask::Repair(part) => Some(part),
            ResyncTask::Start { .. } | ResyncTask::Step { .. } => None,
        }
    }
}
