//! Writes one partition to the target in an XA transaction. The shared `TwoPhaseWriter` orders the
//! steps and handles recovery. Galera has no XA, so there the transaction stays open until the
//! commit decision and is lost with its session.
//!
//! `LOAD DATA LOCAL` reports changed or skipped rows only as warnings, even in strict mode, and
//! MariaDB allows `XA PREPARE` after a failed statement. Row and warning counts are therefore
//! checked after every load, and any error makes the writer unusable.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::JobUid;
use common::base::id::PartitionNo;
use common::base::limits;
use common::plan::TablePlan;
use common::protocol::lease::Decision;
use common::protocol::lease::TxnId;
use common::row::batch::RowBatch;
use connector_base::shared::recovery::RecoverySession;
use connector_base::shared::recovery::metadata_tables::MetadataTables;
use connector_base::shared::recovery::two_phase_writer::{LoadBackend, TwoPhaseWriter};
use connector_base::{BatchSize, Error, Result, Role};

use super::batch_coalescing::BatchCoalescer;
use super::{BulkInsert, MysqlTableLoader, metadata_tables, prepared_transaction_recovery};
use crate::connection::galera;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};

/// Size up to which a batch of a grouped table is sent with `INSERT`, which takes one round trip
/// less than `LOAD DATA`.
const SMALL_BATCH_BYTES: usize = 128 << 10;

/// The target server and table loaders of one transaction.
pub(crate) struct XaPartitionLoader {
    host: MysqlHost,
    job: JobUid,
    loaders: Vec<MysqlTableLoader>,
    /// Index of the table that is being loaded.
    current: usize,
    /// The bulk `INSERT` prepared on the load session, if supported.
    bulk: Option<BulkInsert>,
    coalescer: BatchCoalescer,
}

pub(crate) fn open_writer(
    host: &MysqlHost,
    txn: TxnId,
    tables: &[(PartitionNo, TablePlan)],
) -> TwoPhaseWriter<XaPartitionLoader> {
    let branch = XaPartitionLoader {
        host: host.clone(),
        job: txn.job.clone(),
        loaders: tables
            .iter()
            .map(|(_, table)| MysqlTableLoader::new(&host.database, table, &[]))
            .collect(),
        current: 0,
        bulk: None,
        coalescer: BatchCoalescer::default(),
    };
    TwoPhaseWriter::new(branch, txn, tables.iter().map(|(no, _)| *no).collect())
}

/// Opens a load session on the target and locates the metadata tables, if they exist.
pub(crate) async fn connect_target(
    host: &MysqlHost,
) -> Result<(MysqlSession, Option<MetadataTables>)> {
    let mut session = host.open(Role::Target, SessionUse::Load).await?;
    let metadata = metadata_tables::find_metadata(&mut session, &host.database).await?;
    Ok((session, metadata))
}

impl XaPartitionLoader {
    async fn send(&mut self, session: &mut MysqlSession, batch: RowBatch) -> Result<()> {
        let loader = &self.loaders[self.current];
        let is_small = self.loaders.len() > 1
            && batch.bytes() <= SMALL_BATCH_BYTES
            && session.info.max_allowed_packet >= 8 * SMALL_BATCH_BYTES;
        match &mut self.bulk {
            Some(bulk) => {
                loader
                    .load_bulk(bulk, session, batch, self.coalescer.is_active())
                    .await
            }
            None if is_small => loader.load_small_batch(session, batch).await,
            None => loader.load_batch(session, batch).await,
        }
    }
}

#[async_trait]
impl LoadBackend for XaPartitionLoader {
    type Session = MysqlSession;

    fn is_duplicate(&self, refused: &Error) -> bool {
        crate::error::is_duplicate_key(refused)
    }

    async fn connect(&mut self) -> Result<(MysqlSession, Option<MetadataTables>)> {
        let mut session = self.host.open_for_job(&self.job, SessionUse::Load).await?;
        // Until the commit, the partition's next owner may kill the session recorded in the fence.
        session.may_be_killed = true;
        let metadata = metadata_tables::find_metadata(&mut session, &self.host.database).await?;
        Ok((session, metadata))
    }

