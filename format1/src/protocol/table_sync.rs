//! What users request of a table sync, what its workers know about it, and how it changes the
//! checkpoint.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::recovery_task::RewrittenRows;
use crate::base::error_code::Failure;
use crate::base::id::{JobUid, TableNo, TaskNo};
use crate::cdc::{LogOrder, StaleCause};
use crate::spec::job::RewriteOverrides;
use crate::verify::{DifferenceKind, TableRange};

/// A user's request to sync ranges of a job's tables.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncRequest {
    /// The ranges of one table must not overlap.
    pub ranges: Vec<TableRange>,
    /// The kinds of differences to repair; empty for all.
    pub only: Vec<DifferenceKind>,
    pub overrides: RewriteOverrides,
    /// Whether the sync also restores the definitions of all tables.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub repairs_schema: bool,
}

/// The progress or the result of a job's most recent [`SyncRequest`].
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncOutcome {
    pub is_finished: bool,
    /// The rows written so far, by source table name.
    pub rows: BTreeMap<String, RewrittenRows>,
    /// Where replaced rows were saved.
    pub notes: Vec<String>,
    /// Why the request was given up or, if it is not finished, why the job has stopped.
    pub failure: Option<Failure>,
}

/// How a sync accounts for the changes that the source makes meanwhile.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncMode {
    /// All tables are synced, and the log is replayed from a new position: a resync or an adoption.
    #[default]
    NewPosition,
    /// The log is replayed from the target's checkpoint.
    KeptPosition,
    /// The source does not change, because writes have stopped.
    NoReplay,
}

/// A step of a sync that concerns all of its tables. `ResyncTask` is released, so each is sent as a
/// `Seal` task.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncStep {
    /// Fence CDC, and wait until every logged commit is visible on the source. Returns `Followed`.
    Hold,
    /// Create the definitions that the rows need. Returns `SecuredLate` with the tables to reload.
    Prepare,
    /// Store what the replay needs. Without a replay, only fence the abandoned lanes.
    Seal,
    /// Create the missing indexes and foreign keys.
    Finish,
}

/// The scope of the running or the most recent sync of a job.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncContext {
    pub mode: SyncMode,
    /// The synced tables; empty with [`SyncMode::NewPosition`] and once the sync has finished.
    pub tables: BTreeMap<TableNo, StaleCause>,
    /// The request that the sync serves. It restricts the tables whose cause is `Requested`.
    pub request: Option<SyncRequest>,
    /// The meaning of the job's newest `Seal` task. It changes without a new revision.
    pub step: Option<(TaskNo, SyncStep)>,
    /// Set on a new target server, where the sync also restores the definitions of all other tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_target: Option<FinishedWork>,
}

/// The work that a new target server must have, because replaying the log would not repeat it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FinishedWork {
    /// The last `Seal` task, which has stored its number on the target.
    pub sealed: Option<TaskNo>,
    /// The position of the last reported checkpoint, which follows every catch-up and table swap.
    pub position: LogOrder,
    /// The last reload in that checkpoint. The position of an idle source does not show it.
    pub swapped: Option<JobUid>,
}

impl SyncContext {
    /// Returns why the table is synced, or `None` if it is not.
    pub fn cause(&self, table: TableNo) -> Option<StaleCause> {
        match self.mode {
            SyncMode::NewPosition => Some(StaleCause::LostPosition),
            _ => self.tables.get(&table).copied(),
        }
    }
}
