//! Loads one partition into the target with COPY, in a single transaction. The shared [`Writer`]
//! handles step order and recovery.
//!
//! If the server allows prepared transactions, the transaction is prepared and any worker can
//! commit it. With `max_prepared_transactions = 0`, it stays open until the commit decision and is
//! lost with its session. Any error makes the writer unusable, because a failed transaction would
//! answer PREPARE and COMMIT with success.

use std::sync::Arc;

use async_trait::async_trait;
use common::code::Code;
use common::epoch::TxnId;
use common::id::JobUid;
use common::limits;
use common::plan::TablePlan;
use common::state::Decision;
use common::value::RowBatch;
use tokio::time::Instant;

use super::copyin::{CopyIn, Load, Short};
use super::copytext::Field;
use super::packed::{self, Packing};
use super::quote::{idents, qualified, text};
use super::session::{Duty, Host, Session};
use super::{fence, prepared, types};
use crate::connector::recovery::Server;
use crate::connector::recovery::books::Books;
use crate::connector::recovery::writer::{Loader, Writer};
use crate::connector::{Error, Portion, Result, Role};

impl Load {
    /// Creates a text-format COPY for a table. CDC changes always use this format.
    pub fn new(host: &Host, plan: &TablePlan) -> Load {
        let rows = plan.rows().copied_columns();
        let fields: Vec<Field> = plan
            .target
            .copied_columns()
            .zip(rows)
            .map(|(column, row)| Field {
                name: column.name.clone(),
                shape: types::shape(column, &row.canonical, plan.form),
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
        Load {
            table: plan.target.full_name(),
            copy: format!("COPY {relation}{list} FROM STDIN"),
            relation,
            fields,
            binary: false,
        }
    }

    /// Creates the COPY for the bulk load, in the binary format if the plan selects it.
    fn copying(host: &Host, plan: &TablePlan) -> Load {
        let load = Load::new(host, plan);
        if plan.binary { load.packed() } else { load }
    }

    fn packed(mut self) -> Load {
        self.copy.push_str(" (FORMAT binary)");
        self.binary = true;
        self
    }

    /// Disables triggers and foreign key checks for this session, and returns whether it did.
    /// Triggers could modify rows, and foreign keys would impose a table order. They stay enabled
    /// if the table has a deferrable unique constraint, whose check is a trigger and would be
    /// disabled too (measured).
    async fn quiet(&self, session: &mut Session) -> bool {
        let relation = text(&self.relation);
        let sql = format!(
            "SELECT set_config('session_replication_role', 'replica', false) WHERE NOT EXISTS \
             (SELECT FROM pg_constraint WHERE condeferrable AND contype IN ('p', 'u', 'x') AND \
             conrelid IN (SELECT relid FROM pg_partition_tree({relation}::regclass) UNION ALL \
             SELECT {relation}::regclass))"
        );
        // Without the privilege to change the setting, triggers fire as defined.
        matches!(session.row(&sql).await, Ok(Some(_)))
    }

    async fn has_foreign_keys(&self, session: &mut Session) -> Result<bool> {
        let relation = text(&self.relation);
        let sql = format!(
            "SELECT '1' FROM pg_catalog.pg_constraint WHERE contype = 'f' AND \
             conrelid = to_regclass({relation}) LIMIT 1"
        );
        Ok(session.row(&sql).await?.is_some())
    }

    /// Sends a batch through the COPY in progress, or starts a new one.
    async fn add(
        self: &Arc<Load>,
        session: &mut Session,
        copy: Option<CopyIn>,
        batch: RowBatch,
    ) -> Result<Option<CopyIn>> {
        if batch.columns() != self.fields.len() {
            let (given, wanted) = (batch.columns(), self.fields.len());
            let what = format!("table {}: a row has {given} values, expected {wanted}", self.table);
            return Err(Error::permanent(Code::Internal, what));
        }
        let copy = match copy {
            Some(copy) => copy,
            None => CopyIn::begin(session, self)?,
        };
        copy.add(session, batch).await
    }

    /// Loads one batch in its own COPY statement. Fails unless every row is inserted.
    pub async fn run(self: &Arc<Load>, session: &mut Session, batch: RowBatch) -> Result<()> {
        match self.add(session, None, batch).await? {
            Some(copy) => copy.end(session).await,
            None => Ok(()),
        }
    }
}

/// The loader of one partition into a PostgreSQL target table.
pub struct Copying {
    host: Host,
    job: JobUid,
    load: Arc<Load>,
    /// The converter and statement for sending text rows in the binary format. Cleared at the first
    /// value that only the server can parse.
    packed: Option<(Packing, Arc<Load>)>,
    /// The COPY in progress, which owns the session's connection.
    copy: Option<CopyIn>,
    portion: Portion,
    /// The policy for short statements under throttling. `None` if foreign keys are checked at the
    /// end of each statement, because a row may reference a later one.
    short: Option<Short>,
}

impl Copying {
    /// Converts a batch to the binary format if possible, and returns it with the matching COPY
    /// statement.
    fn sent(&mut self, batch: RowBatch) -> (Arc<Load>, RowBatch) {
        let is_small = batch.bytes() <= packed::BATCH_BYTES_MAX;
        if let Some((packing, load)) = self.packed.as_ref().filter(|_| is_small) {
            if let Some(packed) = packing.pack(&batch) {
                return (Arc::clone(load), packed);
            }
            self.packed = None;
        }
        (Arc::clone(&self.load), batch)
    }
}

pub fn open(host: &Host, txn: TxnId, table: &TablePlan) -> Writer<Copying> {
    let copying = Copying {
        host: host.clone(),
        job: txn.job.clone(),
        load: Arc::new(Load::copying(host, table)),
        packed: None,
        copy: None,
        portion: Portion::default(),
        short: None,
    };
    Writer::new(copying, txn)
}

/// Opens a target session for writing, and locates the metadata tables if they exist.
pub async fn connect(host: &Host) -> Result<(Session, Option<Books>)> {
    let mut session = host.open(Role::Target, Duty::Load).await?;
    let books = fence::find(&mut session, host).await?;
    Ok((session, books))
}

/// Returns whether the server allows prepared transactions.
fn durable(session: &Session) -> bool {
    session.facts.max_prepared_transactions > 0
}

#[async_trait]
impl Loader for Copying {
    type Session = Session;

    async fn connect(&mut self) -> Result<(Session, Option<Books>)> {
        let mut session = self.host.open_for(&self.job, Duty::Load).await?;
        // Do not pool this session: the partition's next owner terminates the session recorded in
        // the fence, whatever it is doing by then.
        session.is_sought = true;
        let books = fence::find(&mut session, &self.host).await?;
        Ok((session, books))
    }

    async fn open(&mut self, session: &mut Session, _txn: &TxnId) -> Result<()> {
        let is_quiet = self.load.quiet(session).await;
        if is_quiet || !self.load.has_foreign_keys(session).await? {
            self.short = Some(Short::default());
        }
        if !self.load.binary {
            let Load {
                relation, fields, ..
            } = &*self.load;
            let packing = Packing::find(session, relation, fields).await;
            let load = || Arc::new(Load::clone(&self.load).packed());
            self.packed = packing.map(|packing| (packing, load()));
        }
        session.run("BEGIN").await?;
        Ok(())
    }

    fn keep_to(&mut self, portion: Portion) {
        self.portion = portion;
    }

    async fn load(&mut self, session: &mut Session, batch: RowBatch) -> Result<()> {
        let (load, batch) = self.sent(batch);
        if let Some(other) = self.copy.take_if(|copy| !copy.is_by(&load)) {
            other.end(session).await?;
        }
        let began = self.copy.is_none().then(Instant::now);
        self.copy = load.add(session, self.copy.take(), batch).await?;
        if let Some(short) = self.short.as_mut().filter(|_| self.portion.is_small())
            && short.ends(began.map(|began| began.elapsed()))
            && let Some(copy) = self.copy.take()
        {
            copy.end(session).await?;
        }
        Ok(())
    }

    async fn check(&mut self, session: &mut Session) -> Result<()> {
        if let Some(copy) = self.copy.take() {
            copy.end(session).await?;
        }
        // Check deferred constraints now, so that a violation is found before the commit decision.
        let check = "SET CONSTRAINTS ALL IMMEDIATE";
        session
            .run_within(check, limits::TRANSFER_DEADLINE_MS)
            .await?;
        Ok(())
    }

    async fn prepare(&mut self, session: &mut Session, txn: &TxnId) -> Result<()> {
        if !durable(session) {
            return Ok(());
        }
        let prepare = format!("PREPARE TRANSACTION {}", prepared::gid(txn));
        session
            .run_within(&prepare, limits::BEGIN_DEADLINE_MS)
            .await?;
        if !prepared::list(session).await?.contains(txn) {
            let what = format!("transaction {txn}: the target rolled it back instead of preparing it");
            return Err(Error::transient(Code::TargetRejected, what));
        }
        Ok(())
    }

    async fn commit(&mut self, session: &mut Session, books: &Books, txn: &TxnId) -> bool {
        let is_committed = if durable(session) {
            matches!(session.end(txn, Decision::Commit).await, Ok(true))
        } else {
            let commit = session.run_within("COMMIT", limits::BEGIN_DEADLINE_MS);
            commit.await.is_ok()
                && matches!(books.committed(session, txn).await, Ok(Some(epoch)) if epoch == txn.epoch)
        };
        session.is_sought = !is_committed;
        is_committed
    }

    async fn rollback(&mut self, session: &mut Session, txn: &TxnId) -> bool {
        let rollback = session.run_within("ROLLBACK", limits::BEGIN_DEADLINE_MS);
        if rollback.await.is_err() {
            return false;
        }
        match prepared::list(session).await {
            Ok(listed) if !listed.contains(txn) => true,
            Ok(_) => matches!(session.end(txn, Decision::Abort).await, Ok(true)),
            Err(_) => false,
        }
    }

    fn lost(&self, session: &Session, txn: &TxnId) -> Error {
        if durable(session) {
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
