//! Engine-independent SQL for Sterna's metadata tables on the target: fence, ledger and CDC
//! checkpoints. Each connector locates or creates the tables.
//!
//! A fence row records the epoch that may write, and is raised only after all older transactions
//! have ended. Every transaction *modifies* the row before it prepares, because MariaDB releases
//! shared locks at XA PREPARE and loses locks on unmodified rows in crash recovery (both measured).
//! A partition's fence row can be inserted only while the job has another one, so no worker can
//! start writing after the job has ended.

use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::id::{JobUid, PartitionNo};
use common::base::remedy::{Action, Remedy};
use common::cdc::Checkpoint;
use common::plan::LoadSummary;
use common::protocol::lease::{Epoch, TxnId};

use super::{RecoverySession, SessionId, StatementErrorKind, StatementResult};
use crate::api::change_stream_and_applier::{StoredCheckpoints, TABLE_PLAN_LANES};
use crate::shared::fault_injection;
use crate::{Error, Result};

/// The ledger's record of one loaded partition.
pub struct LedgerRow {
    pub partition: PartitionNo,
    pub loaded: LoadSummary,
    /// The source snapshot in which a table without a key was read.
    pub snapshot: Option<String>,
}

/// The quoted names of Sterna's metadata tables on a target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataTables {
    pub fence: String,
    pub ledger: String,
    /// The CDC checkpoint table. It does not exist in metadata created by older versions.
    pub checkpoints: String,
    /// Whether the metadata tables are in a dedicated database or schema.
    pub in_own_schema: bool,
}

/// The epoch and session that own, or want to own, a fence row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FenceClaim {
    pub epoch: Epoch,
    pub session: SessionId,
}

/// The result of an attempt to raise a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaiseOutcome {
    Done,
    /// The fence already has this higher epoch.
    Higher(Epoch),
    /// The job's metadata no longer exists on the target.
    MetadataMissing,
    /// An open or prepared transaction has locked the fence row.
    Locked,
}

/// Returns the error for a job whose metadata is missing on the target. This is expected for a
/// stale worker. For the current owner, it means that the metadata was removed externally and no
/// write is possible.
pub fn metadata_missing_error() -> Error {
    let what = "the job's metadata on the target (tables sterna.fence and sterna.ledger, or \
         sterna_fence and sterna_ledger) is missing or inaccessible: the job has ended, the \
         tables were dropped, or a privilege was revoked";
    let mut error = Error::permanent(Code::TargetRejected, what);
    let restart =
        Remedy::step("if the tables were dropped earlier, cancel the job").then(Action::Recreate);
    error.failure = error
        .failure
        .fix("if a privilege was revoked, grant it again and run the same command")
        .fix(
            "if the tables were dropped during CDC, cancel the job and start it again with --resync \
             (`follow.adopt` in the job file), which keeps the rows",
        )
        .remedy(restart);
    error
}

impl MetadataTables {
    /// The statement inserts nothing unless a fence row matches `owned`, so that a stale owner never
    /// waits for its successor's ledger rows.
    fn ledger_insert_sql<S: RecoverySession>(&self, owned: &str, rows: &[LedgerRow]) -> String {
        // Ledgers of older versions lack this column, and their jobs never record a snapshot.
        let has_snapshots = rows.iter().any(|row| row.snapshot.is_some());
        let values = |row: &LedgerRow| {
            let snapshot = match &row.snapshot {
                Some(snapshot) => format!(", {}", S::string_literal(snapshot)),
                None if has_snapshots => ", NULL".to_owned(),
                None => String::new(),
            };
            let LoadSummary { bytes, digest } = row.loaded;
            format!(
                "SELECT job, {}, epoch, {}, {bytes}, '{:032x}'{snapshot} FROM {} WHERE {owned}",
                row.partition.0, digest.rows, digest.sum, self.fence
            )
        };
        format!(
            "INSERT INTO {} (job, part, epoch, row_count, byte_count, digest{}) {}",
            self.ledger,
            if has_snapshots { ", snapshot" } else { "" },
            Vec::from_iter(rows.iter().map(values)).join(" UNION ALL ")
        )
    }

