//! The engine-independent part of applying CDC changes: fencing, call order and checkpoints. Each
//! connector supplies the statements that write rows.
//!
//! Changes are applied exactly once. Rows and checkpoints commit in one transaction, which also
//! updates the fence row and requires it to still hold this applier's epoch **and** session. If a
//! commit is in doubt, the caller opens a new applier. Its `begin` raises the fence and waits for
//! the previous session to end before reading the checkpoints, so they reflect every transaction
//! that can ever commit.

mod update_target;

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::id::{Millis, PartitionNo, TableNo};
use common::cdc::Position;
use common::cdc::net_changes::TableChanges;
use common::plan::TablePlan;
use common::plan::scope::RowPredicate;
use common::row::batch::RowBatch;

use self::update_target::PipelineTarget;
use super::change_pipeline::statement::{PipelineSession, TableWriter};
use super::change_pipeline::{self, OnRejection, Transaction};
use super::metadata_tables::{FenceClaim, MetadataTables, RaiseOutcome, metadata_missing_error};
use super::row_updates::{self, PendingInserts};
use super::{
    RecoverySession, SessionId, StatementErrorKind, StatementResult, kill_session,
    recovery_deadline, wait_before_retry,
};
use crate::api::change_stream_and_applier::{
    ApplierDdl, ApplierRequest, BatchResult, MissingRows, SPOOL_ROWS, SpoolStore,
    StoredCheckpoints, SwapGuard, TableSwap, TargetApplier,
};
use crate::api::foreign_key_row_search::RowSearch;
use crate::api::table_alteration::SchemaAlteration;
use crate::shared::fault_injection;
use crate::{Error, Result};

/// The engine-specific operations for applying changes.
#[async_trait]
pub trait ApplyBackend: Send + Sync {
    type Session: PipelineSession;
    type Table: TableWriter<Session = Self::Session>;

    /// Opens a session and locates the metadata tables, if they exist.
    async fn connect(&self) -> Result<(Self::Session, Option<MetadataTables>)>;

    /// Configures the session for writing, after it has acquired the fence.
    async fn configure_session(&mut self, session: &mut Self::Session) -> Result<()>;

    /// Returns a writer for each of `tables`, using at most one round trip for all of them.
    async fn open_tables(
        &self,
        session: &mut Self::Session,
        tables: &[TableNo],
    ) -> Result<Vec<Self::Table>>;

    /// Prepares the reinsertion of rows. For each of `tables` that now has target-only columns,
    /// returns a writer of rows in which they follow the copied columns.
    async fn open_wide_tables(
        &self,
        session: &mut Self::Session,
        tables: &[TableNo],
    ) -> Result<Vec<(TableNo, Self::Table)>> {
        let _ = (session, tables);
        Ok(Vec::new())
    }

    /// Returns the matching target rows. See [`TargetApplier::search`].
    async fn search(&self, session: &mut Self::Session, search: &RowSearch) -> Result<RowBatch>;

    /// Returns the SQL expression added to the fence row's counter at commit. It must be positive
    /// on servers that skip updates which leave a row unchanged. The transaction wrote to `changed`.
    fn fence_increment(session: &Self::Session, changed: &[&Self::Table]) -> String {
        let _ = (session, changed);
        "1".to_owned()
    }

    /// Returns the session and the statements of [`ApplierDdl::alter_tables`], which it runs unless
    /// `is_preview`.
    async fn alter_tables(
        &mut self,
        session: Self::Session,
        alteration: &SchemaAlteration,
        is_preview: bool,
    ) -> Result<(Self::Session, Vec<String>)>;

    /// Swaps in staging tables and returns the session. See [`ApplierDdl::swap_tables`].
    async fn swap_tables(
        &mut self,
        session: Self::Session,
        tables: &[TableSwap],
        guard: &dyn SwapGuard,
    ) -> Result<Self::Session>;

    /// Detaches a table partition. See [`ApplierDdl::detach`].
    async fn detach(&mut self, session: &mut Self::Session, partition: &TablePlan) -> Result<()>;
}

/// The state of an applier's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ApplierState {
    /// The applier has not connected yet.
    Fresh,
    Ready,
    /// A transaction is open.
    Open,
    /// The open transaction has updated the fence and the checkpoints, and can only end.
    Checkpointed,
    /// An operation failed or was cancelled, so the applier is unusable.
    Poisoned,
}

