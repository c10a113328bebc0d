//! Types and traits for change data capture (CDC): the events that a source's [`ChangeStream`]
//! delivers, and the [`TargetApplier`] that writes them to a target. The CDC task determines the
//! order of calls.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::{JobUid, Millis, PartitionNo, TableNo, TaskNo};
use common::cdc::net_changes::TableChanges;
use common::cdc::{ChangeBatch, Checkpoint, LogOrder, Position};
use common::plan::TablePlan;
use common::plan::scope::RowPredicate;
use common::protocol::lease::Epoch;
use common::row::batch::RowBatch;
use common::schema::TableSchema;
use common::spec::job::JobSpec;
use common::stored;

use super::foreign_key_row_search::RowSearch;
use super::table_alteration::SchemaAlteration;
use crate::{Error, LeaseCheck, Result};

/// A request to start retaining the source's change log for a job's tables.
#[derive(Clone, Debug)]
pub struct CaptureSetupRequest {
    pub job: JobUid,
    pub tables: Vec<TablePlan>,
    /// The entries of `tables` that are suspended or dropped, whose changes are not captured.
    pub skipped: BTreeSet<TableNo>,
    /// Whether the job can continue on a promoted replica, which should then retain its changes too.
    pub may_fail_over: bool,
    /// Whether to set `REPLICA IDENTITY FULL`, for as long as changes are captured, on tables that
    /// log too little of their old rows.
    pub sets_identity: bool,
    /// An existing publication to read instead of creating one. It is never altered or dropped.
    pub publication: Option<String>,
    /// Lease check to run before every statement that creates or drops an object on the source.
    pub current: LeaseCheck,
}

/// The tables and the start position of a change stream.
#[derive(Clone, Debug)]
pub struct StreamRequest {
    pub job: JobUid,
    /// All tables of the plan, indexed by [`TableNo`]. Their target definitions may be empty.
    pub tables: Vec<TablePlan>,
    /// The start position. Only transactions after this position are delivered.
    pub after: Position,
    /// The server identity recorded with the start position (`StartPosition`). Opening the stream
    /// fails with a specific error if the server differs or its change log has a gap.
    pub identity: String,
    /// For each listed table, the position up to and including which its changes are skipped,
    /// whatever its definition was at that time.
    pub since: BTreeMap<TableNo, LogOrder>,
    /// The job whose table patterns decide which newly created tables are reported. With `None`, no
    /// new table is reported.
    pub choice: Option<JobSpec>,
    /// Tables that may appear in the job's change log although they are not in `tables`.
    pub strangers: BTreeSet<String>,
    /// A position from which other readers may need to start. The stream never confirms a later
    /// position, so the source retains its change log from here.
    pub kept_from: Option<LogOrder>,
}

/// The value in [`StreamRequest::since`] that skips all changes of a table.
pub const SKIP_ALL_CHANGES: LogOrder = LogOrder(u64::MAX, u64::MAX);

/// Returns whether a change to `table` at log position `order` must be skipped.
pub fn is_change_skipped(
    since: &BTreeMap<TableNo, LogOrder>,
    table: TableNo,
    order: LogOrder,
) -> bool {
    since.get(&table).is_some_and(|since| order <= *since)
}

/// An event of a change stream, in log order. Each committed transaction is delivered as `Begin`,
/// any number of `Rows`, and `Commit`. `Idle` occurs only between transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeEvent {
    Begin(SourceTransaction),
    /// Row changes of one table, with at most about `BATCH_BYTES` of data.
    Rows(ChangeBatch),
    Commit {
        /// The log position just after this transaction.
        position: Position,
        /// The commit time on the source.
        at: Millis,
    },
    /// A statement altered a table of the job. No further event is delivered: the caller reopens
    /// the stream with the new table definitions, or the job stops.
    ///
    /// If the statement is part of a transaction, the event's position precedes that whole
    /// transaction.
    Drift(SchemaChangeEvent),
    /// The change log has no further changes for the job up to this position. Sent on reaching the
    /// end of the log, and about once per second while idle.
    Idle {
        position: Position,
    },
}

impl ChangeEvent {
    /// Returns whether no source transaction is open after the event.
    pub fn ends_transaction(&self) -> bool {
        matches!(self, Self::Commit { .. } | Self::Idle { .. })
    }
}

