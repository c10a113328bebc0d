//! The engine-independent state machine of a partition's two-phase commit, including the handling
//! of errors and lost responses. Each connector supplies the statements through [`LoadBackend`].

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::id::PartitionNo;
use common::plan::LoadSummary;
use common::protocol::lease::{Epoch, TxnId};
use common::row::batch::RowBatch;

use super::metadata_tables::{FenceClaim, LedgerRow, MetadataTables, metadata_missing_error};
use super::{RecoverySession, commit_in_doubt, force_rollback, take_over};
use crate::shared::fault_injection;
use crate::{BatchSize, Error, RecoveryOutcome, Result, TargetWriter};

/// The engine-specific operations of a partition's transaction. Each operation succeeds completely
/// or fails.
#[async_trait]
pub trait LoadBackend: Send {
    type Session: RecoverySession;

    /// Opens a session and locates the metadata tables, if they exist.
    async fn connect(&mut self) -> Result<(Self::Session, Option<MetadataTables>)>;

    async fn open(&mut self, session: &mut Self::Session, txn: &TxnId) -> Result<()>;

    /// Sets the throttled batch size. See [`TargetWriter::keep_to`].
    fn set_batch_size(&mut self, _portion: BatchSize) {}

    /// Loads a batch. A rejected row is reported either here or by [`LoadBackend::check`].
    async fn load(&mut self, session: &mut Self::Session, batch: RowBatch) -> Result<()>;

    /// Returns whether a loaded row violated a primary key or unique index.
    fn is_duplicate(&self, _refused: &Error) -> bool {
        false
    }

    /// Completes the current table of a group, reporting any rejected row, and moves to the next.
    async fn next_table(&mut self, session: &mut Self::Session) -> Result<()>;

    /// Reports any errors that the engine defers until the end of loading.
    async fn check(&mut self, session: &mut Self::Session) -> Result<()>;

    /// Prepares the transaction, or leaves it open if the server does not support prepared
    /// transactions.
    async fn prepare(&mut self, session: &mut Self::Session, txn: &TxnId) -> Result<()>;

    /// Commits the transaction on the session that prepared it. Returns false if the outcome is in
    /// doubt.
    async fn commit(
        &mut self,
        session: &mut Self::Session,
        metadata: &MetadataTables,
        txn: &TxnId,
    ) -> bool;

    /// Rolls back the transaction on the session that started it. Returns false if that is not
    /// possible.
    async fn rollback(&mut self, session: &mut Self::Session, txn: &TxnId) -> bool;

    /// Returns the error for a fully loaded transaction that is neither committed nor prepared on
    /// the server.
    fn lost_transaction_error(&self, session: &Self::Session, txn: &TxnId) -> Error;
}

/// The state of a partition's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriterState {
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
pub struct TwoPhaseWriter<L: LoadBackend> {
    loader: L,
    txn: TxnId,
    state: WriterState,
    session: Option<L::Session>,
    /// This writer's epoch and session as recorded in the fence, or `None` before the transaction
    /// begins.
    claim: Option<FenceClaim>,
    metadata: Option<MetadataTables>,
    /// The transaction's partitions, one per table, in load order.
    partitions: Vec<PartitionNo>,
    /// The ledger rows of the completed tables.
    completed: Vec<LedgerRow>,
    /// Number of rows loaded into the current table.
    rows: u64,
    snapshot: Option<String>,
}

impl<L: LoadBackend> TwoPhaseWriter<L> {
    pub fn new(loader: L, txn: TxnId, partitions: Vec<PartitionNo>) -> TwoPhaseWriter<L> {
        TwoPhaseWriter {
            loader,
            txn,
            state: WriterState::Fresh,
            session: None,
            claim: None,
            metadata: None,
            partitions,
            completed: Vec::new(),
            rows: 0,
            snapshot: None,
        }
    }

