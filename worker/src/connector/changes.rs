//! Following a source: what its connector gives, what a target's takes. The order of steps is the
//! follow task's, see `task::follow`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use common::change::{ChangeBatch, LogOrder, Mark, Position, net::NetChanges};
use common::code::Code;
use common::epoch::Epoch;
use common::id::{JobUid, Millis, PartitionNo, TableNo, TaskNo};
use common::job::JobSpec;
use common::plan::TablePlan;
use common::schema::{Column, Index, TableSchema};
use common::value::RowBatch;

use super::search::Search;
use super::{Current, Error, Result};

/// What to keep the log for.
#[derive(Clone, Debug)]
pub struct SecureWork {
    pub job: JobUid,
    pub tables: Vec<TablePlan>,
    /// Tables that log too little of old rows log whole ones, as long as the log is kept.
    pub sets_identity: bool,
    /// Asked right before every statement that makes or removes something at the source.
    pub current: Current,
}

/// What to follow, and from where.
#[derive(Clone, Debug)]
pub struct StreamRequest {
    pub job: JobUid,
    /// All tables of the plan, by [`TableNo`].
    pub tables: Vec<TablePlan>,
    /// Transactions whose position is beyond this one are delivered, all others are not.
    pub after: Position,
    /// [`common::change::Secured::identity`]: another server, or a gap in its log, is an error by name.
    pub identity: String,
    /// What the log has of these tables up to and with here is passed over, whatever they were then.
    pub since: BTreeMap<TableNo, LogOrder>,
    /// The job's choice, by which tables that come are told of; None = they aren't.
    pub choice: Option<JobSpec>,
    /// Tables that aren't in `tables` though the source's log may have them for the job.
    pub strangers: BTreeSet<String>,
    /// Others may have to begin here too: the source is never told that it needn't keep what is beyond.
    pub kept_from: Option<LogOrder>,
}

/// Of a table whose changes are all passed over, see [`StreamRequest::since`].
pub const ALWAYS: LogOrder = LogOrder(u64::MAX, u64::MAX);

/// Whether a change of the table that is logged at `order` is passed over.
pub fn passes(since: &BTreeMap<TableNo, LogOrder>, table: TableNo, order: LogOrder) -> bool {
    since.get(&table).is_some_and(|since| order <= *since)
}

/// What a stream delivers, in the order of the log: `Begin`, its `Rows`, its `Commit`; between
/// transactions `Idle`. Only committed transactions are begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Begin(Origin),
    /// At most about [`common::limits::BATCH_BYTES`] of cells, one table.
    Rows(ChangeBatch),
    Commit {
        /// Beyond this transaction.
        position: Position,
        /// When it was committed at the source.
        at: Millis,
    },
    /// A statement changed a table of the job. Nothing after it is delivered: the stream is opened
    /// again, with the tables as they are then, or the job stops. Within a transaction it is about
    /// that one's own statement, and its position lies before the whole transaction.
    Drift(Drift),
    /// The log was read up to here and holds nothing of ours. Sent when the log's end is
    /// reached and about every second while nothing happens.
    Idle {
        position: Position,
    },
}

/// Who made a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The source's number of it where it has one (PostgreSQL's xid), see [`ChangeStream::is_in`].
    pub xid: u64,
    /// Where it is in the log: beyond every position that doesn't hold it, and not beyond those that do.
    pub order: common::change::LogOrder,
}

/// What the log says of tables beyond changes of their rows: DDL, mostly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Drift {
    /// Beyond the statement: what is resumed from once it is dealt with.
    pub position: Position,
    /// The job's tables that it concerns.
    pub tables: Vec<TableNo>,
    /// Tables that came and that the job would have chosen, had they been there when it began.
    pub new: Vec<String>,
    pub effect: Effect,
    /// Of [`Effect::Columns`], where the log tells.
    pub added: Option<Added>,
    /// The tables' names as people write them, and the statement as the log has it ("columns are now
    /// a, b, c" where it has none).
    pub name: String,
    pub statement: String,
    /// What that means for the rows, in a few words.
    pub why: String,
}

/// The one column that a statement has added, and what every row that was there holds in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Added {
    pub column: String,
    /// A whole number, by its digits; None = NULL.
    pub holds: Option<String>,
}

/// What a statement may have done to the tables that it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// No row has another value or another meaning: keys, defaults, checks.
    Beside,
    /// Columns came. What the rows hold in them the log doesn't say; all else is as it was.
    Columns,
    /// Rows may be others, or mean something else, and the log has no changes that say which: only a
    /// copy of the tables as they are from there on is right.
    Rows,
}

/// A source's changes as they happen. Dropping it ends its session at the server.
#[async_trait]
pub trait ChangeStream: Send {
    /// The next event; waits for one. An error ends the stream. Not cancel safe: the caller runs it
    /// in a task of its own.
    async fn next(&mut self) -> Result<Event>;

    /// Somebody waits for this place: [`Event::Idle`] says at once that it is reached, also while others
    /// write on and nothing of it is ours. For logs of which that is told seldom.
    fn tell_at(&mut self, place: LogOrder) {
        let _ = place;
    }

    /// Everything up to `position` is in the target for good: the source needn't keep it.
    async fn confirm(&mut self, position: &Position) -> Result<()>;
}