/// The id and log position of a source transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceTransaction {
    /// The transaction id, if the engine has one (PostgreSQL's xid). See `LogPositions::is_in_snapshot`.
    pub xid: u64,
    /// The transaction's order in the change log: greater than every position that excludes it, and
    /// not greater than any position that includes it.
    pub order: common::cdc::LogOrder,
}

/// A change to tables other than a row change, usually a DDL statement, found in the change log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaChangeEvent {
    /// The position just after the statement, from which CDC resumes once the schema change is
    /// handled.
    pub position: Position,
    /// The job's tables that the statement affects.
    pub tables: Vec<TableNo>,
    /// New tables that match the job's table patterns.
    pub new: Vec<String>,
    pub effect: DdlEffect,
    /// The added column, for [`DdlEffect::Columns`], if the change log describes it.
    pub added: Option<AddedColumn>,
    /// The display names of the affected tables. `statement` is the logged DDL, or a description of
    /// the change if the log contains no DDL text.
    pub name: String,
    pub statement: String,
    /// A short explanation of the statement's effect on existing rows.
    pub why: String,
    pub evidence: DdlEvidence,
}

/// The way in which a source revealed a schema change, which tells when it happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DdlEvidence {
    /// The change log contains the statement. It may have dropped or renamed the tables.
    Statement { at: Millis, removes_tables: bool },
    /// A transaction that committed at this time shows the change, which may be older.
    Transaction { at: Millis },
    /// Only the source's catalog shows the change.
    Catalog,
}

/// A single column that a statement added, with the value that existing rows received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddedColumn {
    pub column: String,
    /// The value in existing rows as a decimal integer, or `None` for NULL.
    pub holds: Option<String>,
}

/// The possible effect of a DDL statement on the rows of the affected tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DdlEffect {
    /// Row values and their meaning are unchanged. Only keys, defaults or CHECK constraints
    /// changed.
    Beside,
    /// Columns were added, and the change log does not contain their values for existing rows.
    /// Everything else is unchanged.
    Columns,
    /// Row values or their meaning may have changed without row events, so the tables must be
    /// reloaded.
    Rows,
}

/// A stream of changes from a source's change log. Dropping it closes its server session.
#[async_trait]
pub trait ChangeStream: Send {
    /// Waits for the next event. An error ends the stream. Not cancel safe, so the caller must run
    /// it in a dedicated task.
    async fn next(&mut self) -> Result<ChangeEvent>;

    /// Requests an [`ChangeEvent::Idle`] as soon as the stream reaches position `position`, even while
    /// unrelated writes continue. Needed only for streams that otherwise report progress
    /// infrequently.
    fn tell_at(&mut self, position: LogOrder) {
        let _ = position;
    }

    /// Tells the source that all changes up to `position` are durable on the target and need not be
    /// retained.
    async fn confirm(&mut self, position: &Position) -> Result<()>;
}

/// Parameters for opening a [`TargetApplier`].
#[derive(Clone, Debug)]
pub struct ApplierRequest {
    pub job: JobUid,
    pub task: TaskNo,
    pub epoch: Epoch,
    /// Zero-based number of the apply lane. Each lane has its own session, fence row and
    /// checkpoint.
    pub lane: u32,
    /// All tables of the plan, indexed by [`TableNo`].
    pub tables: Vec<TablePlan>,
    pub current: LeaseCheck,
}

impl ApplierRequest {
    /// Returns the fencing token, which increases with the task number and then with the epoch.
    /// Each of the two parts saturates at 65,535; see [`ApplierRequest::fence_rows`].
    pub fn fence(&self) -> Epoch {
        Epoch(self.task.0.min(0xffff) << 16 | self.epoch.0.min(0xffff))
    }

    /// Returns the key and token of each fence row that the applier must hold, starting with the
    /// lane's row. Once that row's token saturates, two more rows order the owners by their full
    /// task number and epoch.
    pub fn fence_rows(&self) -> Vec<(String, Epoch)> {
        let token = match (self.task.0, self.epoch.0) {
            (..0xffff, ..0xffff) => return vec![(self.unit(), self.fence())],
            (..0xffff, _) => self.fence(),
            _ => Epoch(u32::MAX),
        };
        vec![
            (self.unit(), token),
            (format!("tn{}", self.lane), Epoch(self.task.0)),
            (format!("te{}", self.task.0), self.epoch),
        ]
    }