/// A [`TargetApplier`] that adds fencing and checkpoints to an engine's apply operations.
pub struct FencedApplier<E: ApplyBackend> {
    engine: E,
    work: ApplierRequest,
    state: ApplierState,
    /// The session, the metadata tables, and the claim recorded in the fence row.
    connection: Option<(E::Session, MetadataTables, FenceClaim)>,
    /// The writers of the tables that have received changes.
    tables: BTreeMap<TableNo, E::Table>,
    /// See [`ApplyBackend::open_wide_tables`]. They last until the transaction ends.
    wide_tables: BTreeMap<TableNo, E::Table>,
    scopes: BTreeMap<TableNo, RowPredicate>,
    postponed: PendingInserts,
    transaction: Transaction,
    /// Tables modified in the open transaction.
    changed_tables: BTreeSet<TableNo>,
}

impl<E: ApplyBackend> FencedApplier<E> {
    pub fn new(engine: E, work: ApplierRequest) -> FencedApplier<E> {
        FencedApplier {
            engine,
            work,
            state: ApplierState::Fresh,
            connection: None,
            tables: BTreeMap::new(),
            wide_tables: BTreeMap::new(),
            scopes: BTreeMap::new(),
            postponed: PendingInserts::default(),
            transaction: Transaction::default(),
            changed_tables: BTreeSet::new(),
        }
    }

    /// Starts an operation if the applier is in one of the states `from`, and returns that state.
    /// The applier stays poisoned until the operation succeeds, which also covers a dropped future.
    fn begin_step(&mut self, from: &[ApplierState]) -> Result<ApplierState> {
        let stage = std::mem::replace(&mut self.state, ApplierState::Poisoned);
        if from.contains(&stage) {
            return Ok(stage);
        }
        let what = format!(
            "apply lane {} of job {} is unusable because an earlier operation failed",
            self.work.lane, self.work.job
        );
        Err(Error::transient(Code::Internal, what))
    }

    async fn run_alteration(
        &mut self,
        alteration: &SchemaAlteration,
        is_preview: bool,
    ) -> Result<Vec<String>> {
        self.begin_step(&[ApplierState::Ready])?;
        let Some((session, metadata, claim)) = self.connection.take() else {
            return Err(metadata_missing_error());
        };
        self.tables.clear();
        let (session, statements) = self
            .engine
            .alter_tables(session, alteration, is_preview)
            .await?;
        self.connection = Some((session, metadata, claim));
        self.state = ApplierState::Ready;
        Ok(statements)
    }

    /// Records that `batch` changes its tables, and opens the writers that are still missing.
    async fn register_tables(&mut self, batch: &[TableChanges]) -> Result<()> {
        let (session, ..) = self
            .connection
            .as_mut()
            .ok_or_else(metadata_missing_error)?;
        let mut tables: Vec<TableNo> = batch.iter().map(|changes| changes.net.table).collect();
        self.changed_tables.extend(&tables);
        tables.retain(|no| !self.tables.contains_key(no));
        if !tables.is_empty() {
            let writers = self.engine.open_tables(session, &tables).await?;
            for (no, mut writer) in tables.into_iter().zip(writers) {
                if let Some(scope) = self.scopes.get(&no) {
                    writer.restrict(scope);
                }
                self.tables.insert(no, writer);
            }
        }
        Ok(())
    }

    /// Returns the last statements of a transaction: the update of the fence row, then one for each
    /// checkpoint.
    fn checkpoint_statements(&self, checkpoints: &[(u32, String)]) -> Result<Vec<String>> {
        let (session, metadata, claim) = self
            .connection
            .as_ref()
            .ok_or_else(metadata_missing_error)?;
        let (job, unit) = (&self.work.job, self.work.unit());
        let changed: Vec<_> = self
            .changed_tables
            .iter()
            .map(|no| &self.tables[no])
            .collect();
        let increment = E::fence_increment(session, &changed);
        let mut statements = vec![format!(
            "UPDATE {} SET n = n + {increment} WHERE job = '{job}' AND unit = '{unit}' AND \
             epoch = {} AND session = {} AND session_start = {}",
            metadata.fence, claim.epoch.0, claim.session.number, claim.session.started
        )];
        for (lane, checkpoint) in checkpoints {
            statements.push(format!(
                "UPDATE {} SET mark = {} WHERE job = '{job}' AND lane = {lane}",
                metadata.checkpoints,
                E::Session::string_literal(checkpoint)
            ));
        }
        Ok(statements)
    }

