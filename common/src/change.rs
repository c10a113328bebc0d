//! Changes of a source as they happen: where they are in its log, what they are, and what a set of
//! them comes to. Nothing here waits or knows an engine.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::{JobUid, Millis, TableNo};
pub use crate::job::{DriftMode, FollowMode};
use crate::limits::FOLLOW_IN_SYNC_MS;
use crate::plan::TablePlan;
pub use crate::schema::LogFacts;
use crate::value::RowBatch;

pub mod cascade;
pub mod net;

/// The order of two points in **one** source's log: (file, offset) of a binary log, (0, LSN) of a
/// write-ahead log, (0, number) in a change table.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct LogOrder(pub u64, pub u64);

/// A point in a source's change log, between two of its transactions: everything up to `order` is
/// applied. `text` is the connector's own word for it and all that it needs to go on from there
/// (file and offset, GTID set, oldest open XA branch, …).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub order: LogOrder,
    pub text: String,
}

impl Position {
    /// As people see it: what stands behind a tab is for the connector only.
    pub fn shown(&self) -> &str {
        self.text.split('\t').next().unwrap_or_default()
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.shown())
    }
}

/// P0: from here on the source keeps what it logs for us, and every transaction that was open when
/// it was taken has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secured {
    pub position: Position,
    /// Which server's log it is: system id and timeline, server uuid, …; compared at every connect.
    pub identity: String,
}

/// What one row change is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// One row in the batch: the new one.
    Insert,
    /// Two rows in the batch: the old one, then the new one.
    Update,
    /// One row in the batch: the old one.
    Delete,
    /// No row in the batch. Everything of the table before it is gone.
    Truncate,
}

impl Op {
    /// Rows it has in [`ChangeBatch::rows`].
    pub fn rows(self) -> usize {
        match self {
            Op::Insert | Op::Delete => 1,
            Op::Update => 2,
            Op::Truncate => 0,
        }
    }
}

/// Changes of one table in the order of the log. Rows have the plan's copied source columns in the
/// plan's cell form, exactly as the source's reader yields them, so that everything that is done to
/// copied rows can be done to these.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeBatch {
    pub table: TableNo,
    pub ops: Vec<Op>,
    pub rows: RowBatch,
    /// Old rows hold only their key columns, all other cells are NULL and mean nothing.
    pub old_is_key: bool,
    /// (row of `rows`, copied column) of new cells that the log doesn't hold because they didn't
    /// change (PostgreSQL's TOAST); the cell itself is NULL. Ascending.
    pub unchanged: Vec<(u32, u32)>,
    /// Those of `unchanged` that may have changed: made from a value that the log doesn't hold and others.
    /// Ascending.
    pub unknown: Vec<(u32, u32)>,
    /// Foreign keys were off for them: none has changed other rows. Told by logs that don't have such rows.
    pub unchecked: bool,
}

/// What is noted in the target in the same transaction as the rows it is about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub position: Position,
    /// When the last applied transaction was committed at the source, milliseconds of Unix time.
    pub committed_at: Millis,
    /// Tables with a change since their copy.
    pub touched: BTreeSet<TableNo>,
    pub counts: ChangeCounts,
    /// Tables that were altered at the source since the plan was made: as they are from `position`
    /// on, at both ends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub altered: BTreeMap<TableNo, TablePlan>,
    #[serde(default, skip_serializing_if = "Apart::is_empty")]
    pub apart: Apart,
    /// Tables that were copied again: what the log has of them up to here is in the copy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub since: BTreeMap<TableNo, LogOrder>,
    /// Tables that may have rows which a foreign key has changed at the source, unlogged, when their parent went.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub orphaned: BTreeSet<TableNo>,
    /// A new copy is being put in the place of the old one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joining: Option<Box<Joining>>,
    /// In an archive: [`Secured::identity`], for whoever goes on from there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
    /// In an archive: what the source's clock showed before the end of its log was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<Millis>,
}