    /// Returns the key of the lane's fence row, which all CDC tasks of a job share. Like the key of
    /// every task, it starts with `t`.
    pub fn unit(&self) -> String {
        lane_unit(self.lane)
    }
}

/// Returns the key of an apply lane's fence row.
pub fn lane_unit(lane: u32) -> String {
    format!("tf{lane}")
}

/// The reserved lane number whose row stores, instead of a checkpoint, the baseline for detecting
/// external writes to the target. See `WriteBlocker::new_write_baseline`.
pub const WRITE_BASELINE_LANE: u32 = u32::MAX;

/// The reserved lane whose row names a live job and its databases, so that a repair can detect it.
pub const ROUTE_LANE: u32 = 0xfffd;

/// The reserved lane number whose row stores the number of the task that sealed the last table sync.
pub const SEALED_SYNC_LANE: u32 = 0xfffc;

/// The reserved lane number whose row stores the schema history at the checkpoint.
pub const SCHEMA_HISTORY_LANE: u32 = 0xfffb;

/// The reserved lane number whose row stores the privileges that a job must remember.
pub const SAVED_ACCESS_LANE: u32 = 0xfffe;

/// The lane that stores the change counts of all tables.
pub const TABLE_COUNTS_LANE: u32 = 0xffe0;
/// The lane that stores the counts that have changed since [`TABLE_COUNTS_LANE`] was written.
pub const RECENT_COUNTS_LANE: u32 = 0xffe1;

/// The lane that records which rows of extension tables the job has written.
pub const EXTENSION_DATA_LANE: u32 = 0xfff5;

/// The apply lane whose fence the bypass holds.
pub const BYPASS_LANE: u32 = u32::MAX;
/// The reserved lane number whose row stores which of the spooled changes the bypass has applied.
pub const BYPASS_PROGRESS_LANE: u32 = 0xfff1;
/// The reserved lane number whose row stores the table definitions at the spool's end.
pub const SPOOL_SCHEMA_LANE: u32 = 0xfff0;
/// The reserved lane number whose row stores the state of the job's spool.
pub const SPOOL_HEAD_LANE: u32 = 0xffff;
/// The reserved lane numbers whose rows store spooled changes. [`StoredCheckpoints`] omits them.
pub const SPOOL_ROWS: std::ops::Range<u32> = SPOOL_HEAD_LANE + 1..WRITE_BASELINE_LANE;

/// The reserved lane numbers whose rows store the entries of [`Checkpoint::altered`] that lane 0 omits,
/// by table number.
pub const TABLE_PLAN_LANES: std::ops::Range<u32> = 0x1000..0xf000;

/// A job's CDC state as stored on the target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredCheckpoints {
    /// The checkpoint ([`Checkpoint`]) of each lane; see [`format_checkpoint`].
    pub lanes: BTreeMap<u32, String>,
    /// The source snapshot in which each partition of a keyless table was read, as recorded in the
    /// ledger.
    pub snapshots: BTreeMap<PartitionNo, String>,
}

impl StoredCheckpoints {
    /// Returns the job's checkpoint with all its table plans, or `None` if there is none.
    pub fn checkpoint(&self) -> Result<Option<Checkpoint>> {
        let Some(text) = self.lanes.get(&0) else {
            return Ok(None);
        };
        let mut checkpoint = parse_checkpoint(text)?;
        for (lane, text) in self.lanes.range(TABLE_PLAN_LANES) {
            let plan = stored::from_json(text.as_bytes()).map_err(invalid_checkpoint)?;
            checkpoint
                .altered
                .entry(TableNo(lane - TABLE_PLAN_LANES.start))
                .or_insert(plan);
        }
        Ok(Some(checkpoint))
    }
}

fn invalid_checkpoint(error: serde_json::Error) -> Error {
    let what = format!("cannot parse the CDC checkpoint stored on the target: {error}");
    Error::permanent(Code::Internal, what)
}

/// Maximum number of changed tables that a stored checkpoint lists in its JSON.
const LISTED_TABLES_MAX: usize = 1_024;