    /// Checks the row `counts` of [`Self::checkpoint_statements`]. Fails if the applier has lost the
    /// fence, and inserts the checkpoints that have no row yet.
    async fn confirm_checkpoints(
        &mut self,
        checkpoints: &[(u32, String)],
        counts: &[u64],
    ) -> Result<()> {
        let (session, metadata, claim) = self
            .connection
            .as_mut()
            .ok_or_else(metadata_missing_error)?;
        let (job, unit) = (&self.work.job, self.work.unit());
        if counts.first() != Some(&1) {
            let held = metadata
                .fence_owner(session, job, &unit)
                .await?
                .ok_or_else(metadata_missing_error)?;
            if held.epoch > claim.epoch {
                return Err(Error::fenced(held.epoch, claim.epoch));
            }
            let what = format!("another session has taken over work unit {unit} of job {job}");
            return Err(Error::transient(Code::InDoubt, what));
        }
        for (at, (lane, checkpoint)) in checkpoints.iter().enumerate() {
            if counts.get(at + 1) == Some(&1) {
                continue;
            }
            let insert = format!(
                "INSERT INTO {} (job, lane, mark) VALUES ('{job}', {lane}, {})",
                metadata.checkpoints,
                E::Session::string_literal(checkpoint)
            );
            if session.execute(&insert).await? != 1 {
                let what = format!(
                    "the target did not store the CDC checkpoint of work unit {unit} of job \
                     {job}"
                );
                return Err(Error::permanent(Code::TargetRejected, what));
            }
        }
        fault_injection::point(Fault::TargetAfterBooks).await
    }

    /// Runs a statement on the job's spool rows from `from` to before `below`, without the fence.
    /// `statement` receives the table and its `WHERE` clause.
    async fn query_spool(
        &mut self,
        (from, below): (u32, u32),
        statement: impl FnOnce(String) -> String,
    ) -> Result<Vec<Vec<Option<String>>>> {
        let state = self.begin_step(&[ApplierState::Fresh, ApplierState::Ready])?;
        let (session, metadata, _) = match &mut self.connection {
            Some(connection) => connection,
            unopened => {
                let (session, metadata) = self.engine.connect().await?;
                let metadata = metadata.ok_or_else(metadata_missing_error)?;
                unopened.insert((session, metadata, FenceClaim::default()))
            }
        };
        let rows = format!(
            "{} WHERE job = '{}' AND lane >= {from} AND lane < {below}",
            metadata.checkpoints, self.work.job
        );
        let found = session.query(&statement(rows)).await?;
        self.state = state;
        Ok(found)
    }

    /// Ends the open transaction, if any, with `statement`.
    async fn end_transaction(&mut self, statement: &str) -> Result<()> {
        self.changed_tables.clear();
        self.wide_tables.clear();
        self.postponed.end_transaction();
        if std::mem::take(&mut self.transaction).is_open
            && let Some((session, ..)) = &mut self.connection
        {
            session.execute(statement).await?;
        }
        Ok(())
    }
}

/// Raises the additional fence rows of an applier whose token has saturated. See
/// [`ApplierRequest::fence_rows`].
async fn raise_overflow_rows<S: RecoverySession>(
    server: &mut S,
    metadata: &MetadataTables,
    work: &ApplierRequest,
) -> Result<()> {
    for (unit, epoch) in work.fence_rows().into_iter().skip(1) {
        let session = SessionId::default();
        let claim = FenceClaim { epoch, session };
        match metadata
            .raise(server, &work.job, &unit, claim, false)
            .await?
        {
            RaiseOutcome::Done => {}
            RaiseOutcome::Higher(held) => return Err(Error::fenced(held, epoch)),
            RaiseOutcome::MetadataMissing => return Err(metadata_missing_error()),
            RaiseOutcome::Locked => {
                let what = format!("the target's fence row of work unit {unit} is locked");
                return Err(Error::transient(Code::TargetRejected, what));
            }
        }
    }
    Ok(())
}

/// Takes ownership of an apply lane. If the previous session has locked the fence row, its
/// transaction is about to commit or is hung; that session is terminated and the claim is retried.
async fn claim_lane<S: RecoverySession>(
    server: &mut S,
    metadata: &MetadataTables,
    work: &ApplierRequest,
) -> Result<FenceClaim> {
    let (deadline, unit) = (recovery_deadline(), work.unit());
    let claim = FenceClaim {
        epoch: work.fence_rows()[0].1,
        session: server.id().await?,
    };
    loop {
        let before = metadata.fence_owner(server, &work.job, &unit).await?;
        if let Some(held) = before.filter(|held| held.epoch > claim.epoch) {
            return Err(Error::fenced(held.epoch, claim.epoch));
        }
        let raised = metadata
            .raise(server, &work.job, &unit, claim, false)
            .await?;
        if let Some(before) = before {
            kill_session(server, before.session, deadline).await?;
        }
        match raised {
            RaiseOutcome::Done => return Ok(claim),
            RaiseOutcome::Higher(held) => return Err(Error::fenced(held, claim.epoch)),
            RaiseOutcome::MetadataMissing => return Err(metadata_missing_error()),
            RaiseOutcome::Locked => {
                wait_before_retry(deadline, || {
                    format!(
                        "timed out waiting for the lock on the target's fence row of work unit \
                     {unit}"
                    )
                })
                .await?;
            }
        }
    }
}

