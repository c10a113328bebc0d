//! Engine-independent types for change data capture (CDC): change log positions, row changes,
//! checkpoints and replication progress.

pub mod detach_dropped_partitions;
pub mod foreign_key_cascade;
pub mod lineage;
pub mod net_changes;
pub mod refresh_planned_objects;
pub mod row_projection;
pub mod table_counts;
mod table_suspension;
mod untraced_cascades;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::table_suspension::{StaleCause, SuspensionKind, TableSuspension};
use crate::archive::SchemaChange;
use crate::base::id::{JobUid, Millis, TableNo};
use crate::base::limits::FOLLOW_IN_SYNC_MS;
pub use crate::base::log_position::{LogOrder, Position};
use crate::plan::TablePlan;
use crate::row::batch::RowBatch;
pub use crate::schema::CdcAvailability;
pub use crate::spec::job::{DriftMode, FollowMode};

/// The position at which CDC starts. The source retains its change log from here on, and every
/// transaction that was open when the position was taken has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartPosition {
    pub position: Position,
    /// The identity of the source server, such as its system identifier and timeline or its server
    /// UUID. It is checked on every connection.
    pub identity: String,
}

/// The kind of a row change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeOp {
    /// An insert. The batch holds the new row.
    Insert,
    /// An update. The batch holds the old row, followed by the new row.
    Update,
    /// A delete. The batch holds the old row.
    Delete,
    /// A truncation, which removes all rows of the table. The batch holds no row for it.
    Truncate,
}

impl ChangeOp {
    /// Returns the number of rows that this operation occupies in [`ChangeBatch::rows`].
    pub fn rows(self) -> usize {
        match self {
            ChangeOp::Insert | ChangeOp::Delete => 1,
            ChangeOp::Update => 2,
            ChangeOp::Truncate => 0,
        }
    }
}

/// Changes to one table, in change log order. Rows have the same columns and cell form as those
/// from the source's bulk reader, so the same transformations apply to both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeBatch {
    pub table: TableNo,
    pub ops: Vec<ChangeOp>,
    pub rows: RowBatch,
    /// Whether old rows contain only their key columns. Their other cells are then NULL
    /// placeholders.
    pub old_is_key: bool,
    /// The (row index, copied column index) pairs, ascending, of new cells that the change log
    /// omits because they did not change (unchanged TOAST values). These cells hold NULL
    /// placeholders.
    pub unchanged: Vec<(u32, u32)>,
    /// The entries of `unchanged`, ascending, that may have changed after all, because they are
    /// computed from an omitted value together with other columns.
    pub unknown: Vec<(u32, u32)>,
    /// Whether foreign key checks were disabled for these changes, so that none cascaded. Set only
    /// for change logs that omit cascaded changes.
    pub unchecked: bool,
}

/// A CDC checkpoint. It is stored on the target in the same transaction as the changes that it
/// covers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub position: Position,
    /// Source commit time of the last applied transaction, in Unix milliseconds.
    pub committed_at: Millis,
    /// Tables that have received changes since the initial copy.
    pub touched: BTreeSet<TableNo>,
    pub counts: ChangeCounts,
    /// Updated plans of tables altered on the source after planning. They describe both source and
    /// target from `position` on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub altered: BTreeMap<TableNo, TablePlan>,
    #[serde(default, skip_serializing_if = "UnreplicatedTables::is_empty")]
    pub apart: UnreplicatedTables,
    /// For each reloaded table, the position up to which its new copy already contains the changes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub since: BTreeMap<TableNo, LogOrder>,
    /// Tables that may contain orphaned rows on the target, because the source did not log the
    /// foreign key cascade when a parent row was removed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub orphaned: BTreeSet<TableNo>,
    /// Tables that were truncated between the snapshots of their hash classes. All later changes
    /// apply to them, whatever those snapshots contained.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub truncated: BTreeSet<TableNo>,
    /// Set once a resync has repaired the tables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resynced: Option<Box<Resynced>>,
    /// The table swap in progress, which replaces tables with their reloaded copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joining: Option<Box<PendingSwap>>,
    /// Archives only: the source's [`StartPosition::identity`], for the job that continues from
    /// this checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
    /// Archives only: the source's clock time just before the end position of its change log was
    /// queried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<Millis>,
    /// The schema changes that an incremental backup has found so far, in log order. Other jobs list
    /// the last change that has left each table unverified.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schema_changes: Vec<SchemaChange>,
}

/// For each table without a key, the source snapshot that a resync made the target equal to.
pub type ResyncSnapshots = BTreeMap<TableNo, String>;

/// What the replay after a resync must know about the repaired tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resynced {
    /// These replace the snapshots in the ledger. Each becomes empty once the replay has ended.
    pub snapshots: ResyncSnapshots,
    /// Whether the target enforces secondary unique indexes during the replay, unlike after a copy.
    pub has_unique_indexes: bool,
}

/// Tables that match the job's patterns but are not being replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreplicatedTables {
    /// Suspended tables, whose changes are skipped until they are reloaded or synced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub aside: BTreeMap<TableNo, TableSuspension>,
    /// Tables created on the source after planning.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub newcomers: BTreeSet<String>,
}

