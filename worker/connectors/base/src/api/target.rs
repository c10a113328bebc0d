//! The interface of a target: running DDL, loading partitions with two-phase commit, and applying
//! changes.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::{JobUid, PartitionNo, TableNo, TaskNo};
use common::cdc::Checkpoint;
use common::plan::preflight_result::Check;
use common::plan::{LoadSummary, Plan, TablePlan};
use common::protocol::job_records::JobRecords;
use common::protocol::lease::{Epoch, TxnId};
use common::protocol::snapshot_task::OutdatedPartitions;
use common::protocol::task::{ResolveUnit, TaskKind};
use common::row::batch::RowBatch;
use common::schema::access_limits::AccessLimits;
use common::schema::inventory::{Item, Notes};
use common::schema::locale::DatabaseLocale;
use common::schema::object_owners::TargetAccounts;
use common::schema::{SchemaObject, TableRef, TableSchema};
use common::spec::job::JobSpec;
use common::verify::SchemaDifference;

use super::access_control::{AccessGap, AccessRequest};
use super::applier_tables::ApplierTables;
use super::change_stream_and_applier::{ApplierRequest, TargetApplier};
use super::error::{Error, Result};
use super::foreign_keys::{KeyOperation, ParentTable};
use super::large_objects::LargeObjectWriter;
use super::object_editor::{ObjectEditor, ObjectObstacle};
use super::row_reader::{BatchSize, ReadRequest};
use crate::shared::lease_validity::LeaseCheck;

/// A database or archive that can be used as a target.
#[async_trait]
pub trait TargetConnector: Send + Sync {
    /// Returns, for each of `tables`, whether it is absent, is empty or contains rows.
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<TargetTableState>>;

    /// Returns the DDL that the plan would run on an empty target, excluding Sterna's metadata
    /// tables.
    fn ddl(&self, plan: &Plan) -> Vec<String>;

    /// Tests the plan's DDL without leaving any object behind. Returns `None` if this target does
    /// not support a dry run.
    async fn rehearse(&self, _: &Plan) -> Result<Option<DdlDryRunResult>> {
        Ok(None)
    }

    /// Reports the existing objects that the first cutover would take for the plan's own, although
    /// their definitions differ.
    async fn check_namesakes(&self, _: &Plan, _: &JobSpec) -> Result<Option<Check>> {
        Ok(None)
    }

    /// Runs a DDL task that creates tables, indexes, foreign keys or other objects. Idempotent.
    ///
    /// First registers its session in the fence and terminates sessions of older epochs, so that a
    /// stale worker cannot run DDL later.
    async fn define(&self, work: DdlRequest) -> Result<()>;

    /// Returns whether the target has row-level security and can withhold privileges on new objects.
    fn enforces_access_limits(&self) -> bool {
        false
    }

    /// Like [`Self::define`]. If the target [enforces](Self::enforces_access_limits) `limits`, the
    /// objects that the task creates never exceed them.
    async fn define_restricted(&self, work: DdlRequest, limits: AccessLimits) -> Result<()> {
        let _ = limits;
        self.define(work).await
    }

    /// Warns if the first cutover would create objects of the plan without their definers.
    async fn check_definers(&self, _: &Plan, _: &JobSpec) -> Result<Option<Check>> {
        Ok(None)
    }

    /// Warns if objects that are replaced because of `changes` may lose their definers or grants.
    async fn check_replacements(&self, changes: &[SchemaDifference]) -> Result<Option<Check>> {
        let _ = changes;
        Ok(None)
    }

    /// Opens a session for the objects that come from another engine or flavor. It is fenced like
    /// [`Self::define`].
    async fn object_editor(&self, _: DdlRequest) -> Result<Box<dyn ObjectEditor>> {
        let what = "this target cannot store the objects of another engine";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    /// Compares the target's accounts, owners and privileges with the request's, and by its mode
    /// applies the difference. Idempotent. An engine without accounts has no gaps.
    async fn sync_access(&self, request: AccessRequest) -> Result<Vec<AccessGap>> {
        let _ = request;
        Ok(Vec::new())
    }

    /// Lists the server's accounts. An engine without accounts has none.
    async fn accounts(&self) -> Result<TargetAccounts> {
        Ok(TargetAccounts::default())
    }

    /// Stores the source's locale in a backup, for the comparison before a restore.
    async fn record_locale(&self, _locale: &DatabaseLocale) -> Result<()> {
        Ok(())
    }

    /// Tries to create the restricted ones of `objects` without leaving a trace. Returns the obstacles
    /// by title.
    async fn object_obstacles(
        &self,
        _: &JobSpec,
        objects: &[SchemaObject],
    ) -> Result<std::collections::BTreeMap<String, ObjectObstacle>> {
        let _ = objects;
        Ok(Default::default())
    }

    /// Opens a writer that is fenced like [`Self::define`].
    async fn large_object_writer(&self, _: DdlRequest) -> Result<Box<dyn LargeObjectWriter>> {
        Err(Error::permanent(
            Code::Usage,
            "this target cannot store large objects",
        ))
    }

    /// Returns for each of `tables` the foreign keys that the target has not created or not validated.
    async fn broken_keys(&self, tables: &[TablePlan]) -> Result<Vec<Vec<Item>>> {
        Ok(vec![Vec::new(); tables.len()])
    }

    /// Looks up each of `tables`, which the job does not create, as the parent of a foreign key.
    async fn parent_tables(&self, tables: &[TableRef]) -> Result<Vec<ParentTable>> {
        let existing = self.definitions().await?;
        let find = |name: &TableRef| match existing.iter().find(|it| it.place() == *name) {
            Some(table) => ParentTable::Found(Box::new(table.clone())),
            None => ParentTable::Missing,
        };
        Ok(tables.iter().map(find).collect())
    }

    /// Returns whether the account lacks the privilege to disable foreign keys and triggers.
    async fn fires_triggers(&self) -> Result<bool> {
        Ok(false)
    }

    /// Applies `operation` to the tables of a batch of foreign key tasks.
    async fn alter_foreign_keys(&self, work: DdlRequest, operation: KeyOperation) -> Result<()> {
        match operation {
            KeyOperation::Add => self.define(work).await,
            KeyOperation::Validate | KeyOperation::Drop => Ok(()),
        }
    }

    /// Returns the definitions of the target's tables, including keys. Empty for an archive, which
    /// enforces no keys.
    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        Ok(Vec::new())
    }

