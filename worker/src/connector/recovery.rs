//! Fencing and recovery of two-phase commit, shared by all targets that can list their sessions or
//! prepared transactions. An engine provides the primitives of [`Server`].
//!
//! There is one recovery path, and each step can be repeated after a crash:
//!
//! 1. Read the fence row and terminate its owner's session.
//! 2. Commit or roll back prepared transactions according to the recorded decision.
//! 3. Raise the fence.
//! 4. Read the ledger.
//!
//! A transaction's outcome is determined from the ledger and then from the server's list of
//! prepared transactions, never from a statement's response alone.

pub mod applier;
pub mod books;
pub mod discard;
pub mod resolve;
pub mod turn;
pub mod writer;

use std::time::{Duration, Instant};

use async_trait::async_trait;
use common::code::{Code, ErrorClass, Failure};
use common::epoch::{Epoch, TxnId};
use common::fault::Fault;
use common::id::JobUid;
use common::limits;
use common::state::Decision;
use common::task::TaskKind;

use self::books::{Books, Claim, Raised};
use super::{DefineWork, Error, Recovered, Result};
use crate::faults;

/// Polling interval while waiting for a session or transaction to end.
pub const LOOK_AGAIN: Duration = Duration::from_millis(30);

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
pub enum Refusal {
    LockWait,
    DuplicateKey,
    NoSuchTable,
}

/// The error of a failed statement, with its kind if recovery handles that kind specially.
#[derive(Clone, Debug)]
pub struct Failed {
    pub refusal: Option<Refusal>,
    pub error: Error,
}

pub type Answer<T> = std::result::Result<T, Failed>;

impl From<Failed> for Error {
    fn from(failed: Failed) -> Error {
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
pub fn verb(decision: Decision) -> &'static str {
    match decision {
        Decision::Commit => "COMMIT",
        Decision::Abort => "ROLLBACK",
    }
}

/// The operations that recovery needs from a session on the target server. Each call has its own
/// timeout.
#[async_trait]
pub trait Server: Send {
    /// Quotes `value` as an SQL string literal.
    fn text(value: &str) -> String;

    /// Returns false once a statement was interrupted, which leaves the session unusable.
    fn is_alive(&self) -> bool;

    async fn id(&mut self) -> Answer<SessionId>;

    /// Runs a query with a small result and returns its rows as text.
    async fn query(&mut self, sql: &str) -> Answer<Vec<Vec<Option<String>>>>;

    /// Executes a statement and returns the number of matched or inserted rows.
    async fn execute(&mut self, sql: &str) -> Answer<u64>;

    /// Terminates another session and waits until the server no longer lists it.
    ///
    /// Also succeeds if the account may not terminate that session. The fence still protects the
    /// target, but the session's transaction may stay open.
    async fn kill(&mut self, id: SessionId, deadline: Instant) -> Answer<()>;

    /// Lists all of Sterna's prepared transactions on the server.
    async fn list(&mut self) -> Answer<Vec<TxnId>>;

    /// Commits or rolls back a prepared transaction. Returns false if it does not exist or cannot
    /// be ended now.
    async fn end(&mut self, txn: &TxnId, decision: Decision) -> Answer<bool>;

    /// Tries to acquire the job's advisory lock for creating tables, without waiting.
    async fn try_turn(&mut self, job: &JobUid) -> Answer<bool>;

    /// Returns the session that holds the job's advisory lock for creating tables.
    async fn turn_holder(&mut self, job: &JobUid) -> Answer<Option<SessionId>>;

