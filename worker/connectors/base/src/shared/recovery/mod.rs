//! Fencing and recovery of two-phase commit, shared by all targets that can list their sessions or
//! prepared transactions. An engine provides the primitives of [`RecoverySession`].
//!
//! There is one recovery path, and each step can be repeated after a crash:
//!
//! 1. Read the fence row and terminate its owner's session.
//! 2. Commit or roll back prepared transactions according to the recorded decision.
//! 3. Raise the fence.
//! 4. Read the ledger.
//!
//! A unit's first owner has nothing to recover, and takes steps 3 and 4 in one round trip.
//!
//! A transaction's outcome is determined from the ledger and then from the server's list of
//! prepared transactions, never from a statement's response alone.

pub mod change_pipeline;
pub mod discard_partitions;
pub mod fenced_applier;
pub mod job_records;
pub mod metadata_tables;
pub mod resolve_and_fence_job;
pub mod row_updates;
pub mod table_creation_lock;
pub mod two_phase_writer;

use std::time::{Duration, Instant};

use async_trait::async_trait;
use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::fault_injection::Fault;
use common::base::id::JobUid;
use common::base::limits;
use common::protocol::lease::Decision;
use common::protocol::lease::{Epoch, TxnId};
use common::protocol::task::TaskKind;

use self::metadata_tables::{FenceClaim, MetadataTables, RaiseOutcome};
use super::fault_injection;
use crate::{DdlRequest, Error, RecoveryOutcome, Result};

/// Polling interval while waiting for a session or transaction to end.
pub const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(30);

/// The epoch of a work unit's first owner, which no session or transaction precedes.
const FIRST_EPOCH: Epoch = Epoch(1);

/// A permanent identifier of a server session. It includes a start time because servers reuse
/// session numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionId {
    /// The server's session number, or 0 for no session.
    pub number: u64,
    /// The start time of the session, or of the server process that assigned the number.
    pub started: u64,
}

/// The kinds of server error that recovery handles specially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatementErrorKind {
    LockWait,
    DuplicateKey,
    NoSuchTable,
}

/// The error of a failed statement, with its kind if recovery handles that kind specially.
#[derive(Clone, Debug)]
pub struct StatementError {
    pub kind: Option<StatementErrorKind>,
    pub error: Error,
}

/// The result of one of several statements that were sent together.
#[derive(Clone, Debug, Default)]
pub struct StatementOutput {
    /// The number of matched or inserted rows. Undefined for a query.
    pub affected: u64,
    pub rows: Vec<Vec<Option<String>>>,
}

pub type StatementResult<T> = std::result::Result<T, StatementError>;

impl From<StatementError> for Error {
    fn from(failed: StatementError) -> Error {
        failed.error
    }
}

/// Returns the decision for `txn`: commit if it has the decided epoch, otherwise abort.
fn decision_of(txn: &TxnId, decided: Option<Epoch>) -> Decision {
    if decided == Some(txn.epoch) {
        Decision::Commit
    } else {
        Decision::Abort
    }
}

/// Returns the SQL keyword for a decision: `COMMIT` or `ROLLBACK`.
pub fn decision_keyword(decision: Decision) -> &'static str {
    match decision {
        Decision::Commit => "COMMIT",
        Decision::Abort => "ROLLBACK",
    }
}

/// The operations that recovery needs from a session on the target server. Each call has its own
/// timeout.
#[async_trait]
pub trait RecoverySession: Send {
    /// Quotes `value` as an SQL string literal.
    fn string_literal(value: &str) -> String;

    /// Returns false once a statement was interrupted, which leaves the session unusable.
    fn is_alive(&self) -> bool;

    async fn id(&mut self) -> StatementResult<SessionId>;

    /// Runs a query with a small result and returns its rows as text.
    async fn query(&mut self, sql: &str) -> StatementResult<Vec<Vec<Option<String>>>>;

