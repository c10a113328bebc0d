//! The interface of a target: running DDL, loading partitions with two-phase commit, and applying
//! changes.

mod ddl;
mod load;
mod schema;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::{JobUid, TableNo, TaskNo};
use common::cdc::Checkpoint;
use common::plan::{LoadSummary, TablePlan};
use common::protocol::lease::Epoch;
use common::protocol::task::{ResolveUnit, TaskKind};
use common::row::batch::RowBatch;
use common::schema::SchemaObject;
use common::spec::job::JobSpec;

pub use self::ddl::TargetDdl;
pub use self::load::BulkLoader;
pub use self::schema::TargetSchema;
use super::applier_tables::ApplierTables;
use super::change_stream_and_applier::{ApplierRequest, TargetApplier};
use super::error::{Error, Result};
use super::row_reader::BatchSize;
use crate::shared::lease_validity::LeaseCheck;

/// A database or archive that can be used as a target.
#[async_trait]
pub trait TargetConnector: TargetDdl + BulkLoader {
    fn schema(&self) -> &dyn TargetSchema;

    /// Opens a session that applies changes to the tables of the request.
    async fn applier(&self, mut work: ApplierRequest) -> Result<Box<dyn TargetApplier>> {
        let tables = ApplierTables::Owned(std::mem::take(&mut work.tables));
        self.applier_for(work, tables).await
    }

    /// Opens an applier for `tables` instead of the tables of the request, which avoids copying a
    /// large plan.
    async fn applier_for(
        &self,
        work: ApplierRequest,
        tables: ApplierTables,
    ) -> Result<Box<dyn TargetApplier>>;

    /// Returns the job's CDC checkpoint stored on this target, or `None` if there is none.
    async fn checkpoint(&self, job: &JobUid) -> Result<Option<Checkpoint>>;

    /// Returns what the jobs of all clusters store in `lane` of the checkpoint table.
    async fn lane_of_all_jobs(&self, lane: u32) -> Result<Vec<String>>;
}

/// The error of a target that cannot load a group of tables in one transaction.
pub fn no_groups_error() -> Error {
    Error::permanent(
        Code::NotBuilt,
        "this target loads one table per transaction",
    )
}

/// The result of testing a plan's DDL on the target. See [`TargetSchema::rehearse`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DdlDryRunResult {
    pub refused: Vec<RejectedDefinition>,
    /// The reason why some definitions could not be tested, if any.
    pub untried: Option<&'static str>,
}

/// A definition that the target rejected.
#[derive(Debug, PartialEq, Eq)]
pub struct RejectedDefinition {
    /// The table name or object title by which the job can exclude the definition.
    pub name: String,
    /// The rejected part of the definition and the server's error message.
    pub what: String,
    pub fixes: Vec<String>,
}

impl RejectedDefinition {
    /// Creates a one-line entry from `error`. Removes the server's address, which would otherwise
    /// repeat in every entry.
    pub fn new(name: String, part: &str, error: Error) -> RejectedDefinition {
        let failure = error.failure;
        let message = failure
            .server_error()
            .map_or(&failure.what, |server| &server.message);
        let message = Vec::from_iter(message.split_whitespace()).join(" ");
        RejectedDefinition {
            name,
            what: format!("{part}: {message}"),
            fixes: failure.fixes,
        }
    }
}

/// The state of a target table before the job starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetTableState {
    Absent,
    Empty,
    HoldsRows,
}

/// Parameters of a DDL task on the target.
#[derive(Clone, Debug)]
pub struct DdlRequest {
    pub job: JobUid,
    pub task: TaskNo,
    pub epoch: Epoch,
    pub kind: TaskKind,
    pub spec: JobSpec,
    /// The task's own tables ([`Self::task_tables`]), and any others that it needs.
    pub tables: Vec<TablePlan>,
    pub objects: Vec<SchemaObject>,
    /// Lease check to run before every statement that creates or drops an object.
    pub current: LeaseCheck,
}