    /// Drops the metadata tables if no other job uses them.
    async fn drop_books(&mut self, books: &Books) -> Answer<()>;
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_millis(limits::BEGIN_DEADLINE_MS)
}

/// Sleeps for one polling interval, or fails with the given message if the deadline has passed.
async fn look_again(deadline: Instant, what: impl FnOnce() -> String) -> Result<()> {
    if Instant::now() >= deadline {
        return Err(Error::transient(Code::InDoubt, what()));
    }
    tokio::time::sleep(LOOK_AGAIN).await;
    Ok(())
}

/// Lists the prepared transactions of one partition, in all epochs.
async fn listed<S: Server>(server: &mut S, of: &TxnId) -> Result<Vec<TxnId>> {
    let mut listed = server.list().await?;
    listed.retain(|txn| txn.job == of.job && txn.partition == of.partition);
    Ok(listed)
}

async fn kill<S: Server>(server: &mut S, id: SessionId, deadline: Instant) -> Result<()> {
    if id.number == 0 || id == server.id().await? {
        return Ok(());
    }
    faults::point(Fault::TargetBeforeKill).await?;
    server.kill(id, deadline).await?;
    faults::point(Fault::TargetAfterKill).await
}

async fn end<S: Server>(server: &mut S, txn: &TxnId, decision: Decision) -> Result<bool> {
    faults::point(Fault::TargetBeforeEnd).await?;
    let ended = server.end(txn, decision).await?;
    faults::point(Fault::TargetAfterEnd).await?;
    Ok(ended)
}

/// The result of one recovery pass over a partition.
#[derive(Default)]
struct Cleared {
    committed: u32,
    rolled_back: u32,
    /// Set once no older transaction remains and the fence is raised, or the job's metadata no
    /// longer exists.
    raised: Option<Raised>,
}

/// Runs one recovery pass: ends the partition's sessions and transactions that are older than
/// `claim`, then raises the fence. Fails with a fencing error if it finds a newer epoch.
async fn clear<S: Server>(
    server: &mut S,
    books: &Books,
    txn: &TxnId,
    (claim, decided): (Claim, Option<Epoch>),
    deadline: Instant,
) -> Result<Cleared> {
    let unit = txn.partition.to_string();
    let mut cleared = Cleared::default();
    if let Some(holder) = books.holder(server, &txn.job, &unit).await? {
        if holder.epoch > claim.epoch {
            return Err(Error::fenced(holder.epoch, claim.epoch));
        }
        kill(server, holder.session, deadline).await?;
    }
    for older in listed(server, txn).await? {
        if older.epoch > claim.epoch {
            return Err(Error::fenced(older.epoch, claim.epoch));
        }
        let decision = decision_of(&older, decided);
        match (end(server, &older, decision).await?, decision) {
            (true, Decision::Commit) => cleared.committed += 1,
            (true, Decision::Abort) => cleared.rolled_back += 1,
            (false, _) => return Ok(cleared),
        }
    }
    if !listed(server, txn).await?.is_empty() {
        return Ok(cleared);
    }
    faults::point(Fault::TargetBeforeFence).await?;
    match books.raise(server, &txn.job, &unit, claim, false).await? {
        Raised::Higher(epoch) => return Err(Error::fenced(epoch, claim.epoch)),
        // A transaction of an older epoch has modified the row and is about to prepare.
        Raised::Waits => {}
        raised => {
            faults::point(Fault::TargetAfterFence).await?;
            cleared.raised = Some(raised);
        }
    }
    Ok(cleared)
}

/// Takes ownership of a partition. Afterwards, no transaction of an older epoch exists or can
/// commit.
async fn take_over<S: Server>(
    server: &mut S,
    books: &Books,
    txn: &TxnId,
    decided: Option<Epoch>,
) -> Result<(Claim, Recovered)> {
    let deadline = deadline();
    let claim = Claim {
        epoch: txn.epoch,
        session: server.id().await?,
    };
    loop {
        let cleared = clear(server, books, txn, (claim, decided), deadline).await?;
        match cleared.raised {
            Some(Raised::Gone) => return Err(books::gone()),
            Some(_) => break,
            None => look_again(deadline, || format!("transaction {txn} timed out waiting for an older transaction of the same \
                 partition to end")).await?,
        }
    }
    let recovered = match books.committed(server, txn).await? {
        Some(epoch) => Recovered::Committed(epoch),
        None => Recovered::Absent,
    };
    Ok((claim, recovered))
}

/// Completes an in-doubt commit using the ledger and the server's list of prepared transactions.
/// Returns false if the transaction is neither committed nor prepared.
async fn finish<S: Server>(server: &mut S, books: &Books, txn: &TxnId) -> Result<bool> {
    let deadline = deadline();
    let mut nowhere = 0;
    while nowhere < 4 {
        match books.committed(server, txn).await? {
            Some(epoch) if epoch == txn.epoch => return Ok(true),
            Some(epoch) => return Err(Error::fenced(epoch, txn.epoch)),
            None => {}
        }
        // The session that prepared the transaction may still be active. The server's list is
        // reliable only after that session has ended.
        let unit = txn.partition.to_string();
        let holder = books.holder(server, &txn.job, &unit).await?;
        if let Some(holder) = holder.filter(|holder| holder.epoch == txn.epoch) {
            kill(server, holder.session, deadline).await?;
        }
        if listed(server, txn).await?.contains(txn) {
            server.end(txn, Decision::Commit).await?;
            // A lost response is harmless, because the loop reads the ledger again.
            let _ = faults::point(Fault::TargetInDoubt).await;
        } else {
            nowhere += 1;
        }
        look_again(deadline, || format!("timed out committing prepared transaction {txn}")).await?;
    }
    Ok(false)
}

/// Aborts a transaction from another session: terminates its session, then rolls it back if it was
/// prepared.
async fn undo<S: Server>(server: &mut S, at_work: Option<SessionId>, txn: &TxnId) -> Result<()> {
    let deadline = deadline();
    loop {
        if let Some(id) = at_work {
            kill(server, id, deadline).await?;
        }
        if !listed(server, txn).await?.contains(txn) {
            return Ok(());
        }
        server.end(txn, Decision::Abort).await?;
        look_again(deadline, || format!("timed out rolling back prepared transaction {txn}")).await?;
    }
}

/// Registers the session of a DDL task in the fence and terminates sessions of older epochs.
/// Returns whether the task had a previous owner.
pub async fn register<S: Server>(server: &mut S, books: &Books, work: &DefineWork) -> Result<bool> {
    let unit = work.task.to_string();
    let creates = matches!(work.kind, TaskKind::Create);
    work.current.still_ours().await?;
    let enrolled = enroll(server, books, &work.job, &unit, work.epoch, creates).await?;
    let again = enrolled.ok_or_else(books::gone)?;
    if creates && books.has_partitions(server, &work.job).await? {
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
async fn enroll<S: Server>(
    server: &mut S,
    books: &Books,
    job: &JobUid,
    unit: &str,
    epoch: Epoch,
    first: bool,
) -> Result<Option<bool>> {
    let session = server.id().await?;
    let claim = Claim { epoch, session };
    // Register before terminating the previous owner, so that any later owner finds and terminates
    // this session.
    let before = books.holder(server, job, unit).await?;
    match books.raise(server, job, unit, claim, first).await? {
        Raised::Done => {}
        Raised::Gone => return Ok(None),
        Raised::Higher(held) => return Err(Error::fenced(held, epoch)),
        Raised::Waits => {
            let what = format!("the fence row of work unit {unit} on the target is locked by another session");
            return Err(Error::transient(Code::TargetRejected, what));
        }
    }
    if let Some(before) = &before {
        kill(server, before.session, deadline()).await?;
    }
    Ok(Some(before.is_some()))
}