async fn read_checkpoints<S: RecoverySession>(
    server: &mut S,
    metadata: &MetadataTables,
    work: &ApplierRequest,
) -> StatementResult<StoredCheckpoints> {
    let (job, mut stored) = (&work.job, StoredCheckpoints::default());
    let lanes = format!(
        "SELECT lane, mark FROM {0} WHERE job = '{job}' AND lane < {1} UNION ALL \
         SELECT lane, mark FROM {0} WHERE job = '{job}' AND lane BETWEEN {2} AND {3}",
        metadata.checkpoints,
        SPOOL_ROWS.start,
        SPOOL_ROWS.end,
        u32::MAX
    );
    for row in server.query(&lanes).await? {
        if let [Some(lane), Some(checkpoint)] = row.as_slice() {
            let lane = lane.parse().unwrap_or_default();
            stored.lanes.insert(lane, checkpoint.clone());
        }
    }
    let snapshots = format!(
        "SELECT part, snapshot FROM {} WHERE job = '{job}' AND snapshot IS NOT NULL",
        metadata.ledger
    );
    for row in server.query(&snapshots).await? {
        if let [Some(part), Some(snapshot)] = row.as_slice() {
            let part = PartitionNo(part.parse().unwrap_or_default());
            stored.snapshots.insert(part, snapshot.clone());
        }
    }
    Ok(stored)
}

#[async_trait]
impl<E: ApplyBackend> TargetApplier for FencedApplier<E> {
    async fn begin(&mut self) -> Result<StoredCheckpoints> {
        self.begin_step(&[ApplierState::Fresh, ApplierState::Ready])?;
        let (mut session, metadata) = self.engine.connect().await?;
        let metadata = metadata.ok_or_else(metadata_missing_error)?;
        raise_overflow_rows(&mut session, &metadata, &self.work).await?;
        let claim = claim_lane(&mut session, &metadata, &self.work).await?;
        // A newer owner with the same saturated token may have started in between.
        raise_overflow_rows(&mut session, &metadata, &self.work).await?;
        let checkpoints = match read_checkpoints(&mut session, &metadata, &self.work).await {
            Err(failed) if failed.kind == Some(StatementErrorKind::NoSuchTable) => {
                return Err(metadata_missing_error());
            }
            checkpoints => checkpoints?,
        };
        self.engine.configure_session(&mut session).await?;
        self.connection = Some((session, metadata, claim));
        self.state = ApplierState::Ready;
        Ok(checkpoints)
    }

    fn has_postponed_rows(&self) -> bool {
        !self.postponed.is_empty()
    }

    fn restrict(&mut self, table: TableNo, scope: RowPredicate) {
        self.scopes.insert(table, scope);
    }

    async fn apply_changes(
        &mut self,
        batch: Vec<TableChanges>,
        checkpoints: Option<&[(u32, String)]>,
    ) -> BatchResult<MissingRows> {
        self.begin_step(&[ApplierState::Ready, ApplierState::Open])?;
        self.register_tables(&batch).await?;
        let mut trailing = Vec::new();
        if let Some(checkpoints) = checkpoints {
            fault_injection::point(Fault::TargetBeforeBooks).await?;
            trailing = self.checkpoint_statements(checkpoints)?;
        }
        let (session, ..) = self
            .connection
            .as_mut()
            .ok_or_else(metadata_missing_error)?;
        let mut target = PipelineTarget {
            engine: &self.engine,
            session,
            transaction: &mut self.transaction,
            tables: &self.tables,
            wide_tables: &mut self.wide_tables,
            scopes: &self.scopes,
            trailing: &trailing,
            trailing_counts: Vec::new(),
            missing: MissingRows::new(),
        };
        row_updates::apply(
            &mut target,
            &mut self.postponed,
            batch,
            checkpoints.is_some(),
        )
        .await?;
        let (missing, counts) = (target.missing, target.trailing_counts);
        self.state = match checkpoints {
            Some(checkpoints) => {
                self.confirm_checkpoints(checkpoints, &counts).await?;
                ApplierState::Checkpointed
            }
            None => ApplierState::Open,
        };
        Ok(missing)
    }

