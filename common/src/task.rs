//! Tasks: the work of a job that isn't a partition, each under a lease of its own.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::change::cascade::Missed;
use crate::change::{Apart, Mark, Position, Secured};
use crate::check::Check;
use crate::cutover::Move;
use crate::digest::Digest;
use crate::epoch::Epoch;
use crate::id::{JobId, JobUid, PartitionNo, TableNo};
use crate::plan::PartitionSpec;
use crate::schema::{Catalog, KeyRange, KeySample, SourceMark};
use crate::snapshot::{SnapshotResult, SnapshotTask};
use crate::verify::{Counts, Difference, Examined, Repaired, SchemaDifference, TableRange};

/// What is to be done. A task must be repeatable: a second run, by another worker, after the first
/// got anywhere, ends the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskKind {
    /// Check both ends, read the source's catalog, sample keys. Changes nothing. `slots` is filled
    /// in when the directive is made: what the cluster has at that moment.
    Inspect { slots: u32 },
    /// Fence, ledger and the tables, with primary keys only or, where these are made after the rows
    /// are there, without.
    Create,
    /// At the source, before anything is read: keep the log from here on, and wait until every
    /// transaction that is open now has ended.
    Secure,
    /// Apply the source's changes at the target, from the target's own position, or from `from`
    /// if it has none yet. What is `apart` is left out; a task without an end ends when it finds more
    /// of that.
    Follow {
        from: Secured,
        to: FollowTo,
        #[serde(default, skip_serializing_if = "Apart::is_empty")]
        apart: Apart,
        /// Of a task without an end: it notes its position as soon as nothing is left to apply.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        closely: bool,
    },
    /// Puts tables that another job has copied again in the place of the old ones, at one position of
    /// both. Nothing of this job follows meanwhile.
    Join(Box<Join>),
    /// A step of a cutover, at one end or both.
    Cutover(Box<Move>),
    /// Wait until the target has everything that its closed source logged.
    Drain(Box<Drain>),
    /// At the source: remove what `Secure` made.
    Release,
    /// A step of a job in snapshot mode.
    Snapshot(Box<SnapshotTask>),
    /// Has the source moved since `mark`?
    Settle { mark: Option<SourceMark> },
    /// The primary key of one table whose rows are all there, where it wasn't made before.
    Key { table: TableNo },
    /// Secondary and unique indexes of one table, then its auto-increment value.
    Index { table: TableNo },
    /// Foreign keys of one table.
    ForeignKeys { table: TableNo },
    /// Drop a table of the target that the source has dropped while it was followed.
    Drop { table: TableNo },
    /// What the plan's objects need the data for: views, triggers, sequence values, …
    Objects,
    /// Remove the triggers and events among them, for a job that follows again: they would act on what is applied.
    TakeBack,
    /// Copy PostgreSQL's large objects, of which no log tells. `last`: again until a look finds none that differs;
    /// else once, so that little is left for the time in which a cutover's writers stand.
    LargeObjects { last: bool },
    /// Read the table back at the target (or, with `at_source`, again at the source) and compare
    /// its digest with the one recorded while copying.
    Verify {
        table: TableNo,
        at_source: bool,
        expected: Digest,
        /// Of the table only these partitions, which lie side by side in the plan; None = all.
        part: Option<Part>,
        /// Where they lie, filled in when the directive is made.
        spec: Option<Box<PartitionSpec>>,
        /// Of a large table whose partitions aren't ranges of the target.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cut: Option<Box<TargetCut>>,
    },
    /// Has the source's catalogue become another one since the plan was made, and does the target
    /// lack what came? And have its rows been written to since `mark`, by its server's own word?
    Catalogue { mark: Option<SourceMark> },
    /// Read a table whose source's changes were applied at both ends, and compare: `at` is the
    /// position the target stands for.
    Compare {
        table: TableNo,
        at: Secured,
        /// As of [`TaskKind::Verify`].
        #[serde(default)]
        part: Option<Part>,
        #[serde(default)]
        spec: Option<Box<PartitionSpec>>,
        /// Nobody writes at the source: whatever differs is a difference.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        still: bool,
    },
    /// Read one range of a table at both ends and compare it row by row. `range` counts the ranges
    /// of the job as the plan's partitions do; `spec` is filled in when the directive is made.
    Examine {
        range: u32,
        spec: Option<PartitionSpec>,
        /// Rows a second that this task may read, of both ends together; filled in like `spec`.
        pace: Option<u64>,
    },
    /// Check that the ranges in which a table was compared cover all its rows.
    CountRows(Box<CountRows>),
    /// Make one range of the target equal to the source's, then compare it again. `spec` is the
    /// job's range of that number, filled in when the directive is made.
    Repair {
        range: u32,
        spec: Option<Box<TableRange>>,
    },
    /// Leave no prepared transaction and no session of this job behind, and let no zombie's come
    /// late: see [`ResolveUnit`]. `drop_bookkeeping` then removes our fence and ledger rows, and
    /// the tables if no other job uses them. `completes`: the job has ended well; only then is what
    /// it has put into an archive a backup.
    Resolve {
        units: Vec<ResolveUnit>,
        drop_bookkeeping: bool,
        #[serde(default)]
        completes: bool,
        /// How many partitions the job has: all are committed if it completes.
        #[serde(default)]
        partitions: u32,
    },
}