impl DdlRequest {
    /// Returns the table at position `no`, or the request's only table.
    pub fn table(&self, no: TableNo) -> Result<&TablePlan> {
        let alone = self.tables.first().filter(|_| self.tables.len() == 1);
        let missing = || Error::permanent(Code::Internal, format!("the plan has no table {no}"));
        self.tables.get(no.0 as usize).or(alone).ok_or_else(missing)
    }

    /// Returns the tables on which the task works. Those of a batch come first in the request, in
    /// the order of its members.
    pub fn task_tables(&self) -> Result<&[TablePlan]> {
        let missing = || Error::permanent(Code::Internal, "the request lacks tables of its batch");
        match (&self.kind, self.kind.table()) {
            (TaskKind::Batch(members), _) => self.tables.get(..members.len()).ok_or_else(missing),
            (_, Some(no)) => self.table(no).map(std::slice::from_ref),
            _ => Ok(&self.tables),
        }
    }
}

/// Parameters for resolving a job's transactions on the target when the job ends.
#[derive(Clone, Debug)]
pub struct ResolveRequest {
    pub job: JobUid,
    pub task: TaskNo,
    pub epoch: Epoch,
    pub units: Vec<ResolveUnit>,
    pub drop_bookkeeping: bool,
    /// Whether the job is completing successfully. See [`TaskKind::Resolve`].
    pub completes: bool,
    /// The job's number of partitions, or 0 if it is unknown.
    pub partitions: u32,
}

/// The state in which older epochs left a partition, as found by [`TargetWriter::begin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryOutcome {
    /// The ledger shows that the partition was committed in this epoch, so it need not be copied.
    Committed(Epoch),
    /// No older epoch has committed or can still commit, so the partition must be copied.
    Absent,
}

/// One partition's transaction on the target. The call order is `begin, load*, prepare, commit |
/// rollback`. After any error, only rollback is allowed.
#[async_trait]
pub trait TargetWriter: Send {
    /// Recovers from older epochs and starts the transaction:
    ///
    /// 1. Terminates the recorded sessions of older epochs.
    /// 2. Commits the prepared transaction of the `decided` epoch and rolls back all others.
    /// 3. Raises the fence to this transaction's epoch.
    /// 4. Reads the ledger, and starts the transaction unless the partition is committed.
    ///
    /// Each wait has a short lock timeout, and the whole call has a deadline.
    async fn begin(&mut self, decided: Option<Epoch>) -> Result<RecoveryOutcome>;

    /// Sets the throttled batch size. While it is small, loading a batch must not leave the server
    /// deferred work, which throttling could not measure. Most engines never defer work.
    fn keep_to(&mut self, _portion: BatchSize) {}

    /// Loads all rows of a batch or fails, either here or when the transaction is prepared. A row
    /// that the server would alter or skip is an error.
    async fn load(&mut self, batch: RowBatch) -> Result<()>;

    /// Returns whether a load error is a violation of a unique key, which may be the primary key.
    fn met_duplicate(&self, _refused: &Error) -> bool {
        false
    }

    /// Records the source snapshot of the rows for the ledger. Must be called before the
    /// transaction is prepared.
    fn note_snapshot(&mut self, snapshot: String);

    /// Completes the current table of a group and moves to the next one. The last table is completed
    /// by [`TargetWriter::prepare`] instead.
    async fn end_table(&mut self, _loaded: LoadSummary) -> Result<()> {
        Err(no_groups_error())
    }

    /// Checks the server's count of loaded rows against `loaded`, updates the fence row (which must
    /// match exactly one row), inserts the ledger row, and prepares the transaction.
    async fn prepare(&mut self, loaded: LoadSummary) -> Result<()>;

    /// Commits the transaction. Succeeds once its ledger row is durable, even if the response to
    /// COMMIT was lost. On a new writer, commits the transaction that an earlier writer prepared.
    async fn commit(&mut self) -> Result<()>;

    /// Rolls back the transaction. Succeeds if there is none, and never undoes a committed
    /// transaction.
    async fn rollback(&mut self) -> Result<()>;
}
