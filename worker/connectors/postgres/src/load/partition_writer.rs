//! Loads one partition into the target with COPY, in a single transaction. The shared
//! [`TwoPhaseWriter`] handles step order and recovery.
//!
//! If the server allows prepared transactions, the transaction is prepared and any worker can
//! commit it. With `max_prepared_transactions = 0`, it stays open until the commit decision and is
//! lost with its session. Any error makes the writer unusable, because a failed transaction would
//! answer PREPARE and COMMIT with success.

use std::sync::Arc;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::JobUid;
use common::base::limits;
use common::plan::TablePlan;
use common::protocol::lease::TxnId;
use common::row::batch::RowBatch;
use common::state::Decision;
use connector_base::shared::recovery::RecoverySession;
use connector_base::shared::recovery::metadata_tables::MetadataTables;
use connector_base::shared::recovery::two_phase_writer::{LoadBackend, TwoPhaseWriter};
use connector_base::{BatchSize, Error, Result, Role};
use tokio::time::Instant;

use super::copy_in::{CopyIn, CopyInSpec, ShortCopyPolicy};
use super::text_to_binary::{self, BinaryConverter};
use super::{metadata_tables, prepared_transaction_recovery};
use crate::connection::copy_format::column_codec;
use crate::connection::copy_format::text_copy::CopyField;
use crate::connection::quote::{idents, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};

impl CopyInSpec {
    /// Creates a text-format COPY for a table. CDC changes always use this format.
    pub fn new(host: &PgEndpoint, plan: &TablePlan) -> CopyInSpec {
        let rows = plan.rows().copied_columns();
        let fields: Vec<CopyField> = plan
            .target
            .copied_columns()
            .zip(rows)
            .map(|(column, row)| CopyField {
                name: column.name.clone(),
                shape: column_codec::codec_for(column, &row.canonical, plan.form),
            })
            .collect();
        let names = idents(fields.iter().map(|field| field.name.as_str()));
        let relation = qualified(
            host.schema_of(plan.target.schema.as_deref()),
            &plan.target.name,
        );
        // An empty column list is a syntax error.
        let list = if names.is_empty() {
            String::new()
        } else {
            format!(" ({names})")
        };
        CopyInSpec {
            table: plan.target.full_name(),
            statement: format!("COPY {relation}{list} FROM STDIN"),
            relation,
            fields,
            binary: false,
        }
    }

    /// Creates the COPY for the bulk load, in the binary format if the plan selects it.
    fn for_bulk_load(host: &PgEndpoint, plan: &TablePlan) -> CopyInSpec {
        let load = CopyInSpec::new(host, plan);
        if plan.binary {
            load.into_binary()
        } else {
            load
        }
    }

    fn into_binary(mut self) -> CopyInSpec {
        self.statement.push_str(" (FORMAT binary)");
        self.binary = true;
        self
    }

    /// Disables triggers and foreign key checks for this session, and returns whether it did.
    /// Triggers could modify rows, and foreign keys would impose a table order. They stay enabled
    /// if the table has a deferrable unique constraint, whose check is a trigger and would be
    /// disabled too (measured).
    async fn try_disable_triggers(&self, session: &mut PgSession) -> bool {
        let relation = quote_literal(&self.relation);
        let sql = format!(
            "SELECT set_config('session_replication_role', 'replica', false) WHERE NOT EXISTS \
             (SELECT FROM pg_constraint WHERE condeferrable AND contype IN ('p', 'u', 'x') AND \
             conrelid IN (SELECT relid FROM pg_partition_tree({relation}::regclass) UNION ALL \
             SELECT {relation}::regclass))"
        );
        // Without the privilege to change the setting, triggers fire as defined.
        matches!(session.row(&sql).await, Ok(Some(_)))
    }

    async fn has_foreign_keys(&self, session: &mut PgSession) -> Result<bool> {
        let relation = quote_literal(&self.relation);
        let sql = format!(
            "SELECT '1' FROM pg_catalog.pg_constraint WHERE contype = 'f' AND \
             conrelid = to_regclass({relation}) LIMIT 1"
        );
        Ok(session.row(&sql).await?.is_some())
    }

