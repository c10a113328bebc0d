//! Writes one partition to SQLite in a single transaction: `BEGIN IMMEDIATE`, multi-row inserts,
//! the fence and ledger updates, and `COMMIT` after the coordinator's decision. SQLite has no
//! prepared transactions, so a process crash rolls the transaction back and the partition is copied
//! again under the next epoch.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use common::code::Code;
use common::epoch::{Epoch, TxnId, Unit};
use common::fault::Fault;
use common::limits;
use common::plan::{Loaded, TablePlan};
use common::schema::{Index, TableSchema};
use common::value::RowBatch;
use tokio::time::Instant;

use super::ddl::is_own;
use super::fence;
use super::insert::Insert;
use super::session::{Access, Session};
use crate::connector::{Error, Recovered, Result, Role, TargetWriter};
use crate::faults;

/// The state of a partition's transaction in the two-phase commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No transaction is open.
    Idle,
    Loading,
    Prepared,
    /// `COMMIT` succeeded, or the ledger shows that it did.
    Committed,
    /// An operation failed. Only `rollback` is allowed.
    Poisoned,
}

/// The [`TargetWriter`] for SQLite. Dropping it closes the connection and rolls back the open
/// transaction.
pub struct Writer {
    path: PathBuf,
    txn: TxnId,
    unit: String,
    insert: Insert,
    table: String,
    /// The error text that SQLite reports for a violation of each `UNIQUE` constraint of the table.
    duplicates: Vec<String>,
    session: Option<Session>,
    stage: Stage,
    rows: u64,
    snapshot: Option<String>,
}

fn duplicates(table: &TableSchema) -> Vec<String> {
    let words = |index: &Index| {
        let columns = index.columns.iter();
        let columns: Vec<String> = columns
            .map(|column| format!("{}.{}", table.name, column.name))
            .collect();
        format!("UNIQUE constraint failed: {}", columns.join(", "))
    };
    let clauses = table.indexes.iter().filter(|index| !is_own(index));
    clauses.map(words).collect()
}

impl Writer {
    pub fn new(path: PathBuf, txn: TxnId, table: &TablePlan) -> Writer {
        Writer {
            path,
            unit: Unit::Partition(txn.partition).to_string(),
            txn,
            insert: Insert::new(table),
            table: table.target.name.clone(),
            duplicates: duplicates(&table.target),
            session: None,
            stage: Stage::Idle,
            rows: 0,
            snapshot: None,
        }
    }

    fn expect_stage(&self, stage: Stage, call: &str) -> Result<()> {
        if self.stage == stage {
            return Ok(());
        }
        let what = format!("{}: {call} is not allowed in writer state {:?}", self.txn, self.stage);
        Err(Error::permanent(Code::Internal, what))
    }

    async fn open(&self) -> Result<Session> {
        Session::open(&self.path, Role::Target, Access::Write, 2).await
    }

    /// Commits the raised fence and then opens the partition's transaction, so that older epochs
    /// stay fenced even if it rolls back.
    async fn try_begin(&self, session: &mut Session) -> Result<Recovered> {
        let deadline = Instant::now() + Duration::from_millis(limits::BEGIN_DEADLINE_MS);
        for last in [false, true] {
            // An older epoch can only have a transaction that a live process holds open. Wait for
            // its write lock.
            let wait = deadline.saturating_duration_since(Instant::now());
            session.begin_write(wait.as_millis() as u64).await?;
            self.check_job(session).await?;
            if let Some(epoch) = fence::committed(session, &self.txn).await? {
                return Ok(Recovered::Committed(epoch));
            }
            if !last {
                faults::point(Fault::TargetBeforeFence).await?;
            }
            fence::raise(session, &self.txn.job, &self.unit, self.txn.epoch).await?;
            if !last {
                session.commit().await?;
                faults::point(Fault::TargetAfterFence).await?;
            }
        }
        Ok(Recovered::Absent)
    }