    /// Returns whether the fence table has any row for the job.
    pub async fn contains_job<S: RecoverySession>(
        &self,
        server: &mut S,
        job: &JobUid,
    ) -> StatementResult<bool> {
        let sql = format!(
            "SELECT unit FROM {} WHERE job = '{job}' LIMIT 1",
            self.fence
        );
        Ok(!server.query(&sql).await?.is_empty())
    }

    /// Returns whether the job has started copying any partition. From then on, a create task must
    /// not touch its tables.
    pub async fn has_partitions<S: RecoverySession>(
        &self,
        server: &mut S,
        job: &JobUid,
    ) -> StatementResult<bool> {
        let sql = format!(
            "SELECT unit FROM {} WHERE job = '{job}' AND unit LIKE 'p%' LIMIT 1",
            self.fence
        );
        Ok(!server.query(&sql).await?.is_empty())
    }

    /// Returns the owner recorded in the fence row of a work unit, such as `p7` or `t3`.
    pub(crate) async fn fence_owner<S: RecoverySession>(
        &self,
        server: &mut S,
        job: &JobUid,
        unit: &str,
    ) -> StatementResult<Option<FenceClaim>> {
        let sql = format!(
            "SELECT epoch, session, session_start FROM {} WHERE job = '{job}' AND unit = '{unit}'",
            self.fence
        );
        let rows = server.query(&sql).await?;
        Ok(rows.first().map(|row| parse_claim(row)))
    }

    /// Returns the epochs and sessions in the fence rows of the job's tasks.
    pub(crate) async fn task_owners<S: RecoverySession>(
        &self,
        server: &mut S,
        job: &JobUid,
    ) -> StatementResult<Vec<FenceClaim>> {
        let sql = format!(
            "SELECT DISTINCT epoch, session, session_start FROM {} WHERE job = '{job}' AND \
             unit LIKE 't%'",
            self.fence
        );
        let rows = server.query(&sql).await?;
        Ok(rows.iter().map(|row| parse_claim(row)).collect())
    }

    /// Returns the statement that inserts a work unit's fence row, provided that the job has another.
    pub(super) fn insert_fence_sql(&self, job: &JobUid, unit: &str, claim: FenceClaim) -> String {
        let (fence, SessionId { number, started }) = (&self.fence, claim.session);
        format!(
            "INSERT INTO {fence} SELECT '{job}', '{unit}', {}, 0, {number}, {started} FROM {fence} \
             AS other WHERE other.job = '{job}' LIMIT 1",
            claim.epoch.0
        )
    }

    /// Inserts a partition's fence row and reads the ledger, in one round trip. Returns false if
    /// either shows another owner, so that the partition needs recovery.
    pub(super) async fn claim_new_partition<S: RecoverySession>(
        &self,
        server: &mut S,
        txn: &TxnId,
        claim: FenceClaim,
    ) -> Result<bool> {
        let insert = self.insert_fence_sql(&txn.job, &txn.partition.to_string(), claim);
        match server
            .execute_together(&[insert, self.committed_epoch_sql(txn)])
            .await
        {
            Ok(outputs) => Ok(outputs[0].affected == 1 && outputs[1].rows.is_empty()),
            Err(failed) => match failed.kind {
                Some(StatementErrorKind::NoSuchTable) => Err(metadata_missing_error()),
                Some(StatementErrorKind::DuplicateKey | StatementErrorKind::LockWait) => Ok(false),
                None => Err(failed.error),
            },
        }
    }

    /// Returns the query for the epoch in which the transaction's partition was committed.
    pub fn committed_epoch_sql(&self, txn: &TxnId) -> String {
        let (ledger, job, partition) = (&self.ledger, &txn.job, txn.partition.0);
        format!("SELECT epoch FROM {ledger} WHERE job = '{job}' AND part = {partition}")
    }

