//! Writes one partition to SQLite in a single transaction: `BEGIN IMMEDIATE`, multi-row inserts,
//! the fence and ledger updates, and `COMMIT` after the coordinator's decision. SQLite has no
//! prepared transactions, so a process crash rolls the transaction back and the partition is copied
//! again under the next epoch.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::limits;
use common::plan::{LoadSummary, TablePlan};
use common::protocol::lease::{Epoch, TxnId, WorkUnit};
use common::row::batch::RowBatch;
use common::schema::TableSchema;
use connector_base::shared::fault_injection;
use connector_base::{Error, RecoveryOutcome, Result, Role, TargetWriter};
use tokio::time::Instant;

use super::batch_insert::BatchInserter;
use super::{metadata_tables, time_notation};
use crate::connection::session::{OpenMode, SqliteSession};
use crate::error::UNIQUE_VIOLATION;

/// The state of a partition's transaction in the two-phase commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SqliteWriterState {
    /// No transaction is open.
    Idle,
    Loading,
    Prepared,
    /// `COMMIT` succeeded, or the ledger shows that it did.
    Committed,
    /// An operation failed. Only `rollback` is allowed.
    Poisoned,
}

/// The [`TargetWriter`] for SQLite. Dropping it rolls back the open transaction.
pub(crate) struct SqlitePartitionWriter {
    path: PathBuf,
    txn: TxnId,
    unit: String,
    insert: BatchInserter,
    table: TablePlan,
    /// The error text that SQLite reports for a violation of the primary key.
    key_violation: String,
    session: Option<SqliteSession>,
    stage: SqliteWriterState,
    rows: u64,
    snapshot: Option<String>,
}

fn key_violation_message(table: &TableSchema) -> String {
    let columns = table.primary_key.iter();
    let columns = Vec::from_iter(columns.map(|column| format!("{}.{column}", table.name)));
    format!("{UNIQUE_VIOLATION}{}", columns.join(", "))
}

impl SqlitePartitionWriter {
    pub(crate) fn new(path: PathBuf, txn: TxnId, table: &TablePlan) -> SqlitePartitionWriter {
        SqlitePartitionWriter {
            path,
            unit: WorkUnit::Partition(txn.partition).to_string(),
            txn,
            insert: BatchInserter::new(table),
            table: table.clone(),
            key_violation: key_violation_message(&table.target),
            session: None,
            stage: SqliteWriterState::Idle,
            rows: 0,
            snapshot: None,
        }
    }

    fn expect_stage(&self, stage: SqliteWriterState, call: &str) -> Result<()> {
        if self.stage == stage {
            return Ok(());
        }
        let what = format!(
            "{}: {call} is not allowed in writer state {:?}",
            self.txn, self.stage
        );
        Err(Error::permanent(Code::Internal, what))
    }

    async fn open(&self) -> Result<SqliteSession> {
        SqliteSession::open_pooled(&self.path, Role::Target, OpenMode::Write, 2).await
    }

    /// Commits the raised fence and then opens the partition's transaction, so that older epochs
    /// stay fenced even if it rolls back.
    async fn try_begin(&mut self, session: &mut SqliteSession) -> Result<RecoveryOutcome> {
        let deadline = Instant::now() + Duration::from_millis(limits::BEGIN_DEADLINE_MS);
        for last in [false, true] {
            // An older epoch can only have a transaction that a live process holds open. Wait for
            // its write lock.
            let wait = deadline.saturating_duration_since(Instant::now());
            session.begin_write(wait.as_millis() as u64).await?;
            self.require_active_job(session).await?;
            if let Some(epoch) = metadata_tables::committed_epoch(session, &self.txn).await? {
                return Ok(RecoveryOutcome::Committed(epoch));
            }
            if !last {
                fault_injection::point(Fault::TargetBeforeFence).await?;
            }
            metadata_tables::raise_fence(session, &self.txn.job, &self.unit, self.txn.epoch)
                .await?;
            if !last {
                session.commit().await?;
                fault_injection::point(Fault::TargetAfterFence).await?;
            }
        }
        time_notation::sample(session, &mut self.table).await?;
        self.insert = BatchInserter::new(&self.table);
        Ok(RecoveryOutcome::Absent)
    }

    /// Fails if the job has ended on this target, so that a stale worker cannot write.
    async fn require_active_job(&self, session: &mut SqliteSession) -> Result<()> {
        if metadata_tables::tables_exist(session).await?
            && metadata_tables::has_job(session, &self.txn.job).await?
        {
            return Ok(());
        }
        let what = format!(
            "{}: the job's fence entry no longer exists, which means that the job has already \
             ended on this target",
            self.path.display()
        );
        Err(Error::permanent(Code::TargetRejected, what))
    }

    async fn try_load(&mut self, batch: RowBatch) -> Result<u64> {
        let Some(session) = &mut self.session else {
            return Err(Error::permanent(
                Code::Internal,
                "cannot load rows: the partition has no open transaction",
            ));
        };
        self.insert.run(session, Arc::new(batch)).await
    }

