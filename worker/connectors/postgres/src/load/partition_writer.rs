//! Loads a partition or a group of small tables with COPY, in a single transaction. The shared
//! [`TwoPhaseWriter`] handles step order and recovery.
//!
//! If the server allows prepared transactions, the transaction is prepared and any worker can
//! commit it. With `max_prepared_transactions = 0`, it stays open until the commit decision and is
//! lost with its session. Any error makes the writer unusable, because a failed transaction would
//! answer PREPARE and COMMIT with success.

use std::sync::Arc;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::{JobUid, PartitionNo};
use common::base::limits;
use common::plan::TablePlan;
use common::protocol::lease::Decision;
use common::protocol::lease::TxnId;
use common::row::batch::RowBatch;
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
use crate::error::OUT_OF_MEMORY;

impl CopyInSpec {
    /// Creates a text-format COPY for a table. CDC changes always use this format.
    pub(crate) fn new(host: &PgEndpoint, plan: &TablePlan) -> CopyInSpec {
        let rows = plan.rows().copied_columns();
        let fields: Vec<CopyField> = plan
            .target
            .copied_columns()
            .zip(rows)
            .map(|(column, row)| CopyField {
                name: column.name.clone(),
                shape: column_codec::input_codec(column, &row.canonical, plan.form),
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
    pub(crate) async fn load_batch(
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

/// Disables triggers, which could modify rows, and foreign key checks, which would impose a table
/// order.
const DISABLE_TRIGGERS: &str = "SET session_replication_role = replica";

/// A table of the transaction, with the constraints that determine how it is loaded.
struct LoadedTable {
    load: Arc<CopyInSpec>,
    /// The check of a deferrable unique constraint is a trigger, so triggers must stay enabled.
    has_deferrable_key: bool,
    has_foreign_keys: bool,
}

/// The loader of one transaction's tables.
pub(crate) struct PostgresLoader {
    host: PgEndpoint,
    job: JobUid,
    tables: Vec<LoadedTable>,
    /// Index of the table that is being loaded.
    current: usize,
    /// Without the privilege to disable them, triggers fire as defined.
    may_disable_triggers: bool,
    triggers_disabled: bool,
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
    async fn read_constraints(&mut self, session: &mut PgSession) -> Result<()> {
        let names = self
            .tables
            .iter()
            .map(|table| quote_literal(&table.load.relation));
        let sql = format!(
            "SELECT EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE condeferrable AND contype IN \
             ('p', 'u', 'x') AND conrelid = ANY (ARRAY(SELECT relid::oid FROM \
             pg_partition_tree(r.id)) || r.id::oid))::text, EXISTS (SELECT FROM \
             pg_catalog.pg_constraint WHERE contype = 'f' AND conrelid = r.id)::text \
             FROM unnest(ARRAY[{}]) WITH ORDINALITY t(name, n), to_regclass(t.name) r(id) ORDER BY n",
            Vec::from_iter(names).join(", ")
        );
        for (table, row) in self.tables.iter_mut().zip(session.rows(&sql).await?) {
            let is_true = |at: usize| row.get(at).and_then(Option::as_deref) == Some("true");
            (table.has_deferrable_key, table.has_foreign_keys) = (is_true(0), is_true(1));
        }
        Ok(())
    }

    /// Enables or disables triggers as the current table requires.
    async fn begin_table(&mut self, session: &mut PgSession) -> Result<()> {
        let table = &self.tables[self.current];
        let disable = self.may_disable_triggers && !table.has_deferrable_key;
        if disable != self.triggers_disabled {
            let enable = "RESET session_replication_role";
            session
                .run(if disable { DISABLE_TRIGGERS } else { enable })
                .await?;
            self.triggers_disabled = disable;
        }
        self.short_copies = (disable || !table.has_foreign_keys).then(ShortCopyPolicy::default);
        Ok(())
    }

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
        (Arc::clone(&self.tables[self.current].load), batch)
    }
}

pub(crate) fn open_writer(
    host: &PgEndpoint,
    txn: TxnId,
    tables: &[(PartitionNo, TablePlan)],
) -> TwoPhaseWriter<PostgresLoader> {
    let loaded = tables.iter().map(|(_, table)| LoadedTable {
        load: Arc::new(CopyInSpec::for_bulk_load(host, table)),
        has_deferrable_key: false,
        has_foreign_keys: false,
    });
    let copying = PostgresLoader {
        host: host.clone(),
        job: txn.job.clone(),
        tables: loaded.collect(),
        current: 0,
        may_disable_triggers: false,
        triggers_disabled: false,
        binary: None,
        copy: None,
        portion: BatchSize::default(),
        short_copies: None,
    };
    TwoPhaseWriter::new(copying, txn, tables.iter().map(|(no, _)| *no).collect())
}

/// Opens a target session for writing, and locates the metadata tables if they exist.
pub(crate) async fn connect_target(
    host: &PgEndpoint,
) -> Result<(PgSession, Option<MetadataTables>)> {
    let mut session = host.open(Role::Target, PgPurpose::Load).await?;
    session.use_database_zone().await?;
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

    fn is_duplicate(&self, refused: &Error) -> bool {
        crate::error::is_duplicate_key(refused)
    }

    async fn connect(&mut self) -> Result<(PgSession, Option<MetadataTables>)> {
        let mut session = self.host.open_for_job(&self.job, PgPurpose::Load).await?;
        // Do not pool this session: the partition's next owner terminates the session recorded in
        // the fence, whatever it is doing by then.
        session.may_be_killed = true;
        session.use_database_zone().await?;
        let metadata = metadata_tables::find(&mut session, &self.host).await?;
        Ok((session, metadata))
    }

    async fn open(&mut self, session: &mut PgSession, _txn: &TxnId) -> Result<()> {
        self.read_constraints(session).await?;
        // For a group's small tables, conversion would not repay the lookup of their types.
        if let [LoadedTable { load, .. }] = &self.tables[..]
            && !load.binary
        {
            let packing = BinaryConverter::for_table(session, &load.relation, &load.fields).await;
            let load = || Arc::new(CopyInSpec::clone(load).into_binary());
            self.binary = packing.map(|packing| (packing, load()));
        }
        // If SET fails, the server skips BEGIN.
        let begin = format!("{DISABLE_TRIGGERS}; BEGIN");
        self.may_disable_triggers = session.run(&begin).await.is_ok();
        self.triggers_disabled = self.may_disable_triggers;
        if !self.may_disable_triggers {
            session.run("BEGIN").await?;
        }
        self.begin_table(session).await
    }

    async fn next_table(&mut self, session: &mut PgSession) -> Result<()> {
        if let Some(copy) = self.copy.take() {
            copy.finish(session).await?;
        }
        self.current += 1;
        self.begin_table(session).await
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
        // PREPARE TRANSACTION does that itself.
        if supports_prepare(session) {
            return Ok(());
        }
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
        let gid = prepared_transaction_recovery::gid_literal(txn);
        let statements = [
            format!("PREPARE TRANSACTION {gid}"),
            format!("SELECT 1 FROM pg_catalog.pg_prepared_xacts WHERE gid = {gid}"),
        ];
        let outputs = session
            .run_statements(&statements, limits::TRANSFER_DEADLINE_MS)
            .await;
        if let Err(failed) = &outputs
            && failed.sqlstate == OUT_OF_MEMORY
        {
            self.host.pool.record_refusal(&failed.error);
        }
        if outputs?[1].rows.is_empty() {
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
            let statements = [
                "COMMIT".to_owned(),
                metadata.committed_epoch_sql(txn),
                session.cleanup_sql().to_owned(),
            ];
            let outputs = session
                .run_statements(&statements, limits::BEGIN_DEADLINE_MS)
                .await;
            outputs.is_ok_and(|outputs| outputs[1].rows.concat() == [Some(txn.epoch.0.to_string())])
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
