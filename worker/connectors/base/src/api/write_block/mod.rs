//! The interface for blocking all writes except Sterna's own: during a cutover, and afterwards on
//! the inactive side while it receives replicated changes.
//!
//! Every table gets a write-blocking trigger that consults one switch per database, the write
//! block. Creating the triggers locks each table briefly and can take minutes in total, so it
//! happens while applications are still running. Enabling the write block takes milliseconds and
//! survives crashes. `Connector::set_block_scope` limits the triggers to some rows.
//!
//! The triggers do not block DDL, writes to tables created later, or TRUNCATE on engines without
//! TRUNCATE triggers. These are detected in the source's change log or by
//! [`WriteBlocker::columns`].

mod counters;

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::JobUid;
use common::cutover::WriteBlockMethod;
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::scope::ActiveRows;
use common::schema::{TableRef, TableSchema};
use serde::{Deserialize, Serialize};

pub use self::counters::CutoverCounters;
use super::endpoint_role_and_diagnostics::Role;
use super::error::{Error, Result};
use super::external_write_check::ExternalWrites;
use crate::shared::lease_validity::LeaseCheck;
use crate::shared::preflight::check_result_builders::{check_not_run, format_name_list};

/// A table whose rows are also rows of its parent table.
#[derive(Clone, Debug)]
pub struct ChildTable {
    pub table: TableRef,
    /// False for an inheritance child.
    pub is_partition: bool,
    /// The statement that separates the table from its parent.
    pub detach_sql: String,
}

/// Name prefix of all write-blocking triggers. These triggers are never migrated, compared or
/// counted.
pub const BLOCK_TRIGGER_PREFIX: &str = "sterna_guard_";

/// A database on which application writes can be blocked. Every method is idempotent, even if an
/// earlier call was interrupted or made by another worker.
#[async_trait]
pub trait WriteBlocker: CutoverCounters {
    /// Runs this database's pre-cutover checks, for blocking writes and for the subsequent steps.
    /// Modifies nothing. A check that cannot run is reported as failed.
    async fn run_prechecks(&self, work: &WriteBlockRequest, role: CutoverRole) -> Vec<Check>;

    /// Opens a new session, as each cutover step does, and returns the duration of one round trip in
    /// it. An embedded database has no round trips.
    async fn time_round_trip(&self, work: &WriteBlockRequest) -> Result<Duration>;

    /// Like [`Self::gates`], with the write blocks that are kept in other databases but may cover this one.
    async fn covering_gates(&self, role: Role) -> Result<WriteBlockListing>;

    /// Lists the write blocks that cutovers of any job have installed in this database. Modifies
    /// nothing.
    async fn gates(&self, role: Role) -> Result<WriteBlockListing>;

    /// Installs the write block, enabled if `closed`, and any missing triggers on the job's tables
    /// and on other tables through which their rows can be written. Blocks other sessions only
    /// briefly. An existing write block is only switched.
    /// Returns the longest time for which one table was unavailable.
    async fn install(&self, work: &WriteBlockRequest, closed: bool) -> Result<Duration>;

    /// Like [`WriteBlocker::install`], without the measurement.
    async fn arm(&self, work: &WriteBlockRequest, closed: bool) -> Result<()> {
        self.install(work, closed).await.map(drop)
    }

    /// Returns the fencing token of the write block's last change, or `None` if none is installed.
    async fn fencing_token(&self, work: &WriteBlockRequest) -> Result<Option<u64>>;

    /// Records the request's fencing token without changing the state of the write block. Fails if
    /// the write block has a newer token, and succeeds if none is installed.
    async fn raise_fencing_token(&self, work: &WriteBlockRequest) -> Result<()>;

    /// Fails if a write-blocking trigger is missing, since applications could then write
    /// undetected. May take seconds, so it runs before clients are paused. Engines that can check
    /// instantly do so in [`WriteBlocker::close`].
    async fn still_guarded(&self, work: &WriteBlockRequest) -> Result<()>;

    /// Enables the write block and waits until all earlier write transactions have ended. A
    /// subsequent `LogPositions::log_end` is after every application write.
    ///
    /// If writes are blocked externally ([`WriteBlockRequest::stop`]), only waits for those
    /// transactions.
    async fn close(&self, work: &WriteBlockRequest) -> Result<()>;

    /// Returns the column names of all tables, including tables outside the job, or nothing if the
    /// change log reports added columns. Must be one fast query, because it runs while writes are
    /// blocked.
    async fn columns(&self, work: &WriteBlockRequest) -> Result<Vec<(TableRef, String)>>;