    /// Raises a work unit's fence to `claim`, unless it is already higher. The job's first fence
    /// row is created only if `first` is true.
    pub async fn raise<S: RecoverySession>(
        &self,
        server: &mut S,
        job: &JobUid,
        unit: &str,
        claim: FenceClaim,
        first: bool,
    ) -> StatementResult<RaiseOutcome> {
        let raised = self.try_raise(server, job, unit, claim, first).await;
        match raised {
            Err(failed) if failed.kind == Some(StatementErrorKind::LockWait) => {
                Ok(RaiseOutcome::Locked)
            }
            Err(failed) if failed.kind == Some(StatementErrorKind::NoSuchTable) => {
                Ok(RaiseOutcome::MetadataMissing)
            }
            raised => raised,
        }
    }

    async fn try_raise<S: RecoverySession>(
        &self,
        server: &mut S,
        job: &JobUid,
        unit: &str,
        FenceClaim { epoch, session }: FenceClaim,
        first: bool,
    ) -> StatementResult<RaiseOutcome> {
        let fence = &self.fence;
        if self.fence_owner(server, job, unit).await?.is_none() {
            let insert = if first {
                format!("INSERT INTO {fence} VALUES ('{job}', '{unit}', 0, 0, 0, 0)")
            } else {
                self.insert_fence_sql(job, unit, FenceClaim::default())
            };
            match server.execute(&insert).await {
                Ok(0) => return Ok(RaiseOutcome::MetadataMissing),
                Err(failed) if failed.kind != Some(StatementErrorKind::DuplicateKey) => {
                    return Err(failed);
                }
                _ => {}
            }
        }
        let update = format!(
            "UPDATE {fence} SET epoch = {0}, session = {1}, session_start = {2} WHERE \
             job = '{job}' AND unit = '{unit}' AND epoch <= {0}",
            epoch.0, session.number, session.started
        );
        if server.execute(&update).await? == 1 {
            return Ok(RaiseOutcome::Done);
        }
        Ok(match self.fence_owner(server, job, unit).await? {
            Some(holder) => RaiseOutcome::Higher(holder.epoch),
            None => RaiseOutcome::MetadataMissing,
        })
    }

    /// Returns the epoch in which the transaction's partition was committed, according to the
    /// ledger.
    pub async fn committed_epoch<S: RecoverySession>(
        &self,
        server: &mut S,
        txn: &TxnId,
    ) -> StatementResult<Option<Epoch>> {
        let rows = server.query(&self.committed_epoch_sql(txn)).await?;
        Ok(rows.first().map(|row| Epoch(number_column(row, 0) as u32)))
    }

    /// Returns the number of committed partitions of a job, or `None` if the ledger was dropped.
    pub async fn ledger_rows<S: RecoverySession>(
        &self,
        server: &mut S,
        job: &JobUid,
    ) -> Result<Option<u64>> {
        let sql = format!("SELECT COUNT(*) FROM {} WHERE job = '{job}'", self.ledger);
        match server.query(&sql).await {
            Err(failed) if failed.kind == Some(StatementErrorKind::NoSuchTable) => Ok(None),
            rows => Ok(Some(number_column(&rows?.concat(), 0))),
        }
    }

    /// Runs the last statements of a partition's transaction: updates the fence row, which must
    /// still have this epoch, and inserts the ledger row.
    pub(crate) async fn record_partition<S: RecoverySession>(
        &self,
        server: &mut S,
        txn: &TxnId,
        rows: &[LedgerRow],
    ) -> Result<()> {
        fault_injection::point(Fault::TargetBeforeBooks).await?;
        let (job, unit) = (&txn.job, txn.partition.to_string());
        let owned = format!(
            "job = '{job}' AND unit = '{unit}' AND epoch = {}",
            txn.epoch.0
        );
        let update = format!("UPDATE {} SET n = n + 1 WHERE {owned}", self.fence);
        let insert = self.ledger_insert_sql::<S>(&owned, rows);
        let outputs = match server.execute_together(&[update, insert]).await {
            // The metadata tables were dropped, so the job has ended.
            Err(failed) if failed.kind == Some(StatementErrorKind::NoSuchTable) => {
                return Err(metadata_missing_error());
            }
            outputs => outputs?,
        };
        let (touched, inserted) = (outputs[0].affected, outputs[1].affected);
        if touched != 1 {
            let holder = self.fence_owner(server, job, &unit).await?;
            return Err(holder.map_or_else(metadata_missing_error, |held| {
                Error::fenced(held.epoch, txn.epoch)
            }));
        }
        if inserted != rows.len() as u64 {
            let what = format!(
                "transaction {txn}: the target did not insert the row into Sterna's ledger \
                 table"
            );
            return Err(Error::permanent(Code::TargetRejected, what));
        }
        fault_injection::point(Fault::TargetAfterBooks).await
    }