    async fn try_prepare(&mut self, loaded: &LoadSummary) -> Result<()> {
        if self.rows != loaded.digest.rows {
            let what = format!(
                "{}: {} rows were read from the source, but SQLite inserted {}",
                self.txn, loaded.digest.rows, self.rows
            );
            return Err(Error::permanent(Code::ValueChanged, what));
        }
        let Some(session) = &mut self.session else {
            return Err(Error::permanent(
                Code::Internal,
                "cannot prepare: the partition has no open transaction",
            ));
        };
        fault_injection::point(Fault::TargetBeforeBooks).await?;
        metadata_tables::confirm_fence(session, &self.txn.job, &self.unit, self.txn.epoch).await?;
        metadata_tables::insert_ledger_row(session, &self.txn, loaded, self.snapshot.as_deref())
            .await?;
        fault_injection::point(Fault::TargetAfterBooks).await
    }

    /// Returns whether the ledger shows this transaction as committed, using a new session.
    async fn is_in_ledger(&self) -> Result<bool> {
        let mut session = self.open().await?;
        let found = match metadata_tables::tables_exist(&mut session).await {
            Ok(true) => metadata_tables::committed_epoch(&mut session, &self.txn).await,
            Ok(false) => Ok(None),
            Err(error) => Err(error),
        };
        session.close().await;
        Ok(found? == Some(self.txn.epoch))
    }
}

#[async_trait]
impl TargetWriter for SqlitePartitionWriter {
    fn met_duplicate(&self, error: &Error) -> bool {
        let message = error.server_message();
        message.starts_with(UNIQUE_VIOLATION) && message != self.key_violation
    }

    async fn begin(&mut self, _decided: Option<Epoch>) -> Result<RecoveryOutcome> {
        self.expect_stage(SqliteWriterState::Idle, "begin")?;
        let mut session = self.open().await?;
        let name = &self.table.target.name;
        super::trigger_suppression::suppress_triggers(&mut session, &[name]).await?;
        let recovered = self.try_begin(&mut session).await;
        match recovered {
            Ok(RecoveryOutcome::Absent) => {
                self.session = Some(session);
                self.stage = SqliteWriterState::Loading;
            }
            _ => {
                // Ignore a failure here, because closing the connection also rolls back.
                let _ = session.rollback().await;
                session.close().await;
            }
        }
        recovered
    }

    async fn load(&mut self, batch: RowBatch) -> Result<()> {
        self.expect_stage(SqliteWriterState::Loading, "load")?;
        self.stage = SqliteWriterState::Poisoned;
        self.rows += self.try_load(batch).await?;
        self.stage = SqliteWriterState::Loading;
        Ok(())
    }

    fn note_snapshot(&mut self, snapshot: String) {
        self.snapshot = Some(snapshot);
    }

    async fn prepare(&mut self, loaded: LoadSummary) -> Result<()> {
        self.expect_stage(SqliteWriterState::Loading, "prepare")?;
        self.stage = SqliteWriterState::Poisoned;
        self.try_prepare(&loaded).await?;
        self.stage = SqliteWriterState::Prepared;
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        match self.stage {
            SqliteWriterState::Committed => return Ok(()),
            SqliteWriterState::Idle => {}
            SqliteWriterState::Loading | SqliteWriterState::Poisoned => {
                self.expect_stage(SqliteWriterState::Prepared, "commit")?
            }
            SqliteWriterState::Prepared => {
                let Some(session) = &mut self.session else {
                    return Err(Error::permanent(
                        Code::Internal,
                        "cannot commit: the partition has no open transaction",
                    ));
                };
                let committed = session.commit().await;
                let answer = fault_injection::point(Fault::TargetInDoubt).await;
                if let Err(error) = committed.and(answer) {
                    // The outcome is unknown. Close the connection so that it can no longer commit,
                    // then check the ledger.
                    self.rollback().await?;
                    self.stage = SqliteWriterState::Idle;
                    if !self.is_in_ledger().await? {
                        return Err(error);
                    }
                }
                self.stage = SqliteWriterState::Committed;
                if let Some(session) = self.session.take() {
                    session.close().await;
                }
                return Ok(());
            }
        }
        if self.is_in_ledger().await? {
            self.stage = SqliteWriterState::Committed;
            return Ok(());
        }
        let what = format!(
            "{}: the transaction was lost when the process holding it exited; the partition \
             must be copied again",
            self.txn
        );
        Err(Error::transient(Code::TargetRejected, what))
    }

    async fn rollback(&mut self) -> Result<()> {
        if let Some(mut session) = self.session.take() {
            // Ignore a failure here, because closing the connection also rolls back.
            let _ = session.rollback().await;
            session.close().await;
        }
        if self.stage != SqliteWriterState::Committed {
            self.stage = SqliteWriterState::Poisoned;
        }
        Ok(())
    }
}
