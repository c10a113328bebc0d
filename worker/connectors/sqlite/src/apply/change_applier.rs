//! Applies CDC changes to a SQLite target. Rows and checkpoints are written in one fenced
//! transaction, which SQLite rolls back if the process dies. The session disables foreign keys and
//! triggers.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::limits;
use common::cdc::net_changes::{NetChanges, RowPatch};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use connector_base::api::change_stream_and_applier::StoredCheckpoints;
use connector_base::api::foreign_key_row_search::RowSearch;
use connector_base::shared::fault_injection;
use connector_base::{ApplierRequest, Error, Result, Role, TableSwap, TargetApplier};

pub use super::reload_table_swap::{drop_staging_tables, use_staging_tables};
use super::table_applier::SqliteTableApplier;
use super::{alter_table, foreign_key_row_lookup, reload_table_swap};
use crate::connection::session::{OpenMode, SqliteSession, args};
use crate::cutover::write_block_and_sequences;
use crate::load::{metadata_tables, trigger_suppression};

/// Opens an applier session without modifying the database.
pub async fn open_applier(path: &Path, work: ApplierRequest) -> Result<Box<dyn TargetApplier>> {
    let mut session = SqliteSession::open(path, Role::Target, OpenMode::Write, 2).await?;
    let tables = work.tables.iter().map(|plan| plan.target.name.as_str());
    trigger_suppression::suppress_triggers(&mut session, &tables.collect::<Vec<_>>()).await?;
    let shapes = work.tables.iter().map(SqliteTableApplier::new).collect();
    Ok(Box::new(SqliteApplier {
        path: path.to_owned(),
        work,
        table_appliers: shapes,
        session,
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
    session: SqliteSession,
    /// Whether the open transaction bypasses a write block.
    bypasses_block: bool,
    /// Whether a write transaction is open.
    in_transaction: bool,
    /// Whether an operation failed. Further writes are rejected because they would skip the
    /// rolled-back changes.
    has_failed: bool,
}

impl SqliteApplier {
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
            // A write block may have been installed since the last transaction.
            self.bypasses_block =
                write_block_and_sequences::begin_bypass(&mut self.session).await?;
        }
        Ok(())
    }

    async fn commit_transaction(&mut self) -> Result<()> {
        if self.bypasses_block {
            write_block_and_sequences::end_bypass(&mut self.session).await?;
        }
        self.session.commit().await?;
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
    async fn rollback_on_error<T>(&mut self, done: Result<T>) -> Result<T> {
        if done.is_err() {
            // Ignore a failure here, because closing the connection also rolls back.
            let _ = self.session.rollback().await;
            self.in_transaction = false;
            self.has_failed = true;
        }
        done
    }

    async fn try_commit(&mut self, checkpoints: &[(u32, String)]) -> Result<()> {
        fault_injection::point(Fault::TargetBeforeBooks).await?;
        let job = &self.work.job;
        for (lane, checkpoint) in checkpoints {
            metadata_tables::save_checkpoint(&mut self.session, job, *lane, checkpoint).await?;
        }
        self.confirm_fence().await?;
        fault_injection::point(Fault::TargetAfterBooks).await?;
        self.commit_transaction().await
    }

    async fn try_apply(&mut self, changes: NetChanges) -> Result<Vec<Vec<Vec<u8>>>> {
        let NetChanges {
            table,
            truncate,
            deletes,
            inserts,
            patches,
            strict,
        } = changes;
        let Some(shape) = self.table_appliers.get(table.0 as usize) else {
            let what = format!(
                "received changes for table number {}, which is not in the plan",
                table.0
            );
            return Err(Error::permanent(Code::Internal, what));
        };
        let session = &mut self.session;
        if truncate {
            session.run(&shape.truncate_sql(), args([])).await?;
        }
        shape.delete(session, &deletes, strict).await?;
        if !strict && shape.has_key() {
            let keys = shape.extract_keys(&inserts)?;
            shape.delete(session, &keys, false).await?;
        }
        insert_rows(shape, session, inserts, strict).await?;
        let mut missing = Vec::new();
        for patch in patches {
            if !self.apply_patch(table.0 as usize, &patch, strict).await? {
                missing.push(patch.key);
            }
        }
        Ok(missing)
    }

    /// Applies a partial update and returns whether the row existed.
    async fn apply_patch(&mut self, table: usize, patch: &RowPatch, strict: bool) -> Result<bool> {
        let shape = &self.table_appliers[table];
        let changed = if patch.cells.is_empty() {
            u64::from(shape.row_exists(&mut self.session, &patch.key).await?)
        } else {
            let (sql, arguments) = shape.update_sql(patch)?;
            self.session.run(&sql, arguments).await?
        };
        match changed {
            1 => Ok(true),
            0 if !strict => Ok(false),
            _ => Err(shape.mismatch_error(
                &patch.key,
                "cannot be updated because it does not exist on the target",
            )),
        }
    }
}

async fn insert_rows(
    applier: &SqliteTableApplier,
    session: &mut SqliteSession,
    rows: RowBatch,
    strict: bool,
) -> Result<()> {
    let expected = rows.rows() as u64;
    if expected == 0 {
        return Ok(());
    }
    let rows = Arc::new(rows);
    let inserted = if strict && applier.has_key() {
        session
            .run_timed("SAVEPOINT sterna_insert", args([]))
            .await?;
        match applier.insert.run(session, Arc::clone(&rows)).await {
            Ok(inserted) => {
                session.run_timed("RELEASE sterna_insert", args([])).await?;
                inserted
            }
            Err(error) => {
                session
                    .run_timed("ROLLBACK TO sterna_insert", args([]))
                    .await?;
                let keys = applier.extract_keys(&rows)?;
                return match applier.find_key(session, &keys, true).await? {
                    Some(key) => Err(applier.mismatch_error(
                        &key,
                        "cannot be inserted because it already exists on the target",
                    )),
                    None => Err(error),
                };
            }
        }
    } else {
        applier.insert.run(session, rows).await?
    };
    if inserted != expected {
        let what = format!(
            "table {}: expected to insert {expected} rows, but SQLite inserted {inserted}",
            applier.insert.table()
        );
        return Err(Error::permanent(Code::ReplayMismatch, what));
    }
    Ok(())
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

    async fn apply(&mut self, changes: NetChanges) -> Result<Vec<Vec<Vec<u8>>>> {
        self.begin_write().await?;
        let applied = self.try_apply(changes).await;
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

    async fn alter(&mut self, before: Option<&TablePlan>, table: &TablePlan) -> Result<()> {
        self.rollback().await?;
        self.begin_write().await?;
        let altered = async {
            // The fence prevents a stalled worker with an old epoch from running the DDL.
            self.confirm_fence().await?;
            self.work.current.still_ours().await?;
            alter_table::alter_table(&mut self.session, before, table).await
        };
        if let Err(error) = altered.await {
            self.rollback().await?;
            return Err(error);
        }
        self.commit_transaction().await?;
        let same = |other: &TablePlan| other.source.name == table.source.name;
        match self.work.tables.iter().position(same) {
            Some(index) => {
                self.work.tables[index] = table.clone();
                self.table_appliers[index] = SqliteTableApplier::new(table);
            }
            None => {
                self.work.tables.push(table.clone());
                self.table_appliers.push(SqliteTableApplier::new(table));
            }
        }
        Ok(())
    }

    async fn exchange(&mut self, tables: &[TableSwap]) -> Result<()> {
        self.rollback().await?;
        self.begin_write().await?;
        let exchanged = async {
            self.confirm_fence().await?;
            fault_injection::point(Fault::JoinMidway).await?;
            self.work.current.still_ours().await?;
            reload_table_swap::swap_tables(&mut self.session, tables).await
        };
        match exchanged.await {
            Ok(()) => self.commit_transaction().await,
            Err(error) => {
                self.rollback().await?;
                Err(error)
            }
        }
    }
}