    /// Returns the partitions and inheritance children of the job's tables that are not part of the
    /// job. Empty if the engine has neither. Must be one fast query, because it also runs while
    /// writes are blocked.
    async fn unlisted_children(&self, work: &WriteBlockRequest) -> Result<Vec<ChildTable>>;

    /// Disables the write block, so that applications can write. Succeeds if none is installed.
    async fn open(&self, work: &WriteBlockRequest) -> Result<()>;

    /// Disables the write block and removes all objects that [`WriteBlocker::arm`] created.
    /// Succeeds if none exist.
    async fn disarm(&self, work: &WriteBlockRequest) -> Result<()>;

    /// Drops the triggers of a disabled write block, and does nothing to an enabled one. The switch
    /// stays and records the job's tables, so that [`WriteBlocker::gates`] still lists them.
    async fn drop_triggers(&self, work: &WriteBlockRequest) -> Result<()>;

    /// Returns whether the triggers of the `other` job cover any existing row of this job.
    async fn overlaps(&self, work: &WriteBlockRequest, other: &str) -> Result<bool>;

    /// Returns a new baseline from which [`WriteBlocker::external_writes`] detects external writes to the
    /// target's tables. `baseline` is the stored baseline. Returns `None` if that baseline is still
    /// valid or the engine cannot detect such writes.
    async fn new_write_baseline(
        &self,
        work: &WriteBaselineRequest,
        baseline: Option<&str>,
    ) -> Result<Option<String>>;

    /// Reports whether clients other than Sterna wrote to the tables between the stored baseline
    /// and the enabling of the write block.
    async fn external_writes(&self, work: &WriteBlockRequest) -> Result<ExternalWrites>;
}

/// The write blocks found in a database. See [`WriteBlocker::gates`].
#[derive(Clone, Debug)]
pub enum WriteBlockListing {
    Known(Vec<InstalledWriteBlock>),
    /// The account cannot determine whether any write block exists.
    Unknown(Failure),
}

/// One job's write block, as recorded in the database.
#[derive(Clone, Debug)]
pub struct InstalledWriteBlock {
    /// The job's unique id.
    pub job: String,
    /// Whether the write block is disabled, so that applications can write.
    pub is_open: bool,
    /// The tables that have or had write-blocking triggers. Empty if unknown; the write block is
    /// then assumed to cover the whole database.
    pub tables: Vec<TableRef>,
    /// The rows for which the job has made this database active. Empty until a switch has ended, and
    /// in the records of Sterna 0.2.
    pub active_rows: BTreeMap<TableRef, ActiveRows>,
}

/// An entry of [`WriteBlockRequest::table_list`].
#[derive(Serialize, Deserialize)]
struct ListedTable {
    #[serde(flatten)]
    table: TableRef,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rows: Option<ActiveRows>,
}

impl InstalledWriteBlock {
    /// `table_list` is the result of [`WriteBlockRequest::table_list`]. Any other text lists no tables.
    pub fn new(job: String, is_open: bool, table_list: &str) -> InstalledWriteBlock {
        let listed: Vec<ListedTable> = serde_json::from_str(table_list).unwrap_or_default();
        InstalledWriteBlock {
            job,
            is_open,
            tables: listed.iter().map(|entry| entry.table.clone()).collect(),
            active_rows: listed
                .into_iter()
                .filter_map(|entry| Some((entry.table, entry.rows?)))
                .collect(),
        }
    }
}

/// The target tables on which to detect external writes. See [`WriteBlocker::new_write_baseline`].
#[derive(Clone, Debug)]
pub struct WriteBaselineRequest {
    pub job: JobUid,
    /// The key of the fence row that the job's CDC transactions update.
    pub unit: String,
    /// All tables of the job, indexed by table number.
    pub tables: Vec<TableSchema>,
}

/// Parameters of an operation on a job's write block in one database.
#[derive(Clone, Debug)]
pub struct WriteBlockRequest {
    /// The job's unique id, which names the write block on both sides.
    pub job: JobUid,
    /// The job's name, shown in the error that blocked applications receive.
    pub name: String,
    /// Whether this database is the job's source or target.
    pub end: CheckScope,
    /// Fencing token that increases with every operation on the job's write blocks. A write block
    /// records the highest token and rejects lower ones, so a stale worker cannot disable it.
    pub turn: u64,
    /// All tables of the job as defined in this database, indexed by table number.
    pub tables: Vec<TableSchema>,
    /// The job's rows of `tables`, when [`WriteBlocker::drop_triggers`] must record them.
    pub active_rows: BTreeMap<TableRef, ActiveRows>,
    /// The method of blocking writes in this database.
    pub stop: WriteBlockMethod,
    /// Lease check to run before every statement that creates, changes or drops an object.
    pub current: LeaseCheck,
}