/// What a follow task writes through at the target.
#[derive(Clone, Debug)]
pub struct ApplyWork {
    pub job: JobUid,
    pub task: TaskNo,
    pub epoch: Epoch,
    /// 0 .. lanes: each has a session, a fence row and a mark of its own.
    pub lane: u32,
    /// All tables of the plan, by [`TableNo`].
    pub tables: Vec<TablePlan>,
    pub current: Current,
}

impl ApplyWork {
    /// The fence's number: of a later task, or of a later epoch of one task, it is higher. Beyond
    /// 65,535 of either it stays, and what comes later is refused rather than let by.
    pub fn fence(&self) -> Epoch {
        Epoch(self.task.0.min(0xffff) << 16 | self.epoch.0.min(0xffff))
    }

    /// The fence's unit; the same for all follow tasks of a job. Begins with `t`, as tasks do.
    pub fn unit(&self) -> String {
        format!("tf{}", self.lane)
    }
}

/// The lane beside which no mark stands, but from where on others are seen, see [`super::Guardable::watch`].
pub const WATCHED: u32 = u32::MAX;

/// What the target knows of a job's following.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// [`common::change::Mark`] as JSON, by lane.
    pub lanes: BTreeMap<u32, String>,
    /// The snapshots in which partitions of tables without a key were read, from the ledger.
    pub snapshots: BTreeMap<PartitionNo, String>,
}

/// A mark as it stands in the target.
pub fn mark_of(text: &str) -> Result<Mark> {
    serde_json::from_str(text).map_err(|error| {
        let what = format!("cannot parse the CDC checkpoint stored on the target: {error}");
        Error::permanent(Code::Internal, what)
    })
}

/// Writes changes at a target. The caller's order is `begin, (apply* (commit | rollback))*`; after
/// any error only dropping it follows, and what was committed is read by the next one's `begin`.
#[async_trait]
pub trait TargetApplier: Send {
    /// Registers the session under the fence's unit, ends the older owners of it, reads the marks.
    async fn begin(&mut self) -> Result<Marks>;

    /// Applies the changes in the open transaction, or opens one. All or an error. Returns the
    /// keys of patches that found no row, where `strict` is off.
    async fn apply(&mut self, changes: NetChanges) -> Result<Vec<Vec<Vec<u8>>>>;

    /// Rows as they are with what was applied, committed or not, in the form in which they are written.
    async fn search(&mut self, search: &Search) -> Result<RowBatch> {
        let _ = search;
        Err(Error::permanent(
            Code::NotBuilt,
            "this target does not support searching rows by column value",
        ))
    }

    /// A transaction of the source ends with what was applied. Said where each is kept on its own.
    async fn ended(&mut self, position: &Position, at: Millis) -> Result<()> {
        let _ = (position, at);
        Ok(())
    }

    /// The fence, which must still be ours, and the marks by lane as the last statements; commits.
    async fn commit(&mut self, marks: &[(u32, String)]) -> Result<()>;

    async fn rollback(&mut self) -> Result<()>;

    /// Adds a column (or makes a table) as the source has it now, sets the defaults that are others than `before`
    /// and drops the indexes and foreign keys that are; it makes none. Outside any transaction, repeatable. `table` is the plan's
    /// table with the target schema it shall have.
    async fn alter(&mut self, before: Option<&TablePlan>, table: &TablePlan) -> Result<()>;

    /// Puts new copies in the place of tables, whose readers see the old one until then; keys and views
    /// of others are about the new one after it. Outside any transaction, repeatable: what isn't beside
    /// any more was exchanged before.
    async fn exchange(&mut self, tables: &[Exchange]) -> Result<()>;

    /// Makes a partition a table of its own, where partitions are tables. Outside any transaction, repeatable.
    async fn detach(&mut self, partition: &TablePlan) -> Result<()> {
        let _ = partition;
        Ok(())
    }
}

/// The indexes that `table` hasn't any more, or has otherwise.
pub fn lost_indexes<'a>(before: &'a TablePlan, table: &TablePlan) -> Vec<&'a Index> {
    let is_lost = |index: &&Index| !table.target.indexes.contains(index);
    before.target.indexes.iter().filter(is_lost).collect()
}

/// The columns of `table` whose default is another one: as they were, and are.
pub fn other_defaults<'a>(
    before: &'a TablePlan,
    table: &'a TablePlan,
) -> Vec<(&'a Column, &'a Column)> {
    let other = |now: &'a Column| {
        let was = before.target.column(&now.name)?;
        (was.default != now.default || was.updates_itself != now.updates_itself)
            .then_some((was, now))
    };
    table.target.columns.iter().filter_map(other).collect()
}

/// A table that was copied again.
#[derive(Clone, Debug)]
pub struct Exchange {
    /// As it lies beside the old one, see [`super::beside`].
    pub beside: TablePlan,
    /// As it shall be.
    pub table: TablePlan,
    /// What the target has of tables that aren't followed any more, like those that the source has renamed. Their
    /// indexes and keys may be in the way of the new one's, by their names: then they get others, or go.
    pub left: Arc<[TableSchema]>,
}

/// Rows asked for by key, see [`super::Held::fetch`].
#[derive(Clone, Debug)]
pub struct FetchRequest {
    pub table: TablePlan,
    pub no: TableNo,
    /// Cells of the table's change key, as they are in its rows.
    pub keys: RowBatch,
}