    /// Executes a statement and returns the number of matched or inserted rows.
    async fn execute(&mut self, sql: &str) -> StatementResult<u64>;

    /// Runs statements in one round trip, up to the first error, and returns one output for each.
    async fn execute_together(
        &mut self,
        statements: &[String],
    ) -> StatementResult<Vec<StatementOutput>>;

    /// Terminates another session and waits until the server no longer lists it.
    ///
    /// Also succeeds if the account may not terminate that session. The fence still protects the
    /// target, but the session's transaction may stay open.
    async fn kill(&mut self, id: SessionId, deadline: Instant) -> StatementResult<()>;

    /// Lists all of Sterna's prepared transactions on the server.
    async fn list_prepared(&mut self) -> StatementResult<Vec<TxnId>>;

    /// Commits or rolls back a prepared transaction. Returns false if it does not exist or cannot
    /// be ended now.
    async fn end_prepared(&mut self, txn: &TxnId, decision: Decision) -> StatementResult<bool>;

    /// Tries to acquire the job's advisory lock for creating tables, without waiting.
    async fn try_job_lock(&mut self, job: &JobUid) -> StatementResult<bool>;

    /// Returns the session that holds the job's advisory lock for creating tables.
    async fn job_lock_holder(&mut self, job: &JobUid) -> StatementResult<Option<SessionId>>;

    /// Drops the metadata tables if no other job uses them.
    async fn drop_metadata_tables(&mut self, metadata: &MetadataTables) -> StatementResult<()>;
}

fn recovery_deadline() -> Instant {
    Instant::now() + Duration::from_millis(limits::BEGIN_DEADLINE_MS)
}

/// Sleeps for one polling interval, or fails with the given message if the deadline has passed.
async fn wait_before_retry(deadline: Instant, what: impl FnOnce() -> String) -> Result<()> {
    if Instant::now() >= deadline {
        return Err(Error::transient(Code::InDoubt, what()));
    }
    tokio::time::sleep(RECOVERY_POLL_INTERVAL).await;
    Ok(())
}

/// Lists the prepared transactions of one partition, in all epochs.
async fn prepared_for_partition<S: RecoverySession>(
    server: &mut S,
    current: &TxnId,
) -> Result<Vec<TxnId>> {
    let mut listed = server.list_prepared().await?;
    listed.retain(|txn| txn.job == current.job && txn.partition == current.partition);
    Ok(listed)
}

async fn kill_session<S: RecoverySession>(
    server: &mut S,
    id: SessionId,
    deadline: Instant,
) -> Result<()> {
    if id.number == 0 || id == server.id().await? {
        return Ok(());
    }
    fault_injection::point(Fault::TargetBeforeKill).await?;
    server.kill(id, deadline).await?;
    fault_injection::point(Fault::TargetAfterKill).await
}

async fn end_transaction<S: RecoverySession>(
    server: &mut S,
    txn: &TxnId,
    decision: Decision,
) -> Result<bool> {
    fault_injection::point(Fault::TargetBeforeEnd).await?;
    let ended = server.end_prepared(txn, decision).await?;
    fault_injection::point(Fault::TargetAfterEnd).await?;
    Ok(ended)
}

/// The result of one recovery pass over a partition.
#[derive(Default)]
struct RecoveryPass {
    committed: u32,
    rolled_back: u32,
    /// Set once no older transaction remains and the fence is raised, or the job's metadata no
    /// longer exists.
    raised: Option<RaiseOutcome>,
}

