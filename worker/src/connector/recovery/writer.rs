//! The engine-independent state machine of a partition's two-phase commit, including the handling
//! of errors and lost responses. Each connector supplies the statements through [`Loader`].

use async_trait::async_trait;
use common::code::Code;
use common::epoch::{Epoch, TxnId};
use common::fault::Fault;
use common::plan::Loaded;
use common::value::RowBatch;

use super::books::{Books, Claim, gone};
use super::{Server, finish, take_over, undo};
use crate::connector::{Error, Portion, Recovered, Result, TargetWriter};
use crate::faults;

/// The engine-specific operations of a partition's transaction. Each operation succeeds completely
/// or fails.
#[async_trait]
pub trait Loader: Send {
    type Session: Server;

    /// Opens a session and locates the metadata tables, if they exist.
    async fn connect(&mut self) -> Result<(Self::Session, Option<Books>)>;

    async fn open(&mut self, session: &mut Self::Session, txn: &TxnId) -> Result<()>;

    /// Sets the throttled batch size. See [`TargetWriter::keep_to`].
    fn keep_to(&mut self, _portion: Portion) {}

    /// Loads a batch. A rejected row is reported either here or by [`Loader::check`].
    async fn load(&mut self, session: &mut Self::Session, batch: RowBatch) -> Result<()>;

    /// Reports any errors that the engine defers until the end of loading.
    async fn check(&mut self, session: &mut Self::Session) -> Result<()>;

    /// Prepares the transaction, or leaves it open if the server does not support prepared
    /// transactions.
    async fn prepare(&mut self, session: &mut Self::Session, txn: &TxnId) -> Result<()>;

    /// Commits the transaction on the session that prepared it. Returns false if the outcome is in
    /// doubt.
    async fn commit(&mut self, session: &mut Self::Session, books: &Books, txn: &TxnId) -> bool;

    /// Rolls back the transaction on the session that started it. Returns false if that is not
    /// possible.
    async fn rollback(&mut self, session: &mut Self::Session, txn: &TxnId) -> bool;

    /// Returns the error for a fully loaded transaction that is neither committed nor prepared on
    /// the server.
    fn lost(&self, session: &Self::Session, txn: &TxnId) -> Error;
}

/// The state of a partition's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// This writer has not started a transaction.
    Fresh,
    Open,
    /// The transaction is prepared, or is fully loaded and held open on its session.
    Prepared,
    /// An operation failed. Only rollback is allowed.
    Poisoned,
    Ended,
}

/// A [`TargetWriter`] that adds fencing and commit recovery to an engine's load operations.
pub struct Writer<L: Loader> {
    loader: L,
    txn: TxnId,
    stage: Stage,
    session: Option<L::Session>,
    /// This writer's epoch and session as recorded in the fence, or `None` before the transaction
    /// begins.
    claim: Option<Claim>,
    books: Option<Books>,
    rows: u64,
    snapshot: Option<String>,
}

impl<L: Loader> Writer<L> {
    pub fn new(loader: L, txn: TxnId) -> Writer<L> {
        Writer {
            loader,
            txn,
            stage: Stage::Fresh,
            session: None,
            claim: None,
            books: None,
            rows: 0,
            snapshot: None,
        }
    }

    /// Starts an operation on the open transaction. The writer stays poisoned until the operation
    /// succeeds, which also covers a dropped future.
    fn step(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.stage, Stage::Poisoned) == Stage::Open {
            return Ok(());
        }
        let what = format!("transaction {} is not open because an earlier operation failed", self.txn);
        Err(Error::transient(Code::Internal, what))
    }

    /// Rolls back the transaction from a new session.
    async fn undo(&mut self) -> Result<()> {
        let (mut session, books) = self.loader.connect().await?;
        let mut at_work = self.claim;
        if let (None, Some(books)) = (at_work, books) {
            let unit = self.txn.partition.to_string();
            let holder = books.holder(&mut session, &self.txn.job, &unit).await?;
            at_work = holder.filter(|holder| holder.epoch == self.txn.epoch);
        }
        undo(&mut session, at_work.map(|claim| claim.session), &self.txn).await
    }
}

#[async_trait]
impl<L: Loader> TargetWriter for Writer<L> {
    async fn begin(&mut self, decided: Option<Epoch>) -> Result<Recovered> {
        self.stage = Stage::Poisoned;
        let (mut session, books) = self.loader.connect().await?;
        let books = books.ok_or_else(gone)?;
        let (claim, recovered) = take_over(&mut session, &books, &self.txn, decided).await?;
        self.claim = Some(claim);
        self.stage = match recovered {
            Recovered::Absent => {
                self.loader.open(&mut session, &self.txn).await?;
                Stage::Open
            }
            Recovered::Committed(_) => Stage::Ended,
        };
        self.session = Some(session);
        self.books = Some(books);
        Ok(recovered)
    }

    fn keep_to(&mut self, portion: Portion) {
        self.loader.keep_to(portion);
    }

    async fn load(&mut self, batch: RowBatch) -> Result<()> {
        let rows = batch.rows() as u64;
        self.step()?;
        let Some(session) = &mut self.session else {
            return Err(gone());
        };
        self.loader.load(session, batch).await?;
        self.rows += rows;
        self.stage = Stage::Open;
        Ok(())
    }

    fn note_snapshot(&mut self, snapshot: String) {
        self.snapshot = Some(snapshot);
    }

    async fn prepare(&mut self, loaded: Loaded) -> Result<()> {
        self.step()?;
        if self.rows != loaded.digest.rows {
            let (txn, taken, read) = (&self.txn, self.rows, loaded.digest.rows);
            let what = format!("transaction {txn}: {read} rows were read from the source, but {taken} were \
                 loaded into the target");
            return Err(Error::permanent(Code::TargetRejected, what));
        }
        let (Some(session), Some(books)) = (&mut self.session, &self.books) else {
            return Err(gone());
        };
        self.loader.check(session).await?;
        let snapshot = self.snapshot.as_deref();
        books.write(session, &self.txn, &loaded, snapshot).await?;
        self.loader.prepare(session, &self.txn).await?;
        self.stage = Stage::Prepared;
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        if matches!(self.stage, Stage::Open | Stage::Poisoned) {
            let what = format!("cannot commit transaction {}: this writer did not prepare it", self.txn);
            return Err(Error::transient(Code::Internal, what));
        }
        if let (Stage::Prepared, Some(mut session), Some(books)) =
            (self.stage, self.session.take(), &self.books)
        {
            let answer = self.loader.commit(&mut session, books, &self.txn).await;
            if faults::point(Fault::TargetInDoubt).await.is_ok() && answer {
                self.stage = Stage::Ended;
                return Ok(());
            }
        }
        let (mut session, books) = self.loader.connect().await?;
        let books = books.ok_or_else(gone)?;
        if !finish(&mut session, &books, &self.txn).await? {
            return Err(self.loader.lost(&session, &self.txn));
        }
        self.stage = Stage::Ended;
        Ok(())
    }

    async fn rollback(&mut self) -> Result<()> {
        if self.stage == Stage::Ended {
            return Ok(());
        }
        let undone = match self.session.take().filter(Server::is_alive) {
            Some(mut session) => self.loader.rollback(&mut session, &self.txn).await,
            None => false,
        };
        if !undone {
            self.undo().await?;
        }
        self.stage = Stage::Ended;
        Ok(())
    }
}