    /// Sends a batch through the COPY in progress, or starts a new one.
    async fn send_batch(
        self: &Arc<CopyInSpec>,
        session: &mut PgSession,
        copy: Option<CopyIn>,
        batch: RowBatch,
    ) -> Result<Option<CopyIn>> {
        if batch.columns() != self.fields.len() {
            let (actual, expected) = (batch.columns(), self.fields.len());
            let what = format!(
                "table {}: a row has {actual} values, expected {expected}",
                self.table
            );
            return Err(Error::permanent(Code::Internal, what));
        }
        let copy = match copy {
            Some(copy) => copy,
            None => CopyIn::begin(session, self)?,
        };
        copy.send_batch(session, batch).await
    }

    /// Loads one batch in its own COPY statement. Fails unless every row is inserted.
    pub async fn load_batch(
        self: &Arc<CopyInSpec>,
        session: &mut PgSession,
        batch: RowBatch,
    ) -> Result<()> {
        match self.send_batch(session, None, batch).await? {
            Some(copy) => copy.finish(session).await,
            None => Ok(()),
        }
    }
}

/// The loader of one partition into a PostgreSQL target table.
pub struct PostgresLoader {
    host: PgEndpoint,
    job: JobUid,
    load: Arc<CopyInSpec>,
    /// The converter and statement for sending text rows in the binary format. Cleared at the first
    /// value that only the server can parse.
    binary: Option<(BinaryConverter, Arc<CopyInSpec>)>,
    /// The COPY in progress, which owns the session's connection.
    copy: Option<CopyIn>,
    portion: BatchSize,
    /// The policy for short statements under throttling. `None` if foreign keys are checked at the
    /// end of each statement, because a row may reference a later one.
    short_copies: Option<ShortCopyPolicy>,
}

impl PostgresLoader {
    /// Converts a batch to the binary format if possible, and returns it with the matching COPY
    /// statement.
    fn encode_batch(&mut self, batch: RowBatch) -> (Arc<CopyInSpec>, RowBatch) {
        let is_small = batch.bytes() <= text_to_binary::BATCH_BYTES_MAX;
        if let Some((packing, load)) = self.binary.as_ref().filter(|_| is_small) {
            if let Some(packed) = packing.convert(&batch) {
                return (Arc::clone(load), packed);
            }
            self.binary = None;
        }
        (Arc::clone(&self.load), batch)
    }
}

pub fn open_writer(
    host: &PgEndpoint,
    txn: TxnId,
    table: &TablePlan,
) -> TwoPhaseWriter<PostgresLoader> {
    let copying = PostgresLoader {
        host: host.clone(),
        job: txn.job.clone(),
        load: Arc::new(CopyInSpec::for_bulk_load(host, table)),
        binary: None,
        copy: None,
        portion: BatchSize::default(),
        short_copies: None,
    };
    TwoPhaseWriter::new(copying, txn)
}

/// Opens a target session for writing, and locates the metadata tables if they exist.
pub async fn connect_target(host: &PgEndpoint) -> Result<(PgSession, Option<MetadataTables>)> {
    let mut session = host.open(Role::Target, PgPurpose::Load).await?;
    let metadata = metadata_tables::find(&mut session, host).await?;
    Ok((session, metadata))
}

/// Returns whether the server allows prepared transactions.
fn supports_prepare(session: &PgSession) -> bool {
    session.server.max_prepared_transactions > 0
}

#[async_trait]
impl LoadBackend for PostgresLoader {
    type Session = PgSession;

    async fn connect(&mut self) -> Result<(PgSession, Option<MetadataTables>)> {
        let mut session = self.host.open_for_job(&self.job, PgPurpose::Load).await?;
        // Do not pool this session: the partition's next owner terminates the session recorded in
        // the fence, whatever it is doing by then.
        session.may_be_killed = true;
        let metadata = metadata_tables::find(&mut session, &self.host).await?;
        Ok((session, metadata))
    }