    /// Returns the job's CDC checkpoint, or `None` if it has none. The read is not fenced, so only
    /// observers may use it.
    pub async fn read_checkpoint<S: RecoverySession>(
        &self,
        server: &mut S,
        job: &JobUid,
    ) -> Result<Option<Checkpoint>> {
        let sql = format!(
            "SELECT lane, mark FROM {} WHERE job = '{job}' AND lane < {}",
            self.checkpoints, TABLE_PLAN_LANES.end
        );
        let rows = match server.query(&sql).await {
            Err(failed) if failed.kind == Some(StatementErrorKind::NoSuchTable) => return Ok(None),
            rows => rows?,
        };
        let lanes = rows.into_iter().filter_map(|row| {
            let mut cells = row.into_iter().flatten();
            Some((cells.next()?.parse().ok()?, cells.next()?))
        });
        StoredCheckpoints {
            lanes: lanes.collect(),
            ..StoredCheckpoints::default()
        }
        .checkpoint()
    }

    /// Returns the text stored for one of the job's lanes in the checkpoint table.
    pub async fn read_lane<S: RecoverySession>(
        &self,
        server: &mut S,
        job: &JobUid,
        lane: u32,
    ) -> StatementResult<Option<String>> {
        let sql = format!(
            "SELECT mark FROM {} WHERE job = '{job}' AND lane = {lane}",
            self.checkpoints
        );
        let rows = match server.query(&sql).await {
            Err(failed) if failed.kind == Some(StatementErrorKind::NoSuchTable) => return Ok(None),
            rows => rows?,
        };
        Ok(rows.into_iter().flatten().next().flatten())
    }

    /// Returns the texts that all jobs store in one lane of the checkpoint table.
    pub async fn read_lane_of_all_jobs<S: RecoverySession>(
        &self,
        server: &mut S,
        lane: u32,
    ) -> Result<Vec<String>> {
        let sql = format!("SELECT mark FROM {} WHERE lane = {lane}", self.checkpoints);
        match server.query(&sql).await {
            Err(failed) if failed.kind == Some(StatementErrorKind::NoSuchTable) => Ok(Vec::new()),
            rows => Ok(rows?.into_iter().flatten().flatten().collect()),
        }
    }

    /// Deletes the job's metadata rows, and drops the metadata tables if no other job uses them.
    pub async fn remove_job<S: RecoverySession>(
        &self,
        server: &mut S,
        job: &JobUid,
    ) -> StatementResult<()> {
        // Delete the fence before the checkpoints, so that no transaction can commit a new
        // checkpoint afterwards.
        for table in [&self.ledger, &self.fence, &self.checkpoints] {
            let sql = format!("DELETE FROM {table} WHERE job = '{job}'");
            match server.execute(&sql).await {
                Err(failed) if failed.kind != Some(StatementErrorKind::NoSuchTable) => {
                    return Err(failed);
                }
                _ => {}
            }
        }
        server.drop_metadata_tables(self).await
    }
}

fn parse_claim(row: &[Option<String>]) -> FenceClaim {
    FenceClaim {
        epoch: Epoch(number_column(row, 0) as u32),
        session: SessionId {
            number: number_column(row, 1),
            started: number_column(row, 2),
        },
    }
}

fn number_column(row: &[Option<String>], at: usize) -> u64 {
    row.get(at)
        .and_then(|cell| cell.as_deref()?.parse().ok())
        .unwrap_or(0)
}