/// Runs one recovery pass: ends the partition's sessions and transactions that are older than
/// `claim`, then raises the fence. Fails with a fencing error if it finds a newer epoch.
async fn recover_partition<S: RecoverySession>(
    server: &mut S,
    metadata: &MetadataTables,
    txn: &TxnId,
    (claim, decided): (FenceClaim, Option<Epoch>),
    deadline: Instant,
) -> Result<RecoveryPass> {
    let unit = txn.partition.to_string();
    let mut cleared = RecoveryPass::default();
    if let Some(holder) = metadata.fence_owner(server, &txn.job, &unit).await? {
        if holder.epoch > claim.epoch {
            return Err(Error::fenced(holder.epoch, claim.epoch));
        }
        kill_session(server, holder.session, deadline).await?;
    }
    for older in prepared_for_partition(server, txn).await? {
        if older.epoch > claim.epoch {
            return Err(Error::fenced(older.epoch, claim.epoch));
        }
        let decision = decision_of(&older, decided);
        match (end_transaction(server, &older, decision).await?, decision) {
            (true, Decision::Commit) => cleared.committed += 1,
            (true, Decision::Abort) => cleared.rolled_back += 1,
            (false, _) => return Ok(cleared),
        }
    }
    if !prepared_for_partition(server, txn).await?.is_empty() {
        return Ok(cleared);
    }
    fault_injection::point(Fault::TargetBeforeFence).await?;
    match metadata
        .raise(server, &txn.job, &unit, claim, false)
        .await?
    {
        RaiseOutcome::Higher(epoch) => return Err(Error::fenced(epoch, claim.epoch)),
        // A transaction of an older epoch has modified the row and is about to prepare.
        RaiseOutcome::Locked => {}
        raised => {
            fault_injection::point(Fault::TargetAfterFence).await?;
            cleared.raised = Some(raised);
        }
    }
    Ok(cleared)
}

/// Takes ownership of a partition. Afterwards, no transaction of an older epoch exists or can
/// commit.
async fn take_over<S: RecoverySession>(
    server: &mut S,
    metadata: &MetadataTables,
    txn: &TxnId,
    decided: Option<Epoch>,
) -> Result<(FenceClaim, RecoveryOutcome)> {
    let deadline = recovery_deadline();
    let claim = FenceClaim {
        epoch: txn.epoch,
        session: server.id().await?,
    };
    if txn.epoch == FIRST_EPOCH {
        fault_injection::point(Fault::TargetBeforeFence).await?;
        if metadata.claim_new_partition(server, txn, claim).await? {
            fault_injection::point(Fault::TargetAfterFence).await?;
            return Ok((claim, RecoveryOutcome::Absent));
        }
    }
    loop {
        let cleared = recover_partition(server, metadata, txn, (claim, decided), deadline).await?;
        match cleared.raised {
            Some(RaiseOutcome::MetadataMissing) => {
                return Err(metadata_tables::metadata_missing_error());
            }
            Some(_) => break,
            None => {
                wait_before_retry(deadline, || {
                    format!(
                        "transaction {txn} timed out waiting for an older transaction of the same \
                 partition to end"
                    )
                })
                .await?
            }
        }
    }
    let recovered = match metadata.committed_epoch(server, txn).await? {
        Some(epoch) => RecoveryOutcome::Committed(epoch),
        None => RecoveryOutcome::Absent,
    };
    Ok((claim, recovered))
}

/// Completes an in-doubt commit using the ledger and the server's list of prepared transactions.
/// Returns false if the transaction is neither committed nor prepared.
async fn commit_in_doubt<S: RecoverySession>(
    server: &mut S,
    metadata: &MetadataTables,
    txn: &TxnId,
) -> Result<bool> {
    let deadline = recovery_deadline();
    let mut misses = 0;
    while misses < 4 {
        match metadata.committed_epoch(server, txn).await? {
            Some(epoch) if epoch == txn.epoch => return Ok(true),
            Some(epoch) => return Err(Error::fenced(epoch, txn.epoch)),
            None => {}
        }
        // The session that prepared the transaction may still be active. The server's list is
        // reliable only after that session has ended.
        let unit = txn.partition.to_string();
        let holder = metadata.fence_owner(server, &txn.job, &unit).await?;
        if let Some(holder) = holder.filter(|holder| holder.epoch == txn.epoch) {
            kill_session(server, holder.session, deadline).await?;
        }
        if prepared_for_partition(server, txn).await?.contains(txn) {
            server.end_prepared(txn, Decision::Commit).await?;
            // A lost response is harmless, because the loop reads the ledger again.
            let _ = fault_injection::point(Fault::TargetInDoubt).await;
        } else {
            misses += 1;
        }
        wait_before_retry(deadline, || {
            format!("timed out committing prepared transaction {txn}")
        })
        .await?;
    }
    Ok(false)
}