impl UnreplicatedTables {
    pub fn is_empty(&self) -> bool {
        self.aside.is_empty() && self.newcomers.is_empty()
    }

    /// Adds the suspended and new tables of `other`. The need for a reload overrides staleness.
    pub fn merge(&mut self, other: &UnreplicatedTables) {
        for (no, table) in &other.aside {
            let known = self.aside.entry(*no).or_insert_with(|| table.clone());
            if known.stale_cause().is_some() && table.stale_cause().is_none() {
                known.clone_from(table);
            }
        }
        self.recall_gone(other);
        self.newcomers.extend(other.newcomers.iter().cloned());
    }

    /// Marks as dropped each suspended table that `other` records as dropped.
    fn recall_gone(&mut self, other: &UnreplicatedTables) {
        for (no, table) in &mut self.aside {
            if other.aside.get(no).is_some_and(TableSuspension::is_gone) {
                *table = table.clone().into_gone();
            }
        }
    }
}

/// The intent record of a table swap after a reload. It is written before the swap, so that a retry
/// can complete it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingSwap {
    /// The reload job that copied the tables.
    pub job: JobUid,
    /// The position up to which the new copies contain all changes.
    pub at: LogOrder,
    pub tables: BTreeMap<TableNo, TablePlan>,
    /// Foreign keys from or to these tables that exist only on the target. After the swap, only
    /// those that were lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub foreign_keys: Vec<String>,
}

/// Counts of source transactions and of row changes by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCounts {
    pub transactions: u64,
    pub inserts: u64,
    pub updates: u64,
    pub deletes: u64,
}

impl ChangeCounts {
    pub fn rows(&self) -> u64 {
        self.inserts + self.updates + self.deletes
    }

    /// Counts one row change. A truncation is none.
    pub fn count(&mut self, op: ChangeOp) {
        match op {
            ChangeOp::Insert => self.inserts += 1,
            ChangeOp::Update => self.updates += 1,
            ChangeOp::Delete => self.deletes += 1,
            ChangeOp::Truncate => {}
        }
    }
}

/// Replication lag in bytes and the remaining change log retention on the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogState {
    /// Bytes between the job's position and the end of the change log.
    pub behind_bytes: u64,
    /// Bytes that can still be written before the server purges log data that the job needs; `None`
    /// if unlimited.
    pub headroom_bytes: Option<u64>,
    /// Estimated time until the server purges log data that the job needs; `None` if unlimited.
    pub headroom_ms: Option<u64>,
    /// The end of the change log at the time of the measurement.
    #[serde(default)]
    pub end: LogOrder,
}

/// Remaining log retention time below which a warning is shown.
const HEADROOM_MS_MIN: u64 = 3_600_000;

impl LogState {
    /// Returns whether the source is about to purge log data that the job needs.
    pub fn is_headroom_low(&self) -> bool {
        let least = self.behind_bytes / 3;
        let bytes = self.headroom_bytes.filter(|headroom| *headroom < least);
        let time = self
            .headroom_ms
            .filter(|headroom| *headroom < HEADROOM_MS_MIN);
        bytes.is_some() || time.is_some()
    }
}

/// The progress of a CDC task. It is shown in the status but never stored in the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowProgress {
    pub position: String,
    /// Age of the oldest unapplied change at the time of the report; 0 if all logged changes have
    /// been applied.
    pub lag_ms: u64,
    /// Whether the lag is unknown because the task has just started or receives nothing from the
    /// source.
    #[serde(default)]
    pub lag_unknown: bool,
    pub log: LogState,
    /// Changes read from the change log since the task started or last reported its checkpoint. The
    /// next field counts those applied to the target.
    pub read: ChangeCounts,
    pub applied: ChangeCounts,
    /// Whether the target has become transactionally consistent, and has shown only whole source
    /// transactions since.
    pub caught_up: bool,
    pub warning: Option<CdcWarning>,
}

/// The reason why replication is stalled or is about to fail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CdcWarning {
    /// The tables and statements for which CDC waits until the user alters the target.
    #[error("waiting for DDL: {0}")]
    AwaitingDdl(String),
    /// The tables of an alteration that takes long, and their side.
    #[error("altering {0}")]
    Altering(String),
    /// An error that the task retries by itself.
    #[error("{0}")]
    Retrying(String),
    /// See [`LogState::is_headroom_low`].
    #[error(
        "the source will soon remove binlog or WAL data that the job still needs; \
         increase its log retention"
    )]
    LowHeadroom,
}

impl FollowProgress {
    pub fn awaited_ddl(&self) -> Option<&str> {
        match &self.warning {
            Some(CdcWarning::AwaitingDdl(what)) => Some(what),
            _ => None,
        }
    }

    /// Returns the replication lag in milliseconds, if known.
    pub fn lag(&self) -> Option<u64> {
        (!self.lag_unknown).then_some(self.lag_ms)
    }

    /// Returns whether the target is transactionally consistent and its lag is at most
    /// `FOLLOW_IN_SYNC_MS`.
    pub fn is_in_sync(&self) -> bool {
        self.caught_up
            && self.awaited_ddl().is_none()
            && self.lag().is_some_and(|ms| ms <= FOLLOW_IN_SYNC_MS)
    }
}