/// Returns the text that stores a checkpoint on the target, which is JSON. Every commit rewrites
/// it, so a long list of changed tables becomes a hexadecimal bitmap in front of the JSON.
pub fn format_checkpoint(checkpoint: &Checkpoint) -> Result<String> {
    let (mut checkpoint, mut nibbles) = (Cow::Borrowed(checkpoint), Vec::<u32>::new());
    if checkpoint.touched.len() > LISTED_TABLES_MAX {
        for TableNo(no) in std::mem::take(&mut checkpoint.to_mut().touched) {
            nibbles.resize(no as usize / 4 + 1, 0);
            nibbles[no as usize / 4] |= 1 << (no % 4);
        }
    }
    let json = stored::to_json(&*checkpoint);
    let digits = nibbles
        .iter()
        .filter_map(|bits| char::from_digit(*bits, 16));
    Ok(digits.chain(json.chars()).collect())
}

/// Parses the output of [`format_checkpoint`].
pub fn parse_checkpoint(text: &str) -> Result<Checkpoint> {
    let nibbles: Vec<u32> = text.chars().map_while(|digit| digit.to_digit(16)).collect();
    let mut checkpoint: Checkpoint =
        stored::from_json(&text.as_bytes()[nibbles.len()..]).map_err(invalid_checkpoint)?;
    let is_set = |no: &u32| nibbles[*no as usize / 4] & (1 << (no % 4)) != 0;
    let tables = (0..nibbles.len() as u32 * 4).filter(is_set);
    checkpoint.touched.extend(tables.map(TableNo));
    Ok(checkpoint)
}

/// For each table, the keys of the partial updates that matched no row.
pub type MissingRows = BTreeMap<TableNo, Vec<Vec<Vec<u8>>>>;

/// The error of a batch of changes, with the table that caused it, if any.
#[derive(Clone, Debug)]
pub struct BatchError {
    pub table: Option<TableNo>,
    pub error: Box<Error>,
}

pub type BatchResult<T> = std::result::Result<T, BatchError>;

impl BatchError {
    pub fn in_table(table: TableNo, error: Error) -> BatchError {
        BatchError {
            table: Some(table),
            error: Box::new(error),
        }
    }
}

impl From<Error> for BatchError {
    fn from(error: Error) -> BatchError {
        BatchError {
            table: None,
            error: Box::new(error),
        }
    }
}

impl From<BatchError> for Error {
    fn from(failed: BatchError) -> Error {
        *failed.error
    }
}

/// Applies changes to a target. The call order is `begin, (apply_changes* (commit | rollback))*`.
///
/// After any error the applier must be dropped. The next applier's `begin` reads which changes were
/// committed.
#[async_trait]
pub trait TargetApplier: Send {
    /// Registers this session in the fence row, terminates the sessions of previous owners, and
    /// returns the stored checkpoints.
    async fn begin(&mut self) -> Result<StoredCheckpoints>;

    /// Applies the changes of several tables in order, or fails, starting a transaction if none is
    /// open. Returns the keys of non-strict partial updates that matched no row. A database keeps the
    /// values of the columns that only the target has. A batch with updates lists each table at most
    /// once.
    ///
    /// `checkpoints` announces the argument of a [`TargetApplier::commit`] that follows
    /// immediately, so that the applier can write them in the same round trip.
    async fn apply_changes(
        &mut self,
        batch: Vec<TableChanges>,
        checkpoints: Option<&[(u32, String)]>,
    ) -> BatchResult<MissingRows>;

    /// Returns whether rows of [partial](TableChanges::is_partial) changes wait for the commit, which
    /// fails unless their unique values are free by then.
    fn has_postponed_rows(&self) -> bool;

    /// Hides the rows of a table that do not satisfy `scope` from all deletes and updates. Must
    /// precede the table's first change.
    fn restrict(&mut self, table: TableNo, scope: RowPredicate);

    /// Returns the matching target rows, including this applier's uncommitted changes, in the value
    /// format used for writing.
    async fn search(&mut self, search: &RowSearch) -> Result<RowBatch>;

    /// Marks the end of a source transaction. Called only for incremental backups, which store each
    /// transaction separately.
    fn end_source_transaction(&mut self, position: &Position, at: Millis);

    /// Verifies that this applier still holds the fence, writes the given lanes' checkpoints as the
    /// last statements, and commits.
    async fn commit(&mut self, checkpoints: &[(u32, String)]) -> Result<()>;

    async fn rollback(&mut self) -> Result<()>;

    /// Fails if the session is lost or its server has become read-only. Writes nothing, and runs
    /// outside a transaction.
    async fn check_writable(&mut self) -> Result<()>;

    /// Returns the spool, or `None` if the target has none.
    fn spool(&mut self) -> Option<&mut dyn SpoolStore>;

