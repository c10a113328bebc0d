//! The tasks and task results of snapshot mode, in which a job reads one consistent snapshot of its
//! source instead of using CDC. The replicated state machine decides when each task runs.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::lease::Epoch;
use crate::base::id::{PartitionNo, TableNo};
use crate::plan::PartitionSpec;
use crate::schema::{KeyRange, WriteCounters};

/// A task that opens, holds or checks the source snapshot in snapshot mode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotTask {
    /// Take a new snapshot. On success the task continues as `Hold` on the same worker, with the next epoch.
    Take(OpenSnapshotRequest),
    /// Open the snapshot that other workers hold, and continue as `Hold` in the same way.
    Import(OpenSnapshotRequest),
    /// Keep the snapshot open until the lease is revoked. Only a worker with this task is given reads.
    Hold(OpenedSnapshot),
    /// Have the server count the rows of every table, and with `check_schema` compare the catalog with the plan.
    Count { check_schema: bool },
    /// Compute the digest of a copied partition again. The directive supplies `spec`.
    Recheck {
        partition: PartitionNo,
        spec: Option<PartitionSpec>,
    },
    /// Delete outdated partitions from the target. The directive supplies their `ranges`.
    Discard {
        outdated: OutdatedPartitions,
        ranges: Vec<KeyRange>,
    },
    /// Find out whether the source has changed since the snapshot, which is closed by now. The result
    /// `Noted` stands for [`SourceActivity::Unknown`] and names the tables whose checksums have changed.
    Probe {
        mark: Option<WriteCounters>,
        /// Time for which to watch a changed source for further writes; `None` to skip watching.
        watch_ms: Option<u64>,
        /// Whether the snapshot had exactly the planned tables and columns.
        schema_as_planned: bool,
    },
}

/// The parameters for taking or importing a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSnapshotRequest {
    /// Maximum number of sessions to open.
    pub sessions: u32,
    /// The source's write counters: those of the snapshot to import, or else the last ones seen.
    pub mark: Option<WriteCounters>,
    /// The identifiers under which other workers export the snapshot.
    pub exports: Vec<String>,
    /// Tables whose DDL ended an earlier snapshot, and which this one therefore reads first.
    pub protected: BTreeSet<TableNo>,
}

/// A snapshot that is open on one worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenedSnapshot {
    /// Number of concurrent reads that the snapshot can serve, unless it is exported.
    pub sessions: u32,
    /// The identifier by which any number of sessions can import the snapshot.
    pub export: Option<String>,
    /// The source's write counters, if they were equal before and after the snapshot was taken.
    pub mark: Option<WriteCounters>,
}

/// Committed partitions of one table that differ from the current snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutdatedPartitions {
    pub table: TableNo,
    /// The outdated partitions, each with the epoch of its ledger row.
    pub partitions: Vec<(PartitionNo, Epoch)>,
    /// The source's columns by which the partitions' ranges select their rows on the target. None: the table has no other
    /// rows there, or the target is an archive.
    pub key: Option<Vec<String>>,
}

/// The server's row count of one table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableCount {
    pub rows: u64,
    /// False for a table that snapshots do not cover: a non-transactional table, or one with foreign partitions.
    pub in_snapshot: bool,
}

/// The result of [`SnapshotTask::Count`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRowCounts {
    /// The row count of each table, in plan order.
    pub tables: Vec<TableCount>,
    /// The snapshot has the planned tables and columns, so any that appear later are not missing from the copy.
    pub schema_as_planned: bool,
}

/// The result of [`SnapshotTask::Probe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SourceActivity {
    /// Nothing was committed since the snapshot.
    Unchanged,
    /// Something was committed, and the source is idle now.
    Idle,
    /// The source is being written to, or that cannot be ruled out.
    Unknown,
}

/// The result of a [`SnapshotTask`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotResult {
    /// The worker that takes a snapshot adds the checksums of the tables that it does not cover.
    Opened(OpenedSnapshot, Option<String>),
    /// The worker cannot open the same snapshot as the others.
    NotImported,
    Counted(SnapshotRowCounts),
    Probed(SourceActivity),
}

impl SnapshotTask {
    pub fn name(&self) -> &'static str {
        match self {
            SnapshotTask::Take(_) => "take_snapshot",
            SnapshotTask::Import(_) => "import_snapshot",
            SnapshotTask::Hold(_) => "hold_snapshot",
            SnapshotTask::Count { .. } => "count",
            SnapshotTask::Recheck { .. } => "recheck",
            SnapshotTask::Discard { .. } => "discard",
            SnapshotTask::Probe { .. } => "probe",
        }
    }

    /// Returns the number of source and target connections that the task uses.
    pub fn connections(&self) -> (u32, u32) {
        match self {
            SnapshotTask::Import(_) | SnapshotTask::Hold(_) => (0, 0),
            SnapshotTask::Discard { .. } => (0, 1),
            _ => (1, 0),
        }
    }

    /// Returns whether the task reads rows, and must therefore run on a worker that holds the
    /// snapshot.
    pub(crate) fn reads_rows(&self) -> bool {
        matches!(
            self,
            SnapshotTask::Count { .. } | SnapshotTask::Recheck { .. }
        )
    }
}