    async fn search(&mut self, search: &RowSearch) -> Result<RowBatch> {
        let stage = self.begin_step(&[ApplierState::Ready, ApplierState::Open])?;
        let (session, ..) = self
            .connection
            .as_mut()
            .ok_or_else(metadata_missing_error)?;
        let found = self.engine.search(session, search).await?;
        self.state = stage;
        Ok(found)
    }

    async fn commit(&mut self, checkpoints: &[(u32, String)]) -> Result<()> {
        if self.state != ApplierState::Checkpointed {
            self.apply_changes(Vec::new(), Some(checkpoints)).await?;
        }
        self.begin_step(&[ApplierState::Checkpointed])?;
        self.end_transaction("COMMIT").await?;
        fault_injection::point(Fault::TargetInDoubt).await?;
        self.state = ApplierState::Ready;
        Ok(())
    }

    async fn check_writable(&mut self) -> Result<()> {
        // A read-only server rejects a locking read, even of no rows.
        let select = |rows| format!("SELECT lane FROM {rows} FOR UPDATE");
        self.query_spool((0, 0), select).await.map(drop)
    }

    async fn rollback(&mut self) -> Result<()> {
        self.begin_step(&[
            ApplierState::Ready,
            ApplierState::Open,
            ApplierState::Checkpointed,
        ])?;
        self.end_transaction("ROLLBACK").await?;
        self.state = ApplierState::Ready;
        Ok(())
    }

    fn end_source_transaction(&mut self, _: &Position, _: Millis) {}

    fn spool(&mut self) -> Option<&mut dyn SpoolStore> {
        Some(self)
    }

    fn ddl(&mut self) -> &mut dyn ApplierDdl {
        self
    }
}

#[async_trait]
impl<E: ApplyBackend> SpoolStore for FencedApplier<E> {
    async fn append(&mut self, no: u32, text: &str) -> Result<()> {
        self.begin_step(&[ApplierState::Ready, ApplierState::Open])?;
        let (session, metadata, _) =
            { self.connection.as_mut() }.ok_or_else(metadata_missing_error)?;
        let insert = format!(
            "INSERT INTO {} (job, lane, mark) VALUES ('{}', {no}, '{text}')",
            metadata.checkpoints, self.work.job
        );
        change_pipeline::apply::<E::Table>(
            session,
            &mut self.transaction,
            Vec::new(),
            &[insert],
            OnRejection::Diagnose,
        )
        .await?;
        self.state = ApplierState::Open;
        Ok(())
    }

    async fn read(&mut self, from: u32) -> Result<Option<(u32, String)>> {
        let select = |rows| format!("SELECT lane, mark FROM {rows} ORDER BY lane LIMIT 1");
        let rows = self.query_spool((from, SPOOL_ROWS.end), select).await?;
        let mut cells = rows.into_iter().flatten().flatten();
        Ok(cells
            .next()
            .and_then(|no| no.parse().ok())
            .zip(cells.next()))
    }

    async fn trim(&mut self, below: u32) -> Result<()> {
        let delete = |rows| format!("DELETE FROM {rows}");
        self.query_spool((SPOOL_ROWS.start, below), delete)
            .await
            .map(drop)
    }
}

#[async_trait]
impl<E: ApplyBackend> ApplierDdl for FencedApplier<E> {
    async fn alteration_sql(&mut self, alteration: &SchemaAlteration) -> Result<Vec<String>> {
        if self.state == ApplierState::Fresh {
            // A preview writes nothing, so it needs no fence.
            let (session, _) = self.engine.connect().await?;
            return Ok(self.engine.alter_tables(session, alteration, true).await?.1);
        }
        self.run_alteration(alteration, true).await
    }

    async fn alter_tables(&mut self, alteration: &SchemaAlteration) -> Result<()> {
        self.run_alteration(alteration, false).await.map(drop)
    }

    async fn swap_tables(&mut self, tables: &[TableSwap], guard: &dyn SwapGuard) -> Result<()> {
        self.begin_step(&[ApplierState::Ready])?;
        let Some((session, metadata, claim)) = self.connection.take() else {
            return Err(metadata_missing_error());
        };
        self.work.current.still_ours().await?;
        let session = self.engine.swap_tables(session, tables, guard).await?;
        self.connection = Some((session, metadata, claim));
        self.state = ApplierState::Ready;
        Ok(())
    }

    async fn detach(&mut self, partition: &TablePlan) -> Result<()> {
        self.begin_step(&[ApplierState::Ready])?;
        let (session, ..) = self
            .connection
            .as_mut()
            .ok_or_else(metadata_missing_error)?;
        self.work.current.still_ours().await?;
        self.engine.detach(session, partition).await?;
        self.state = ApplierState::Ready;
        Ok(())
    }
}