    /// Fails if the job has ended on this target, so that a stale worker cannot write.
    async fn check_job(&self, session: &mut Session) -> Result<()> {
        if fence::exists(session).await? && fence::knows(session, &self.txn.job).await? {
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
            return Err(Error::permanent(Code::Internal, "cannot load rows: the partition has no open transaction"));
        };
        self.insert.run(session, Arc::new(batch)).await
    }

    async fn try_prepare(&mut self, loaded: &Loaded) -> Result<()> {
        if self.rows != loaded.digest.rows {
            let what = format!(
                "{}: {} rows were read from the source, but SQLite inserted {}",
                self.txn, loaded.digest.rows, self.rows
            );
            return Err(Error::permanent(Code::ValueChanged, what));
        }
        let Some(session) = &mut self.session else {
            return Err(Error::permanent(Code::Internal, "cannot prepare: the partition has no open transaction"));
        };
        faults::point(Fault::TargetBeforeBooks).await?;
        fence::count(session, &self.txn.job, &self.unit, self.txn.epoch).await?;
        fence::record(session, &self.txn, loaded, self.snapshot.as_deref()).await?;
        faults::point(Fault::TargetAfterBooks).await
    }

    /// Returns whether the ledger shows this transaction as committed, using a new connection.
    async fn look(&self) -> Result<bool> {
        let mut session = self.open().await?;
        let found = match fence::exists(&mut session).await {
            Ok(true) => fence::committed(&mut session, &self.txn).await,
            Ok(false) => Ok(None),
            Err(error) => Err(error),
        };
        session.close().await;
        Ok(found? == Some(self.txn.epoch))
    }
}

#[async_trait]
impl TargetWriter for Writer {
    fn met_duplicate(&self, refused: &Error) -> bool {
        let is_said = |words: &String| refused.server_message() == words;
        self.duplicates.iter().any(is_said)
    }

    async fn begin(&mut self, _decided: Option<Epoch>) -> Result<Recovered> {
        self.expect_stage(Stage::Idle, "begin")?;
        let mut session = self.open().await?;
        super::triggers::quiet(&mut session, &[&self.table]).await?;
        let recovered = self.try_begin(&mut session).await;
        match recovered {
            Ok(Recovered::Absent) => {
                self.session = Some(session);
                self.stage = Stage::Loading;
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
        self.expect_stage(Stage::Loading, "load")?;
        self.stage = Stage::Poisoned;
        self.rows += self.try_load(batch).await?;
        self.stage = Stage::Loading;
        Ok(())
    }

    fn note_snapshot(&mut self, snapshot: String) {
        self.snapshot = Some(snapshot);
    }

    async fn prepare(&mut self, loaded: Loaded) -> Result<()> {
        self.expect_stage(Stage::Loading, "prepare")?;
        self.stage = Stage::Poisoned;
        self.try_prepare(&loaded).await?;
        self.stage = Stage::Prepared;
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        match self.stage {
            Stage::Committed => return Ok(()),
            Stage::Idle => {}
            Stage::Loading | Stage::Poisoned => self.expect_stage(Stage::Prepared, "commit")?,
            Stage::Prepared => {
                let Some(session) = &mut self.session else {
                    return Err(Error::permanent(Code::Internal, "cannot commit: the partition has no open transaction"));
                };
                let committed = session.commit().await;
                let answer = faults::point(Fault::TargetInDoubt).await;
                if let Err(error) = committed.and(answer) {
                    // The outcome is unknown. Close the connection so that it can no longer commit,
                    // then check the ledger.
                    self.rollback().await?;
                    self.stage = Stage::Idle;
                    if !self.look().await? {
                        return Err(error);
                    }
                }
                self.stage = Stage::Committed;
                if let Some(session) = self.session.take() {
                    session.close().await;
                }
                return Ok(());
            }
        }
        if self.look().await? {
            self.stage = Stage::Committed;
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
        if self.stage != Stage::Committed {
            self.stage = Stage::Poisoned;
        }
        Ok(())
    }
}