/// See [`TaskKind::CountRows`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountRows {
    pub table: TableNo,
    /// Rows that the comparison read in all ranges together.
    pub source_rows: u64,
    /// None if the target is not to be counted.
    pub target_rows: Option<u64>,
    /// The ranges, filled in when the directive is made.
    pub spec: Option<PartitionSpec>,
}

/// See [`TaskKind::Join`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The job that copied them, and where its source's log is kept from.
    pub job: JobId,
    pub uid: JobUid,
    pub secured: Secured,
    /// Its tasks so far: what follows for it now has a higher number.
    pub tasks: u32,
    /// See [`TaskKind::Follow`].
    pub from: Secured,
    pub apart: Apart,
}

/// See [`TaskKind::Drain`]: the target of a stream is to be brought to where its closed source's log ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// As of the stream's own follow tasks.
    pub from: Secured,
    /// Nobody may apply anything after that.
    pub seal: bool,
    /// It was sealed, and fails if the source's log has any change beyond.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub look: bool,
}

/// Partitions from `first` up to, and without, `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub first: PartitionNo,
    pub end: PartitionNo,
}

/// How a table is read back in ranges that the target itself has named. No digest is known of one of them: their sum
/// is compared with the table's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetCut {
    /// The task asks the target for about so many and answers [`TaskResult::Cut`]; if it gets none it reads all.
    Wanted(u32),
    /// The task reads this one, which is in the target's names and words.
    Range {
        columns: Vec<String>,
        range: KeyRange,
    },
}

/// How far a follow task goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FollowTo {
    /// To where the log ends when the task begins, over rows that may be newer than the change:
    /// idempotent, by key. Every partition is committed by then, so this is past the last read.
    EndOfCopy,
    /// On and on, strictly.
    Open,
    /// To where the log ends when the task begins, strictly.
    Now,
    /// The same, after it has noted in the mark which tables have got indexes and foreign keys: not every log
    /// tells of these.
    BeforeCutover,
}

/// A partition that was assigned and isn't committed: its transactions are ended by `decided` (the
/// one epoch whose outcome is Commit; all others are rolled back), its fence raised to `fence`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolveUnit {
    pub partition: PartitionNo,
    pub fence: Epoch,
    pub decided: Option<Epoch>,
}