/// Aborts a transaction from another session: terminates its session, then rolls it back if it was
/// prepared.
async fn force_rollback<S: RecoverySession>(
    server: &mut S,
    at_work: Option<SessionId>,
    txn: &TxnId,
) -> Result<()> {
    let deadline = recovery_deadline();
    loop {
        if let Some(id) = at_work {
            kill_session(server, id, deadline).await?;
        }
        if !prepared_for_partition(server, txn).await?.contains(txn) {
            return Ok(());
        }
        server.end_prepared(txn, Decision::Abort).await?;
        wait_before_retry(deadline, || {
            format!("timed out rolling back prepared transaction {txn}")
        })
        .await?;
    }
}

/// Registers the session of a DDL task in the fence and terminates sessions of older epochs.
/// Returns whether the task had a previous owner.
pub async fn register_ddl_session<S: RecoverySession>(
    server: &mut S,
    metadata: &MetadataTables,
    work: &DdlRequest,
) -> Result<bool> {
    let unit = work.task.to_string();
    let creates = matches!(work.kind, TaskKind::Create);
    work.current.still_ours().await?;
    let enrolled = claim_fence(server, metadata, &work.job, &unit, work.epoch, creates).await?;
    let again = enrolled.ok_or_else(metadata_tables::metadata_missing_error)?;
    if creates && metadata.has_partitions(server, &work.job).await? {
        let what = "this create task is stale: the job has already created its tables and started \
             copying rows";
        return Err(Error {
            class: ErrorClass::Fenced,
            failure: Failure::new(Code::Internal, what),
        });
    }
    Ok(again)
}

/// Raises a work unit's fence and terminates the previous owner's session. Returns whether there
/// was a previous owner, or `None` if the job's metadata no longer exists.
async fn claim_fence<S: RecoverySession>(
    server: &mut S,
    metadata: &MetadataTables,
    job: &JobUid,
    unit: &str,
    epoch: Epoch,
    first: bool,
) -> Result<Option<bool>> {
    let session = server.id().await?;
    let claim = FenceClaim { epoch, session };
    if epoch == FIRST_EPOCH && !first {
        let insert = metadata.insert_fence_sql(job, unit, claim);
        match server.execute(&insert).await {
            Ok(inserted) => return Ok((inserted == 1).then_some(false)),
            Err(failed) => match failed.kind {
                Some(StatementErrorKind::NoSuchTable) => return Ok(None),
                Some(StatementErrorKind::DuplicateKey | StatementErrorKind::LockWait) => {}
                None => return Err(failed.error),
            },
        }
    }
    // Register before terminating the previous owner, so that any later owner finds and terminates
    // this session.
    let before = metadata.fence_owner(server, job, unit).await?;
    match metadata.raise(server, job, unit, claim, first).await? {
        RaiseOutcome::Done => {}
        RaiseOutcome::MetadataMissing => return Ok(None),
        RaiseOutcome::Higher(held) => return Err(Error::fenced(held, epoch)),
        RaiseOutcome::Locked => {
            let what = format!(
                "the fence row of work unit {unit} on the target is locked by another session"
            );
            return Err(Error::transient(Code::TargetRejected, what));
        }
    }
    if let Some(before) = &before {
        kill_session(server, before.session, recovery_deadline()).await?;
    }
    Ok(Some(before.is_some()))
}
