//! Applies CDC changes to a SQLite target. Rows and checkpoints are written in one fenced
//! transaction, which SQLite rolls back if the process dies. The session disables foreign keys and
//! triggers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::id::{Millis, TableNo};
use common::base::limits;
use common::cdc::Position;
use common::cdc::net_changes::TableChanges;
use common::plan::TablePlan;
use common::plan::scope::RowPredicate;
use common::row::batch::RowBatch;
use connector_base::api::change_stream_and_applier::{
    ApplierDdl, BatchResult, MissingRows, SpoolStore, StoredCheckpoints, SwapGuard,
};
use connector_base::api::foreign_key_row_search::RowSearch;
use connector_base::api::table_alteration::SchemaAlteration;
use connector_base::shared::fault_injection;
use connector_base::shared::recovery::row_updates::{self, PendingInserts};
use connector_base::{ApplierRequest, Error, Result, Role, TableSwap, TargetApplier};

pub(crate) use super::reload_table_swap::{drop_staging_tables, use_staging_tables};
use super::table_applier::SqliteTableApplier;
use super::update_target::SqliteUpdateTarget;
use super::{alter_table, foreign_key_row_lookup, reload_table_swap};
use crate::connection::session::{OpenMode, SqliteSession, args};
use crate::cutover::write_block_and_sequences;
use crate::load::{metadata_tables, time_notation, trigger_suppression};

/// Opens an applier session without modifying the database.
pub(crate) async fn open_applier(
    path: &Path,
    mut work: ApplierRequest,
) -> Result<Box<dyn TargetApplier>> {
    let mut session = SqliteSession::open(path, Role::Target, OpenMode::Write, 2).await?;
    for table in &mut work.tables {
        time_notation::sample(&mut session, table).await?;
    }
    let shapes = work.tables.iter().map(SqliteTableApplier::new).collect();
    Ok(Box::new(SqliteApplier {
        path: path.to_owned(),
        work,
        table_appliers: shapes,
        wide_appliers: BTreeMap::new(),
        postponed: PendingInserts::default(),
        session,
        schema_version: None,
        has_committed: false,
        bypasses_block: false,
        in_transaction: false,
        has_failed: false,
    }))
}

/// The [`TargetApplier`] for SQLite. Dropping it closes the connection and rolls back the open
/// transaction.
struct SqliteApplier {
    path: PathBuf,
    work: ApplierRequest,
    table_appliers: Vec<SqliteTableApplier>,
    /// The writers of rows with target-only columns, for the open transaction.
    wide_appliers: BTreeMap<TableNo, SqliteTableApplier>,
    postponed: PendingInserts,
    session: SqliteSession,
    /// The schema version for which the last transaction suppressed triggers.
    schema_version: Option<i64>,
    /// Whether that transaction committed, and so kept its temporary triggers.
    has_committed: bool,
    /// Whether the open transaction bypasses a write block.
    bypasses_block: bool,
    /// Whether a write transaction is open.
    in_transaction: bool,
    /// Whether an operation failed. Further writes are rejected because they would skip the
    /// rolled-back changes.
    has_failed: bool,
}

impl SqliteApplier {
    /// Runs DDL statements in one transaction.
    async fn run_ddl(&mut self, statements: &[String]) -> Result<()> {
        self.rollback().await?;
        self.begin_write().await?;
        let altered = async {
            // The fence prevents a stalled worker with an old epoch from running the DDL.
            self.confirm_fence().await?;
            self.work.current.still_ours().await?;
            // Foreign keys and views must follow a rename, unlike in a table swap.
            self.session
                .query("PRAGMA legacy_alter_table = OFF", args([]))
                .await?;
            for statement in statements {
                self.session.run(statement, args([])).await?;
            }
            Ok::<(), Error>(())
        };
        if let Err(error) = altered.await {
            self.rollback().await?;
            return Err(error);
        }
        self.commit_transaction().await
    }