/// What isn't followed of what the job's patterns choose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Apart {
    /// Tables whose changes are left out until they are copied again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub aside: BTreeMap<TableNo, Aside>,
    /// Tables of the source that weren't there when the plan was made.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub newcomers: BTreeSet<String>,
}

impl Apart {
    pub fn is_empty(&self) -> bool {
        self.aside.is_empty() && self.newcomers.is_empty()
    }

    /// Every table that the source has is followed: those that aren't were dropped there.
    pub fn is_all_followed(&self) -> bool {
        self.newcomers.is_empty() && self.aside.values().all(|aside| aside.gone)
    }

    /// Adds what another one has.
    pub fn merge(&mut self, other: &Apart) {
        for (no, aside) in &other.aside {
            self.aside.entry(*no).or_insert_with(|| aside.clone());
        }
        self.recall_gone(other);
        self.newcomers.extend(other.newcomers.iter().cloned());
    }

    /// Tables that the other one knows to be gone are.
    pub fn recall_gone(&mut self, other: &Apart) {
        for (no, aside) in &mut self.aside {
            aside.gone |= other.aside.get(no).is_some_and(|known| known.gone);
        }
    }
}

/// Why a table isn't followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aside {
    pub why: String,
    /// The source has no such table any more: the target's stays as it was.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gone: bool,
}

/// Which tables a new copy brings: written before the target's tables are exchanged, so that whoever
/// repeats that knows what is to come of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joining {
    /// The job that copied them.
    pub job: JobUid,
    /// Everything the log has up to here is in the copy.
    pub at: LogOrder,
    pub tables: BTreeMap<TableNo, TablePlan>,
    /// Foreign keys from or to these tables that only the target has; after the exchange, those that are gone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub foreign_keys: Vec<String>,
}

/// Row changes by kind, as the source made them.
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
}

/// How much of the source's log lies before us, and how much of it is left before it is removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogState {
    /// Bytes between our position and the log's end.
    pub behind_bytes: u64,
    /// Bytes that may still be written before the server removes what we need; None = no bound.
    pub headroom_bytes: Option<u64>,
    /// Time until the server removes what we need, as it stands; None = no bound.
    pub headroom_ms: Option<u64>,
    /// Where the log ended when it was asked about.
    #[serde(default)]
    pub end: LogOrder,
}

/// Less than this is soon used up.
const HEADROOM_MS_MIN: u64 = 3_600_000;

impl LogState {
    /// What is in danger, if anything is.
    pub fn warning(&self) -> Option<String> {
        let least = self.behind_bytes / 3;
        let bytes = self.headroom_bytes.filter(|room| *room < least);
        let time = self.headroom_ms.filter(|room| *room < HEADROOM_MS_MIN);
        if bytes.is_none() && time.is_none() {
            return None;
        }
        Some("the source will soon remove binlog or WAL data that the job still needs; \
             increase its log retention".to_owned())
    }
}

/// How far a follow task is: shown to people, never part of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowProgress {
    pub position: String,
    /// Age of the oldest change that isn't applied, at the time of the report; 0 = everything the
    /// source logged is.
    pub lag_ms: u64,
    /// It can't be told yet: the task has just begun, or hears nothing of the source.
    #[serde(default)]
    pub lag_unknown: bool,
    pub log: LogState,
    /// Read from the log and applied at the target since the task began.
    pub read: ChangeCounts,
    pub applied: ChangeCounts,
    /// The target shows whole source transactions, and did at every moment since.
    pub caught_up: bool,
    /// Why it doesn't move, or what will soon be in the way.
    pub warning: Option<String>,
}

impl FollowProgress {
    /// How far the target is behind, if that is known.
    pub fn lag(&self) -> Option<u64> {
        (!self.lag_unknown).then_some(self.lag_ms)
    }

    /// The target is where the source is: whole transactions, and the newest ones.
    pub fn is_in_sync(&self) -> bool {
        self.caught_up && self.lag().is_some_and(|ms| ms <= FOLLOW_IN_SYNC_MS)
    }
}