/// The role of a database in a cutover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutoverRole {
    /// The currently active side. Its writes are blocked, after which it receives the other side's
    /// changes.
    Old,
    /// The side that becomes active. Its writes are blocked until then.
    New,
}

impl WriteBlockRequest {
    /// Returns the error message for blocked writes, truncated to MySQL's limit of 128 characters.
    pub fn refusal(&self) -> String {
        let message = format!(
            "read-only: Sterna moves this database to another server (job {})",
            self.name
        );
        message.chars().take(128).collect()
    }

    /// Returns the job's tables and rows in the form that a switch stores.
    pub fn table_list(&self, default_schema: Option<&str>) -> String {
        let tables = self.tables.iter().map(|table| ListedTable {
            table: TableRef {
                schema: table
                    .schema
                    .as_deref()
                    .or(default_schema)
                    .map(str::to_owned),
                name: table.name.clone(),
            },
            rows: self.active_rows.get(&table.place()).cloned(),
        });
        serde_json::to_string(&Vec::from_iter(tables)).expect("names can be serialized")
    }

    /// Returns the check that names the foreign keys between the job's tables and other tables.
    pub fn check_boundary_keys(&self, keys: Result<Vec<String>>) -> Check {
        let name = "boundary-keys";
        let keys = match keys {
            Ok(keys) => keys,
            Err(error) => return check_not_run(name, self.end, error),
        };
        if keys.is_empty() {
            return Check::passed(
                name,
                self.end,
                "no foreign key links the job's tables to others",
            );
        }
        let found = format!(
            "foreign keys link the job's tables to others: {}",
            format_name_list(&keys)
        );
        Check::warning(name, self.end, Code::CheckFound, found)
            .means(
                "after the switch, these keys check only the inactive copy of the job's rows, \
                 and a write that would cascade to those rows is rejected",
            )
            .fix("-- drop these foreign keys first, or move the linked tables in the same job")
    }

    /// Describes what can bypass the write block. `triggers` and `read_only` are the engine's
    /// descriptions for those two blocking methods.
    pub fn gaps(&self, triggers: &str, read_only: &str) -> String {
        let past = match self.stop {
            WriteBlockMethod::Triggers => triggers,
            WriteBlockMethod::ReadOnly => read_only,
            WriteBlockMethod::ByHand | WriteBlockMethod::Hook(_) => {
                "clients that your hook or manual procedure does not stop"
            }
        };
        format!("only {past} can bypass the write block")
    }

    /// Returns the failed check for a database on which `stop = "read-only"` cannot be used.
    pub fn never_read_only(&self, why: &str, impact: &str) -> Check {
        let fix = "set stop = \"triggers\", or configure a hook, under [cutover] in the job file; \
             then apply the file with `sterna apply -f`";
        Check::failed("write-stop-rights", self.end, Code::CutoverRefused, why)
            .means(format!("with stop = \"read-only\", {impact}"))
            .fix(fix)
    }

    /// Returns the error for a write block that was already changed with the newer fencing token
    /// `held`.
    pub fn passed(&self, held: &str) -> Error {
        let what = format!(
            "a newer cutover step changed the write block of job {}: its fencing token is \
             {held}, but this worker has {}",
            self.name, self.turn
        );
        Error {
            class: ErrorClass::Fenced,
            failure: Failure::new(Code::Internal, what),
        }
    }

    /// Returns the error for a write block that was removed while the job still needs it.
    pub fn unguarded(&self) -> Error {
        let what = format!(
            "the write block of job {} is missing on the {}: it was removed outside this job",
            self.name,
            self.end.word()
        );
        Error::permanent(Code::CheckFound, what)
    }

    /// Returns the error for a timeout of the operation `action`. `blockers` lists the blocking sessions,
    /// if known.
    pub fn in_the_way(&self, action: &str, blockers: &[String]) -> Error {
        let blockers = if blockers.is_empty() {
            "unidentified write transactions".to_owned()
        } else {
            format_name_list(blockers)
        };
        let what = format!(
            "{action} on the {} timed out waiting for {blockers}",
            self.end.word()
        );
        Error::transient(Code::OpenTransaction, what)
    }
}