    fn ddl(&mut self) -> &mut dyn ApplierDdl;
}

impl dyn TargetApplier + '_ {
    /// Returns the spool of a target that is known to have one.
    pub fn require_spool(&mut self) -> Result<&mut dyn SpoolStore> {
        let missing = || Error::permanent(Code::NotBuilt, "this target has no spool");
        self.spool().ok_or_else(missing)
    }

    /// Like [`SpoolStore::read`]. A target without a spool has no rows.
    pub async fn read_spool(&mut self, from: u32) -> Result<Option<(u32, String)>> {
        match self.spool() {
            Some(spool) => spool.read(from).await,
            None => Ok(None),
        }
    }
}

/// The numbered rows in which a target stores the source's change log, in its applier's session.
#[async_trait]
pub trait SpoolStore: Send {
    /// Adds the row `no`, starting a transaction if none is open. `text` needs no quoting.
    async fn append(&mut self, no: u32, text: &str) -> Result<()>;

    /// Returns the committed row with the lowest number from `from` on. Needs no `begin`.
    async fn read(&mut self, from: u32) -> Result<Option<(u32, String)>>;

    /// Deletes the rows numbered less than `below`. Needs no `begin`, and runs outside a transaction.
    async fn trim(&mut self, below: u32) -> Result<()>;
}

/// The schema changes that an applier makes in its own session, outside a transaction.
#[async_trait]
pub trait ApplierDdl: Send {
    /// Returns the statements that [`ApplierDdl::alter_tables`] would run now. Modifies nothing.
    async fn alteration_sql(&mut self, alteration: &SchemaAlteration) -> Result<Vec<String>>;

    /// Alters tables in place, and keeps what only the target has. Skips the changes that the target
    /// already has, so it is idempotent unless a name is both freed and taken. Creates no secondary
    /// index or foreign key.
    ///
    /// Fails with [`Code::TargetDiffers`] if an object that only the target has blocks the change. Any other
    /// permanent error means that the target cannot make the change in place.
    async fn alter_tables(&mut self, alteration: &SchemaAlteration) -> Result<()>;

    /// Swaps reloaded staging tables in for the live tables, whose final rows `guard` examines. Readers
    /// see the old table until the swap; afterwards, foreign keys and views refer to the new one.
    ///
    /// Idempotent: a staging table that no longer exists was already swapped.
    async fn swap_tables(&mut self, tables: &[TableSwap], guard: &dyn SwapGuard) -> Result<()>;

    /// Detaches a table partition from its parent, on engines where partitions are tables. Idempotent.
    async fn detach(&mut self, partition: &TablePlan) -> Result<()>;
}

/// A reloaded staging table and the live table that it replaces.
#[derive(Clone, Debug)]
pub struct TableSwap {
    /// The table under its staging name.
    pub beside: TablePlan,
    /// The table under its final name.
    pub table: TablePlan,
    /// Target tables that are no longer replicated, such as tables renamed on the source. Their
    /// indexes and keys are renamed or dropped if the names conflict with those of the new table.
    pub left: Arc<[TableSchema]>,
    /// `Some` if the caller recreates triggers, policies and the named views after the swap, so that
    /// those that do not fit the new table may be dropped.
    pub recreated: Option<Arc<[String]>>,
}

/// Searches a live table for rows that a swap must not discard, once no writer can add any. The
/// search uses another session.
#[async_trait]
pub trait SwapGuard: Send + Sync {
    /// Returns whether the live table needs a search.
    fn covers(&self, swap: &TableSwap) -> bool;

    /// Fails if the live table has such rows. The caller blocks writes, but not reads, from before
    /// this call until the swap commits.
    async fn check_locked(&self, swap: &TableSwap) -> Result<()>;

    /// For engines that cannot rename a locked table: searches the table after it became
    /// `schema.name`. If it has such rows, returns the name of a table, in the schema of the live
    /// table, to which the caller must copy its rows.
    async fn check_replaced(
        &self,
        swap: &TableSwap,
        schema: &str,
        name: &str,
    ) -> Result<Option<String>>;
}

/// A request for rows by key.
#[derive(Clone, Debug)]
pub struct FetchRequest {
    pub table: TablePlan,
    pub no: TableNo,
    /// Values of the key that identifies rows in CDC, in the same format as the table's rows.
    pub keys: RowBatch,
}