    async fn begin_write(&mut self) -> Result<()> {
        if self.has_failed {
            let (lane, job) = (self.work.lane, &self.work.job);
            let what =
                format!("apply lane {lane} of job {job} cannot continue after an earlier error");
            return Err(Error::transient(Code::Internal, what));
        }
        if !self.in_transaction {
            let wait = limits::BEGIN_DEADLINE_MS;
            self.session.begin_write(wait).await?;
            self.in_transaction = true;
            self.wide_appliers.clear();
            self.postponed.end_transaction();
            self.suppress_triggers().await?;
            // A write block may have been installed since the last transaction.
            self.bypasses_block =
                write_block_and_sequences::begin_bypass(&mut self.session).await?;
        }
        Ok(())
    }

    /// A cutover creates and drops triggers of every kind while the applier is open.
    async fn suppress_triggers(&mut self) -> Result<()> {
        let sql = "PRAGMA schema_version";
        let version = self.session.query_i64(sql, args([])).await?;
        if std::mem::take(&mut self.has_committed) && version == self.schema_version {
            return Ok(());
        }
        self.schema_version = version;
        let tables = Vec::from_iter(
            self.work
                .tables
                .iter()
                .map(|table| table.target.name.as_str()),
        );
        trigger_suppression::suppress_triggers(&mut self.session, &tables).await
    }

    async fn commit_transaction(&mut self) -> Result<()> {
        if self.bypasses_block {
            write_block_and_sequences::end_bypass(&mut self.session).await?;
        }
        self.session.commit().await?;
        self.has_committed = true;
        self.in_transaction = false;
        Ok(())
    }

    /// Raises the fence and returns the stored checkpoints. The caller holds the write lock, so no
    /// older applier has an open transaction, and the fence rejects its later ones.
    async fn raise_fence(&mut self) -> Result<StoredCheckpoints> {
        let job = &self.work.job;
        let known = metadata_tables::tables_exist(&mut self.session).await?
            && metadata_tables::has_job(&mut self.session, job).await?;
        if !known {
            let what = format!(
                "{}: the job's fence entry no longer exists, which means that the job has \
                 already ended on this target",
                self.path.display()
            );
            return Err(Error::permanent(Code::TargetRejected, what));
        }
        fault_injection::point(Fault::TargetBeforeFence).await?;
        for (unit, epoch) in self.work.fence_rows() {
            metadata_tables::raise_fence(&mut self.session, job, &unit, epoch).await?;
        }
        // A target set up by an older Sterna version may lack some metadata tables.
        metadata_tables::create_tables(&mut self.session).await?;
        metadata_tables::read_checkpoints(&mut self.session, job).await
    }

    async fn confirm_fence(&mut self) -> Result<()> {
        for (unit, epoch) in self.work.fence_rows() {
            metadata_tables::confirm_fence(&mut self.session, &self.work.job, &unit, epoch).await?;
        }
        Ok(())
    }

    /// Rolls back and releases the write lock if `done` is an error. Returns `done`.
    async fn rollback_on_error<T, E>(
        &mut self,
        done: std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        if done.is_err() {
            // Ignore a failure here, because closing the connection also rolls back.
            let _ = self.session.rollback().await;
            self.in_transaction = false;
            self.has_failed = true;
        }
        done
    }

    async fn try_commit(&mut self, checkpoints: &[(u32, String)]) -> Result<()> {
        self.try_apply(Vec::new(), true).await?;
        fault_injection::point(Fault::TargetBeforeBooks).await?;
        let job = &self.work.job;
        for (lane, checkpoint) in checkpoints {
            metadata_tables::save_checkpoint(&mut self.session, job, *lane, checkpoint).await?;
        }
        self.confirm_fence().await?;
        fault_injection::point(Fault::TargetAfterBooks).await?;
        self.commit_transaction().await
    }

    async fn try_apply(
        &mut self,
        batch: Vec<TableChanges>,
        commits: bool,
    ) -> BatchResult<MissingRows> {
        let mut target = SqliteUpdateTarget::open(
            &mut self.session,
            &self.work.tables,
            &self.table_appliers,
            &mut self.wide_appliers,
            &batch,
        )
        .await?;
        row_updates::apply(&mut target, &mut self.postponed, batch, commits).await?;
        Ok(target.missing)
    }
}

