//! The stored state of a job's source snapshot.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::record::record_fields;
use common::base::id::{Millis, PartitionNo, TableNo, TaskNo, WorkerId};
use common::protocol::snapshot_task::{OutdatedPartitions, SnapshotRowCounts};
use common::row::digest::Digest;
use common::schema::WriteCounters;

/// The steps of the Copying phase in snapshot mode, in order. A step ends when its tasks are done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SnapshotStep {
    #[default]
    Closed,
    Taking,
    Importing,
    Rechecking,
    Discarding,
    Copying,
    /// Tables that snapshots do not cover are read a second time.
    Confirming,
    Probing,
}

/// The state of a job's source snapshot and of the workers that hold it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SnapshotState {
    pub(super) step: SnapshotStep,
    pub(super) taken_at: Millis,
    /// The source's write counters at the time of the snapshot, if they were stable.
    pub(super) mark: Option<WriteCounters>,
    /// The Import or Hold task of each worker.
    pub(super) members: BTreeMap<WorkerId, TaskNo>,
    /// Workers that could not import this snapshot.
    pub(super) declined: BTreeSet<WorkerId>,
    /// Tables whose DDL ended an earlier snapshot, and which later ones therefore read first.
    pub(super) protected: BTreeSet<TableNo>,
    /// Snapshots lost through errors since the job was started or resumed.
    pub(super) failures: u16,
    /// Copied partitions may differ from this snapshot.
    pub(super) needs_recheck: bool,
    /// Partitions whose Recheck task found another digest.
    pub(super) changed: BTreeSet<PartitionNo>,
    /// Partitions whose rows must be deleted from the target before the copy continues.
    pub(super) outdated: Vec<OutdatedPartitions>,
    /// Partitions that must be rewritten in place before the copy continues, with their new digests.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) rewrites: BTreeMap<TableNo, BTreeMap<PartitionNo, Digest>>,
    pub(super) counted: Option<SnapshotRowCounts>,
    /// Tables that snapshots do not cover and that were written to during the copy.
    pub(super) unstable: BTreeSet<TableNo>,
    /// Whether the single catch-up pass for a source that has become idle has started.
    pub(super) catching_up: bool,
    /// Outside snapshot mode, the unfinished tables whose page ranges are read in the snapshot.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) page_tables: BTreeSet<TableNo>,
    /// Whether partitions were rewritten in place, which the ledger does not show.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_rewritten: bool,
    /// The checksums that the tables outside the snapshot had before it. Only workers parse them.
    /// The field's name is a key of stored records, so it cannot change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ddl_baseline: Option<String>,
    /// Tables outside the snapshot for which no checksum proves that they kept their rows.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) unproven: BTreeSet<TableNo>,
}

record_fields!(SnapshotState {
    whole: step, taken_at, mark, members, declined, protected, failures, needs_recheck, changed,
        outdated, counted, unstable, catching_up, page_tables, has_rewritten, ddl_baseline,
        unproven;
    nested: rewrites;
});

impl SnapshotState {
    pub(crate) fn is_unused(&self) -> bool {
        *self == SnapshotState::default()
    }

    /// Resets the snapshot when the job enters the Copying phase, at which point it has no open
    /// tasks.
    pub(super) fn restart(&mut self) {
        self.step = SnapshotStep::Closed;
        self.members.clear();
        self.failures = 0;
    }

    pub(super) fn is_open(&self) -> bool {
        !matches!(
            self.step,
            SnapshotStep::Closed | SnapshotStep::Taking | SnapshotStep::Probing
        )
    }

    pub(super) fn schema_as_planned(&self) -> bool {
        self.counted
            .as_ref()
            .is_some_and(|counted| counted.schema_as_planned)
    }
}