    async fn open(&mut self, session: &mut MysqlSession, txn: &TxnId) -> Result<()> {
        self.loaders[0].configure_session(session).await?;
        galera::enable_streaming_replication(session).await?;
        // For a group's small tables, a bulk statement would not repay the round trips to prepare it.
        if let [loader] = &self.loaders[..]
            && !self.host.no_infile
        {
            self.bulk = loader.prepare_bulk(session).await?;
        }
        let begin = if session.info.galera {
            "START TRANSACTION".to_owned()
        } else {
            format!(
                "XA START {}",
                prepared_transaction_recovery::xid_literal(txn)
            )
        };
        session.run(&begin).await?;
        Ok(())
    }

    fn set_batch_size(&mut self, batch_size: BatchSize) {
        self.coalescer.start(batch_size);
    }

    async fn load(&mut self, session: &mut MysqlSession, batch: RowBatch) -> Result<()> {
        let loader = &self.loaders[self.current];
        let ready = self.coalescer.push(session, loader, batch).await?;
        for batch in ready {
            self.send(session, batch).await?;
        }
        Ok(())
    }

    async fn next_table(&mut self, session: &mut MysqlSession) -> Result<()> {
        self.check(session).await?;
        self.loaders[self.current].restore_session(session).await?;
        self.current += 1;
        self.loaders[self.current].configure_session(session).await
    }

    async fn check(&mut self, session: &mut MysqlSession) -> Result<()> {
        if let Some(batch) = self.coalescer.take() {
            self.send(session, batch).await?;
        }
        Ok(())
    }

    async fn prepare(&mut self, session: &mut MysqlSession, txn: &TxnId) -> Result<()> {
        if session.info.galera {
            return Ok(());
        }
        let xid = prepared_transaction_recovery::xid_literal(txn);
        let statements = [format!("XA END {xid}"), format!("XA PREPARE {xid}")];
        session.execute_together(&statements).await?;
        Ok(())
    }

    async fn commit(
        &mut self,
        session: &mut MysqlSession,
        metadata: &MetadataTables,
        txn: &TxnId,
    ) -> bool {
        let is_committed = if session.info.galera {
            let statements = ["COMMIT".to_owned(), metadata.committed_epoch_sql(txn)];
            let outputs = session.execute_together(&statements).await;
            outputs.is_ok_and(|outputs| outputs[1].rows.concat() == [Some(txn.epoch.0.to_string())])
        } else {
            matches!(session.end_prepared(txn, Decision::Commit).await, Ok(true))
        };
        session.may_be_killed = !is_committed;
        is_committed
    }

    async fn rollback(&mut self, session: &mut MysqlSession, txn: &TxnId) -> bool {
        if session.info.galera {
            let rollback = session.run_with_timeout("ROLLBACK", limits::BEGIN_DEADLINE_MS);
            return rollback.await.is_ok();
        }
        let xid = prepared_transaction_recovery::xid_literal(txn);
        // XA END fails if the transaction has already ended. Only the result of XA ROLLBACK
        // matters.
        let _ = session.run(&format!("XA END {xid}")).await;
        let rollback = format!("XA ROLLBACK {xid}");
        let ended = session.run_with_timeout(&rollback, limits::BEGIN_DEADLINE_MS);
        ended.await.is_ok()
    }

    fn lost_transaction_error(&self, session: &MysqlSession, txn: &TxnId) -> Error {
        if session.info.galera {
            let what = format!(
                "transaction {txn} was rolled back because its session ended or it conflicted \
                 with another Galera node; the partition must be copied again"
            );
            return Error::transient(Code::TargetRejected, what);
        }
        let what = format!("transaction {txn} is neither committed nor prepared on the target");
        Error::transient(Code::InDoubt, what)
    }
}