    /// Returns the tables of `schema` if [`Self::definitions`] and inspection do not cover it, because
    /// it is another database.
    async fn other_definitions(&self, schema: &str) -> Result<Vec<TableSchema>> {
        let _ = schema;
        Ok(Vec::new())
    }

    /// Prepares the staging tables of `work` to replace their `live` tables without losing what only
    /// the target has. For a create task, it only fails if that is impossible; for an index task, it
    /// builds such indexes and constraints. The swap repeats both. Idempotent.
    async fn keep_target_only(&self, work: DdlRequest, live: &[TablePlan]) -> Result<()> {
        let _ = (work, live);
        Ok(())
    }

    /// Creates a writer for one partition's transaction, without modifying the target.
    async fn writer(&self, txn: TxnId, table: TablePlan) -> Result<Box<dyn TargetWriter>>;

    /// Creates a writer that loads several small tables in one transaction, in the given order. See
    /// [`TargetWriter::end_table`]. Plans for files and archives have no groups.
    fn group_writer(
        &self,
        txn: TxnId,
        tables: &[(PartitionNo, TablePlan)],
    ) -> Result<Box<dyn TargetWriter>> {
        let _ = (txn, tables);
        Err(no_groups_error())
    }

    /// Deletes committed partitions, whose rows are `rows`, together with their ledger rows.
    /// Idempotent: it never deletes a later copy of them.
    async fn discard_partitions(
        &self,
        work: &DdlRequest,
        outdated: &OutdatedPartitions,
        rows: &ReadRequest,
    ) -> Result<()> {
        let _ = (work, outdated, rows);
        Err(Error::permanent(
            Code::NotBuilt,
            "this target does not support deleting copied partitions",
        ))
    }

    /// Ends the job's remaining transactions ([`TaskKind::Resolve`]). Returns the numbers of
    /// committed and rolled-back transactions.
    async fn resolve(&self, work: ResolveRequest) -> Result<(u32, u32)>;

    /// Like [`Self::resolve`]. A backup that this completes stores `notes` and their items.
    async fn resolve_with_notes(&self, work: ResolveRequest, notes: &Notes) -> Result<(u32, u32)> {
        let _ = notes;
        self.resolve(work).await
    }

    /// Drops a reload's leftover staging tables, whose names or schemas start with `staging`.
    async fn discard(&self, staging: &str) -> Result<()>;

    async fn applier(&self, work: ApplierRequest) -> Result<Box<dyn TargetApplier>>;

    /// Opens an applier for `tables` instead of the tables of the request. A connector overrides this
    /// to avoid copying a large plan.
    async fn applier_for(
        &self,
        work: ApplierRequest,
        tables: ApplierTables,
    ) -> Result<Box<dyn TargetApplier>> {
        let tables = tables.into_vec();
        self.applier(ApplierRequest { tables, ..work }).await
    }

    /// Returns the number of the job's partitions in the server's ledger. Returns `None` for a file
    /// or an archive, or if the ledger table is missing, which every write reports.
    async fn ledger_rows(&self, _: &JobUid) -> Result<Option<u64>> {
        Ok(None)
    }

    /// Returns the job's fence and ledger rows. An archive has neither.
    async fn job_records(&self, _: &JobUid) -> Result<JobRecords> {
        Ok(JobRecords::default())
    }

    /// Returns the jobs of any cluster that have fence rows on this target.
    async fn fenced_jobs(&self) -> Result<Vec<JobUid>> {
        Ok(Vec::new())
    }

    /// Returns the job's CDC checkpoint stored on this target, or `None` if there is none.
    async fn follow_mark(&self, job: &JobUid) -> Result<Option<Checkpoint>>;

    /// Returns what the jobs of all clusters store in `lane` of the checkpoint table.
    async fn lane_of_all_jobs(&self, lane: u32) -> Result<Vec<String>> {
        let _ = lane;
        Ok(Vec::new())
    }

    /// Lists Sterna's prepared transactions on the server, for `operator txn list` and tests.
    async fn prepared(&self) -> Result<Vec<TxnId>>;
}

fn no_groups_error() -> Error {
    Error::permanent(
        Code::NotBuilt,
        "this target loads one table per transaction",
    )
}

/// The result of testing a plan's DDL on the target. See [`TargetConnector::rehearse`].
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