impl TaskKind {
    /// One lower-case word for logs, events and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            TaskKind::Inspect { .. } => "inspect",
            TaskKind::Create => "create",
            TaskKind::Secure => "secure",
            TaskKind::Follow { .. } => "follow",
            TaskKind::Join(_) => "join",
            TaskKind::Cutover(step) => step.act.name(),
            TaskKind::Drain(_) => "drain",
            TaskKind::Release => "release",
            TaskKind::Snapshot(task) => task.name(),
            TaskKind::Settle { .. } => "settle",
            TaskKind::Key { .. } => "key",
            TaskKind::Index { .. } => "index",
            TaskKind::ForeignKeys { .. } => "foreign_keys",
            TaskKind::Drop { .. } => "drop",
            TaskKind::Objects => "objects",
            TaskKind::TakeBack => "take_back",
            TaskKind::LargeObjects { .. } => "large_objects",
            TaskKind::Verify {
                at_source: false, ..
            } => "verify",
            TaskKind::Verify {
                at_source: true, ..
            } => "reread",
            TaskKind::Catalogue { .. } => "catalogue",
            TaskKind::Compare { .. } => "compare",
            TaskKind::CountRows(_) => "count_rows",
            TaskKind::Examine { .. } => "examine",
            TaskKind::Repair { .. } => "repair",
            TaskKind::Resolve { .. } => "resolve",
        }
    }

    /// Works at the source alone: no target is kept busy by it.
    pub fn is_at_source(&self) -> bool {
        match self {
            TaskKind::Snapshot(task) => !matches!(**task, SnapshotTask::Discard { .. }),
            kind => matches!(kind, TaskKind::Secure | TaskKind::Release),
        }
    }

    /// The step of snapshot mode that this task is.
    pub fn snapshot(&self) -> Option<&SnapshotTask> {
        match self {
            TaskKind::Snapshot(task) => Some(task),
            _ => None,
        }
    }

    /// In snapshot mode, runs only on a worker that holds the snapshot.
    pub(crate) fn reads_snapshot(&self) -> bool {
        matches!(self, TaskKind::LargeObjects { .. })
            || self.snapshot().is_some_and(SnapshotTask::reads_rows)
    }

    /// False for the tasks that only keep a snapshot open for a worker's other units.
    pub(crate) fn takes_slot(&self) -> bool {
        !matches!(
            self.snapshot(),
            Some(SnapshotTask::Import(_) | SnapshotTask::Hold(_))
        )
    }

    /// How many connections it needs at the source and at the target.
    pub fn connections(&self) -> (u32, u32) {
        match self {
            TaskKind::Secure
            | TaskKind::Release
            | TaskKind::Settle { .. }
            | TaskKind::Verify {
                at_source: true, ..
            } => (1, 0),
            TaskKind::Create
            | TaskKind::Key { .. }
            | TaskKind::Index { .. }
            | TaskKind::ForeignKeys { .. }
            | TaskKind::Objects
            | TaskKind::TakeBack
            | TaskKind::Verify { .. }
            | TaskKind::Drain(_)
            | TaskKind::Resolve { .. } => (0, 1),
            TaskKind::Snapshot(task) => task.connections(),
            TaskKind::Join(_) => (2, 2),
            TaskKind::Inspect { .. }
            | TaskKind::Cutover(_)
            | TaskKind::Follow { .. }
            | TaskKind::Drop { .. }
            | TaskKind::LargeObjects { .. }
            | TaskKind::Catalogue { .. }
            | TaskKind::Compare { .. }
            | TaskKind::CountRows(_)
            | TaskKind::Examine { .. }
            | TaskKind::Repair { .. } => (1, 1),
        }
    }

    /// Leaves the target as it is: it needs no turn where there is one writer.
    pub fn is_reading(&self) -> bool {
        let reads = matches!(
            self,
            TaskKind::Settle { .. }
                | TaskKind::Verify { .. }
                | TaskKind::Catalogue { .. }
                | TaskKind::Compare { .. }
                | TaskKind::CountRows(_)
                // While changes are applied: they take their turn at the target itself.
                | TaskKind::Cutover(_)
                | TaskKind::Drain(_)
        );
        reads || self.is_at_source()
    }

    /// Makes what comes when all rows are there, and is no table.
    pub fn makes_objects(&self) -> bool {
        matches!(self, TaskKind::Objects | TaskKind::LargeObjects { .. })
    }

    /// May be answered with [`TaskResult::Cut`].
    pub fn wants_cut(&self) -> bool {
        matches!(self, TaskKind::Verify { cut: Some(cut), .. } if matches!(**cut, TargetCut::Wanted(_)))
    }

    /// Goes on until somebody ends it.
    pub fn is_endless(&self) -> bool {
        self.is_follow(FollowTo::Open)
    }

    pub fn is_follow(&self, to: FollowTo) -> bool {
        matches!(self, TaskKind::Follow { to: found, .. } if *found == to)
    }

    /// Changes what position the target stands for.
    pub fn moves_target(&self) -> bool {
        matches!(
            self,
            TaskKind::Follow { .. } | TaskKind::Join(_) | TaskKind::Drain(_)
        )
    }

    /// The range that is examined or repaired.
    pub fn range(&self) -> Option<u32> {
        match self {
            TaskKind::Examine { range, .. } | TaskKind::Repair { range, .. } => Some(*range),
            _ => None,
        }
    }

    pub fn table(&self) -> Option<TableNo> {
        match self {
            TaskKind::Key { table }
            | TaskKind::Index { table }
            | TaskKind::ForeignKeys { table }
            | TaskKind::Verify { table, .. }
            | TaskKind::Compare { table, .. } => Some(*table),
            TaskKind::CountRows(count) => Some(count.table),
            _ => None,
        }
    }
}