    /// Starts an operation on the open transaction. The writer stays poisoned until the operation
    /// succeeds, which also covers a dropped future.
    fn begin_step(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.state, WriterState::Poisoned) == WriterState::Open {
            return Ok(());
        }
        let what = format!(
            "transaction {} is not open because an earlier operation failed",
            self.txn
        );
        Err(Error::transient(Code::Internal, what))
    }

    /// Checks the current table's row count and keeps its ledger row.
    fn complete_table(&mut self, loaded: LoadSummary, is_last: bool) -> Result<()> {
        if self.rows != loaded.digest.rows {
            let (txn, taken, read) = (&self.txn, self.rows, loaded.digest.rows);
            let what = format!(
                "transaction {txn}: {read} rows were read from the source, but {taken} were \
                 loaded into the target"
            );
            return Err(Error::permanent(Code::TargetRejected, what));
        }
        let partition = match &self.partitions[self.completed.len()..] {
            [partition, rest @ ..] if rest.is_empty() == is_last => *partition,
            _ => {
                let what = format!("transaction {} must load each of its tables once", self.txn);
                return Err(Error::permanent(Code::Internal, what));
            }
        };
        let snapshot = self.snapshot.take();
        self.completed.push(LedgerRow {
            partition,
            loaded,
            snapshot,
        });
        self.rows = 0;
        Ok(())
    }

    /// Rolls back the transaction from a new session.
    async fn rollback_from_new_session(&mut self) -> Result<()> {
        let (mut session, metadata) = self.loader.connect().await?;
        let mut active = self.claim;
        if let (None, Some(metadata)) = (active, metadata) {
            let unit = self.txn.partition.to_string();
            let holder = metadata
                .fence_owner(&mut session, &self.txn.job, &unit)
                .await?;
            active = holder.filter(|holder| holder.epoch == self.txn.epoch);
        }
        force_rollback(&mut session, active.map(|claim| claim.session), &self.txn).await
    }
}

#[async_trait]
impl<L: LoadBackend> TargetWriter for TwoPhaseWriter<L> {
    async fn begin(&mut self, decided: Option<Epoch>) -> Result<RecoveryOutcome> {
        self.state = WriterState::Poisoned;
        let (mut session, metadata) = self.loader.connect().await?;
        let metadata = metadata.ok_or_else(metadata_missing_error)?;
        let (claim, recovered) = take_over(&mut session, &metadata, &self.txn, decided).await?;
        self.claim = Some(claim);
        self.state = match recovered {
            RecoveryOutcome::Absent => {
                self.loader.open(&mut session, &self.txn).await?;
                WriterState::Open
            }
            RecoveryOutcome::Committed(_) => WriterState::Ended,
        };
        self.session = Some(session);
        self.metadata = Some(metadata);
        Ok(recovered)
    }

    fn met_duplicate(&self, refused: &Error) -> bool {
        self.loader.is_duplicate(refused)
    }

    fn keep_to(&mut self, portion: BatchSize) {
        self.loader.set_batch_size(portion);
    }

    async fn load(&mut self, batch: RowBatch) -> Result<()> {
        let rows = batch.rows() as u64;
        self.begin_step()?;
        let Some(session) = &mut self.session else {
            return Err(metadata_missing_error());
        };
        self.loader.load(session, batch).await?;
        self.rows += rows;
        self.state = WriterState::Open;
        Ok(())
    }

    fn note_snapshot(&mut self, snapshot: String) {
        self.snapshot = Some(snapshot);
    }

    async fn end_table(&mut self, loaded: LoadSummary) -> Result<()> {
        self.begin_step()?;
        self.complete_table(loaded, false)?;
        let session = self.session.as_mut().ok_or_else(metadata_missing_error)?;
        self.loader.next_table(session).await?;
        self.state = WriterState::Open;
        Ok(())
    }

    async fn prepare(&mut self, loaded: LoadSummary) -> Result<()> {
        self.begin_step()?;
        self.complete_table(loaded, true)?;
        let (Some(session), Some(metadata)) = (&mut self.session, &self.metadata) else {
            return Err(metadata_missing_error());
        };
        self.loader.check(session).await?;
        metadata
            .record_partition(session, &self.txn, &self.completed)
            .await?;
        self.loader.prepare(session, &self.txn).await?;
        self.state = WriterState::Prepared;
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        if matches!(self.state, WriterState::Open | WriterState::Poisoned) {
            let what = format!(
                "cannot commit transaction {}: this writer did not prepare it",
                self.txn
            );
            return Err(Error::transient(Code::Internal, what));
        }
        if let (WriterState::Prepared, Some(mut session), Some(metadata)) =
            (self.state, self.session.take(), &self.metadata)
        {
            let answer = self.loader.commit(&mut session, metadata, &self.txn).await;
            if fault_injection::point(Fault::TargetInDoubt).await.is_ok() && answer {
                self.state = WriterState::Ended;
                return Ok(());
            }
        }
        let (mut session, metadata) = self.loader.connect().await?;
        let metadata = metadata.ok_or_else(metadata_missing_error)?;
        if !commit_in_doubt(&mut session, &metadata, &self.txn).await? {
            return Err(self.loader.lost_transaction_error(&session, &self.txn));
        }
        self.state = WriterState::Ended;
        Ok(())
    }

    async fn rollback(&mut self) -> Result<()> {
        if self.state == WriterState::Ended {
            return Ok(());
        }
        let undone = match self.session.take().filter(RecoverySession::is_alive) {
            Some(mut session) => self.loader.rollback(&mut session, &self.txn).await,
            None => false,
        };
        if !undone {
            self.rollback_from_new_session().await?;
        }
        self.state = WriterState::Ended;
        Ok(())
    }
}