    async fn open(&mut self, session: &mut PgSession, _txn: &TxnId) -> Result<()> {
        let is_quiet = self.load.try_disable_triggers(session).await;
        if is_quiet || !self.load.has_foreign_keys(session).await? {
            self.short_copies = Some(ShortCopyPolicy::default());
        }
        if !self.load.binary {
            let CopyInSpec {
                relation, fields, ..
            } = &*self.load;
            let packing = BinaryConverter::for_table(session, relation, fields).await;
            let load = || Arc::new(CopyInSpec::clone(&self.load).into_binary());
            self.binary = packing.map(|packing| (packing, load()));
        }
        session.run("BEGIN").await?;
        Ok(())
    }

    fn set_batch_size(&mut self, portion: BatchSize) {
        self.portion = portion;
    }

    async fn load(&mut self, session: &mut PgSession, batch: RowBatch) -> Result<()> {
        let (load, batch) = self.encode_batch(batch);
        if let Some(other) = self.copy.take_if(|copy| !copy.uses_spec(&load)) {
            other.finish(session).await?;
        }
        let started = self.copy.is_none().then(Instant::now);
        self.copy = load.send_batch(session, self.copy.take(), batch).await?;
        if let Some(short) = self
            .short_copies
            .as_mut()
            .filter(|_| self.portion.is_small())
            && short.should_end(started.map(|started| started.elapsed()))
            && let Some(copy) = self.copy.take()
        {
            copy.finish(session).await?;
        }
        Ok(())
    }

    async fn check(&mut self, session: &mut PgSession) -> Result<()> {
        if let Some(copy) = self.copy.take() {
            copy.finish(session).await?;
        }
        // Check deferred constraints now, so that a violation is found before the commit decision.
        let check = "SET CONSTRAINTS ALL IMMEDIATE";
        session
            .run_within(check, limits::TRANSFER_DEADLINE_MS)
            .await?;
        Ok(())
    }

    async fn prepare(&mut self, session: &mut PgSession, txn: &TxnId) -> Result<()> {
        if !supports_prepare(session) {
            return Ok(());
        }
        let prepare = format!(
            "PREPARE TRANSACTION {}",
            prepared_transaction_recovery::gid_literal(txn)
        );
        session
            .run_within(&prepare, limits::BEGIN_DEADLINE_MS)
            .await?;
        if !prepared_transaction_recovery::list_prepared(session)
            .await?
            .contains(txn)
        {
            let what =
                format!("transaction {txn}: the target rolled it back instead of preparing it");
            return Err(Error::transient(Code::TargetRejected, what));
        }
        Ok(())
    }

    async fn commit(
        &mut self,
        session: &mut PgSession,
        metadata: &MetadataTables,
        txn: &TxnId,
    ) -> bool {
        let is_committed = if supports_prepare(session) {
            matches!(session.end_prepared(txn, Decision::Commit).await, Ok(true))
        } else {
            let commit = session.run_within("COMMIT", limits::BEGIN_DEADLINE_MS);
            commit.await.is_ok()
                && matches!(metadata.committed_epoch(session, txn).await, Ok(Some(epoch)) if epoch == txn.epoch)
        };
        session.may_be_killed = !is_committed;
        is_committed
    }

    async fn rollback(&mut self, session: &mut PgSession, txn: &TxnId) -> bool {
        let rollback = session.run_within("ROLLBACK", limits::BEGIN_DEADLINE_MS);
        if rollback.await.is_err() {
            return false;
        }
        match prepared_transaction_recovery::list_prepared(session).await {
            Ok(listed) if !listed.contains(txn) => true,
            Ok(_) => matches!(session.end_prepared(txn, Decision::Abort).await, Ok(true)),
            Err(_) => false,
        }
    }

    fn lost_transaction_error(&self, session: &PgSession, txn: &TxnId) -> Error {
        if supports_prepare(session) {
            let what = format!("transaction {txn} is neither committed nor prepared on the target");
            return Error::transient(Code::InDoubt, what);
        }
        let what = format!(
            "transaction {txn} was lost when its session ended, because the target has \
             max_prepared_transactions = 0; the partition must be copied again"
        );
        Error::transient(Code::TargetRejected, what)
    }
}