/// What a finished task found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskResult {
    Done,
    /// The same, with what the job's report is to say of the table.
    Noted(Vec<String>),
    Inspected(Box<Catalog>),
    Settled(Settled),
    Snapshot(SnapshotResult),
    Secured(Secured),
    /// The same, with what the source's server said of being written to right after.
    SecuredAt(Secured, Option<SourceMark>),
    /// The same, when the `outdated` tables were no longer as planned.
    SecuredLate {
        secured: Secured,
        mark: Option<SourceMark>,
        outdated: BTreeSet<TableNo>,
    },
    /// A follow task got where it was to go, or a new copy is in its place.
    Followed(Box<Mark>),
    /// The same, with the objects that the plan is to have: see [`crate::revision`].
    Revised(Box<Mark>, Vec<crate::schema::SchemaObject>),
    /// The digest found; the state compares it.
    Digested(Digest),
    /// Nothing was read yet: see [`TargetCut::Wanted`].
    Cut(KeySample),
    Surveyed(Survey),
    /// What is in the way of a cutover, or not.
    Checked(Vec<Check>),
    /// Where a log stands: what comes later there is the applications' own.
    Placed(Position),
    /// What the two ends of one table came to.
    Compared(Compared),
    /// What one range at the two ends came to.
    Examined(Box<Examined>),
    Repaired(Box<Repaired>),
    /// Prepared transactions of ours that were ended.
    Resolved {
        committed: u32,
        rolled_back: u32,
    },
}

/// The answer of [`TaskKind::Catalogue`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// What the target has otherwise than the source's catalogue asks for by now.
    pub changed: Vec<SchemaDifference>,
    /// Tables whose rows are as they were, by the server's own word.
    pub unmoved: BTreeSet<TableNo>,
    /// Keys that the job had to make, and the target lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_keys: Vec<SchemaDifference>,
    /// The server's `COUNT(*)` of those tables.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub row_counts: Vec<(TableNo, u64)>,
}

/// The answer of [`TaskKind::Settle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Settled {
    /// The mark is the one from before the copy: nothing was written.
    Unmoved,
    /// The mark moved, or there is none: only reading the tables again can tell.
    Unknown,
}

/// The answer of [`TaskKind::Compare`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compared {
    pub at_source: Digest,
    pub at_target: Digest,
    /// Every row that differs was written to at the source beyond the position, as its log says, so
    /// that the difference proves nothing.
    pub written_since: bool,
    /// The rows that differ; those in flight are the ones that were written to since.
    #[serde(default)]
    pub counts: Counts,
    /// Some of them.
    #[serde(default)]
    pub listed: Vec<Difference>,
    /// What may be why they differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed: Option<Missed>,
}