#[async_trait]
impl TargetApplier for SqliteApplier {
    async fn begin(&mut self) -> Result<StoredCheckpoints> {
        self.begin_write().await?;
        let checkpoints = self.raise_fence().await?;
        self.commit_transaction().await?;
        fault_injection::point(Fault::TargetAfterFence).await?;
        Ok(checkpoints)
    }

    fn has_postponed_rows(&self) -> bool {
        !self.postponed.is_empty()
    }

    fn restrict(&mut self, table: TableNo, scope: RowPredicate) {
        if let Some(applier) = self.table_appliers.get_mut(table.0 as usize) {
            applier.restrict(&scope);
        }
    }

    async fn apply_changes(
        &mut self,
        batch: Vec<TableChanges>,
        checkpoints: Option<&[(u32, String)]>,
    ) -> BatchResult<MissingRows> {
        self.begin_write().await?;
        let applied = self.try_apply(batch, checkpoints.is_some()).await;
        self.rollback_on_error(applied).await
    }

    async fn search(&mut self, search: &RowSearch) -> Result<RowBatch> {
        self.begin_write().await?;
        let found =
            foreign_key_row_lookup::lookup_rows(&mut self.session, &self.work.tables, search).await;
        self.rollback_on_error(found).await
    }

    async fn commit(&mut self, checkpoints: &[(u32, String)]) -> Result<()> {
        self.begin_write().await?;
        let committed = self.try_commit(checkpoints).await;
        self.rollback_on_error(committed).await?;
        fault_injection::point(Fault::TargetInDoubt).await
    }

    async fn rollback(&mut self) -> Result<()> {
        if self.in_transaction {
            self.session.rollback().await?;
            self.in_transaction = false;
        }
        Ok(())
    }

    fn end_source_transaction(&mut self, _: &Position, _: Millis) {}

    async fn check_writable(&mut self) -> Result<()> {
        Ok(())
    }

    fn spool(&mut self) -> Option<&mut dyn SpoolStore> {
        None
    }

    fn ddl(&mut self) -> &mut dyn ApplierDdl {
        self
    }
}

#[async_trait]
impl ApplierDdl for SqliteApplier {
    async fn alteration_sql(&mut self, alteration: &SchemaAlteration) -> Result<Vec<String>> {
        alter_table::alteration_sql(&mut self.session, alteration).await
    }

    async fn alter_tables(&mut self, alteration: &SchemaAlteration) -> Result<()> {
        let statements = self.alteration_sql(alteration).await?;
        self.run_ddl(&statements).await?;
        for (plan, applier) in self.work.tables.iter_mut().zip(&mut self.table_appliers) {
            if let Some(altered) = alteration.new_plan(plan) {
                plan.clone_from(altered);
                time_notation::sample(&mut self.session, plan).await?;
                let before = std::mem::replace(applier, SqliteTableApplier::new(plan));
                applier.scope = before.scope;
            }
        }
        Ok(())
    }

    async fn swap_tables(&mut self, tables: &[TableSwap], guard: &dyn SwapGuard) -> Result<()> {
        self.rollback().await?;
        self.begin_write().await?;
        let exchanged = async {
            self.confirm_fence().await?;
            fault_injection::point(Fault::JoinMidway).await?;
            self.work.current.still_ours().await?;
            for swap in tables {
                if guard.covers(swap)
                    && reload_table_swap::is_pending(&mut self.session, swap).await?
                {
                    guard.check_locked(swap).await?;
                }
            }
            reload_table_swap::swap_tables(&mut self.session, tables, &self.work.tables).await
        };
        match exchanged.await {
            Ok(()) => self.commit_transaction().await,
            Err(error) => {
                self.rollback().await?;
                Err(error)
            }
        }
    }

    async fn detach(&mut self, _: &TablePlan) -> Result<()> {
        Ok(())
    }
}
