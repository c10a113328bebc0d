//! What users request of a table sync, what its workers know about it, and how it changes the
//! checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::recovery_task::RewrittenRows;
use crate::base::error_code::Failure;
use crate::base::id::{JobUid, TableNo, TaskNo};
use crate::cdc::{Checkpoint, LogOrder, Resynced, StaleCause};
use crate::plan::Plan;
use crate::spec::job::RewriteOverrides;
use crate::verify::{DifferenceKind, TableRange};

/// A user's request to sync ranges of a job's tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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

impl SyncRequest {
    pub fn new(
        ranges: Vec<TableRange>,
        only: Vec<DifferenceKind>,
        overrides: RewriteOverrides,
    ) -> SyncRequest {
        SyncRequest {
            ranges,
            only,
            overrides,
            repairs_schema: false,
        }
    }
}

/// The progress or the result of a job's most recent [`SyncRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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

/// The scope of the running or the most recent sync of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncContext {
    pub mode: SyncMode,
    /// The synced tables; empty with [`SyncMode::NewPosition`] and once the sync has finished.
    pub tables: BTreeMap<TableNo, StaleCause>,
    /// The request that the sync serves. It restricts the tables whose cause is `Requested`.
    pub request: Option<SyncRequest>,
    /// The job's newest step task; no older one may act on this context. It changes without a new revision.
    pub step_task: Option<TaskNo>,
    /// Set on a new target server, where the sync also restores the definitions of all other tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_target: Option<FinishedWork>,
}

/// The work that a new target server must have, because replaying the log would not repeat it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FinishedWork {
    /// The last `Seal` task, which has stored its number on the target.
    pub sealed: Option<TaskNo>,
    /// The position of the last reported checkpoint, which follows every catch-up and table swap.
    pub position: LogOrder,
    /// The last reload in that checkpoint. The position of an idle source does not show it.
    pub swapped: Option<JobUid>,
}

impl FinishedWork {
    /// Returns whether a target with this checkpoint and `Seal` task lacks some of the work.
    pub fn is_lost(&self, checkpoint: &Checkpoint, sealed: Option<TaskNo>) -> bool {
        let position = checkpoint.position.order;
        let swap = checkpoint
            .joining
            .as_deref()
            .filter(|joining| joining.tables.is_empty());
        let lacks_swap =
            self.swapped.is_some() && swap.map(|swap| &swap.job) != self.swapped.as_ref();
        sealed < self.sealed
            || position < self.position
            || (position == self.position && lacks_swap)
    }
}

impl SyncContext {
    /// Returns whether the sync does nothing but serve a user's request.
    pub fn is_only_requested(&self) -> bool {
        self.mode == SyncMode::KeptPosition
            && self.new_target.is_none()
            && self
                .tables
                .values()
                .all(|cause| *cause == StaleCause::Requested)
    }

    /// Returns whether the sync restores the definitions of every table, including unsynced ones.
    pub fn restores_all_definitions(&self) -> bool {
        self.new_target.is_some() || self.request.iter().any(|request| request.repairs_schema)
    }

    /// Returns whether the sync leaves some of the plan's tables alone, which can then keep flowing.
    pub fn spares_tables(&self, plan: &Plan) -> bool {
        self.mode == SyncMode::KeptPosition
            && !self.restores_all_definitions()
            && (1..plan.tables.len()).contains(&self.tables.len())
    }

    /// Returns why the table is synced, or `None` if it is not.
    pub fn cause(&self, table: TableNo) -> Option<StaleCause> {
        match self.mode {
            SyncMode::NewPosition => Some(StaleCause::LostPosition),
            _ => self.tables.get(&table).copied(),
        }
    }

    /// Returns the tables that are synced as a whole because their logged changes are incomplete.
    pub fn stale_tables(&self, checkpoint: &Checkpoint) -> BTreeSet<TableNo> {
        let is_stale = |no: TableNo, cause: StaleCause| {
            let suspension = checkpoint.apart.aside.get(&no);
            cause != StaleCause::Requested
                && suspension.is_none_or(|suspension| suspension.stale_cause().is_some())
        };
        let stale = self
            .tables
            .iter()
            .filter(|(no, cause)| is_stale(**no, **cause));
        stale.map(|(no, _)| *no).collect()
    }

    /// Replicates the stale tables again after `visible`, up to which every commit can be read.
    pub fn resume_tables(&self, checkpoint: &mut Checkpoint, visible: LogOrder) {
        for no in self.stale_tables(checkpoint) {
            checkpoint.apart.aside.remove(&no);
            checkpoint.since.insert(no, visible);
        }
    }

    /// Records in the checkpoint that the tables were rewritten.
    pub fn seal(&self, checkpoint: &mut Checkpoint, plan: &Plan, mut resynced: Resynced) {
        for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
            if self.cause(no).is_some() {
                // The table cannot be verified against the digest of its copy any more.
                checkpoint.touched.insert(no);
            }
            if plan.pins_copy(table) && (self.cause(no).is_none() || plan.is_shared(table)) {
                // The table has the keys of the checkpoint, so every change applies strictly.
                resynced.snapshots.entry(no).or_default();
            }
        }
        checkpoint.resynced = Some(Box::new(resynced));
    }
}
