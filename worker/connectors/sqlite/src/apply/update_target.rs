//! Writes the changes of one batch in the applier's open transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::base::limits;
use common::cdc::net_changes::TableChanges;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::ported_object::ON_UPDATE_TRIGGER_PREFIX;
use connector_base::api::change_stream_and_applier::{BatchError, BatchResult, MissingRows};
use connector_base::api::foreign_key_row_search::find_table_plan;
use connector_base::shared::recovery::change_pipeline::statement::{RowCells, split_rows};
use connector_base::shared::recovery::row_updates::{FoundRows, UpdateTarget};
use connector_base::{Error, Result};

use super::table_applier::SqliteTableApplier;
use crate::connection::session::{SqliteSession, args, cell};

/// Maximum size of the rows that are copied in memory so that they can be written a second time.
const REPEATABLE_BYTES_MAX: usize = 2 * limits::APPLY_BUFFER_BYTES;

/// The [`UpdateTarget`] for SQLite.
pub(super) struct SqliteUpdateTarget<'a> {
    session: &'a mut SqliteSession,
    plans: &'a [TablePlan],
    appliers: &'a [SqliteTableApplier],
    wide_appliers: &'a mut BTreeMap<TableNo, SqliteTableApplier>,
    /// The tables on which an UPDATE may fire the trigger for ON UPDATE CURRENT_TIMESTAMP.
    self_updating: BTreeSet<String>,
    pub missing: MissingRows,
}

impl<'a> SqliteUpdateTarget<'a> {
    /// Fails if `batch` has a table that is not in `plans`.
    pub(super) async fn open(
        session: &'a mut SqliteSession,
        plans: &'a [TablePlan],
        appliers: &'a [SqliteTableApplier],
        wide_appliers: &'a mut BTreeMap<TableNo, SqliteTableApplier>,
        batch: &[TableChanges],
    ) -> Result<SqliteUpdateTarget<'a>> {
        let (mut self_updating, mut has_updates) = (BTreeSet::new(), false);
        for changes in batch {
            find_table_plan(plans, changes.net.table)?;
            has_updates |= !changes.updates.is_empty();
        }
        if has_updates {
            let sql =
                "SELECT tbl_name FROM sqlite_master WHERE type = 'trigger' AND instr(name, ?) = 1";
            for row in session.query(sql, args([ON_UPDATE_TRIGGER_PREFIX])).await? {
                self_updating.insert(cell::<String>(&row, 0)?);
            }
        }
        Ok(SqliteUpdateTarget {
            session,
            plans,
            appliers,
            wide_appliers,
            self_updating,
            missing: MissingRows::new(),
        })
    }

    async fn write_table(&mut self, changes: TableChanges) -> Result<()> {
        let (no, strict, session) = (changes.net.table, changes.net.strict, &mut *self.session);
        let wide = self.wide_appliers.get(&no);
        let wide =
            wide.filter(|wide| wide.insert.column_names().count() == changes.updates.columns());
        let applier = wide.unwrap_or(&self.appliers[no.0 as usize]);
        if changes.net.truncate {
            session.run(&applier.truncate_sql(), args([])).await?;
        }
        applier
            .delete(session, &changes.net.deletes, strict)
            .await?;
        if !changes.updates.is_empty() {
            applier.update(session, &changes).await?;
        }
        if !strict && applier.has_key() {
            let keys = applier.extract_keys(&changes.net.inserts)?;
            applier.delete(session, &keys, false).await?;
        }
        insert_rows(applier, session, changes.net.inserts, strict).await?;
        for patch in changes.net.patches {
            let matched = if patch.cells.is_empty() {
                u64::from(applier.row_exists(session, &patch.key).await?)
            } else {
                let (sql, arguments) = applier.update_sql(&patch)?;
                session.run(&sql, arguments).await?
            };
            match matched {
                1 => {}
                0 if !strict => self.missing.entry(no).or_default().push(patch.key),
                _ => {
                    let why = "cannot be updated because it does not exist on the target";
                    return Err(applier.mismatch_error(&patch.key, why));
                }
            }
        }
        Ok(())
    }
}

#[async_trait]
impl UpdateTarget for SqliteUpdateTarget<'_> {
    fn has_key(&self, table: TableNo) -> bool {
        self.appliers[table.0 as usize].has_key()
    }

    fn updates_in_place(&self, changes: &TableChanges) -> Result<bool> {
        let plan = find_table_plan(self.plans, changes.net.table)?;
        let would_scan = changes.lacks_indexes && plan.change_key() != plan.rows().primary_key;
        Ok(self.has_key(changes.net.table)
            && !would_scan
            && changes.updates.bytes() <= REPEATABLE_BYTES_MAX
            && !self.self_updating.contains(&plan.target.name))
    }

    fn loads_in_bulk(&self, changes: &TableChanges) -> bool {
        changes.net.inserts.bytes() > REPEATABLE_BYTES_MAX
    }

    async fn widen(&mut self, tables: &[TableNo]) -> Result<BTreeSet<TableNo>> {
        let mut widened = BTreeSet::new();
        for no in tables {
            let (plan, narrow) = (
                find_table_plan(self.plans, *no)?,
                &self.appliers[no.0 as usize],
            );
            let sql = "SELECT name FROM pragma_table_xinfo(?) WHERE hidden = 0";
            let mut target_only = Vec::new();
            for row in self.session.query(sql, args([&plan.target.name])).await? {
                let name: String = cell(&row, 0)?;
                if !narrow
                    .insert
                    .column_names()
                    .any(|copied| copied.eq_ignore_ascii_case(&name))
                {
                    target_only.push(name);
                }
            }
            if !target_only.is_empty() {
                let mut wide = SqliteTableApplier::with_target_only(plan, &target_only);
                wide.scope.clone_from(&narrow.scope);
                self.wide_appliers.insert(*no, wide);
                widened.insert(*no);
            }
        }
        Ok(widened)
    }

    async fn find_rows(
        &mut self,
        keys: &[(TableNo, Vec<RowCells<'_>>)],
        is_wide: bool,
    ) -> BatchResult<Vec<FoundRows>> {
        let mut found = Vec::with_capacity(keys.len());
        for (no, keys) in keys {
            let applier = if is_wide {
                &self.wide_appliers[no]
            } else {
                &self.appliers[no.0 as usize]
            };
            let rows = applier.find_rows(self.session, keys).await;
            found.push(rows.map_err(|error| BatchError::in_table(*no, error))?);
        }
        Ok(found)
    }

    async fn write(&mut self, batch: Vec<TableChanges>, _is_last: bool) -> BatchResult<()> {
        for changes in batch {
            let no = changes.net.table;
            let written = self.write_table(changes).await;
            written.map_err(|error| BatchError::in_table(no, error))?;
        }
        Ok(())
    }

    async fn try_write(&mut self, batch: &mut [TableChanges], is_last: bool) -> BatchResult<bool> {
        let missing = self.missing.clone();
        self.session
            .run("SAVEPOINT sterna_update", args([]))
            .await?;
        let is_written = match self.write(batch.to_vec(), is_last).await {
            Ok(()) => true,
            Err(failed) if failed.error.class == ErrorClass::Permanent => {
                let undone = self
                    .session
                    .run("ROLLBACK TO sterna_update", args([]))
                    .await;
                undone.map_err(|_| failed)?;
                self.missing = missing;
                false
            }
            Err(failed) => return Err(failed),
        };
        self.session.run("RELEASE sterna_update", args([])).await?;
        Ok(is_written)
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
    let inserted = if (strict || !applier.scope.is_empty()) && applier.has_key() {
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
                    Some(key) => {
                        let why = "cannot be inserted because it already exists on the target";
                        let mut mismatch = applier.mismatch_error(&key, why);
                        mismatch.failure = mismatch.failure.with_cause_of(&error.failure);
                        Err(mismatch)
                    }
                    None => Err(name_rejected_row(applier, session, &rows, &keys, error).await),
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

/// Adds the key of the first row that cannot be inserted to `error`. SQLite names only the index.
async fn name_rejected_row(
    applier: &SqliteTableApplier,
    session: &mut SqliteSession,
    rows: &RowBatch,
    keys: &RowBatch,
    mut error: Error,
) -> Error {
    if error.class != ErrorClass::Permanent {
        return error;
    }
    let (rows, keys) = (split_rows(rows), split_rows(keys));
    for (row, key) in rows.iter().zip(&keys) {
        let mut single = RowBatch::new(row.len());
        single.push_cells(row);
        if applier.insert.run(session, Arc::new(single)).await.is_err() {
            let key = key
                .iter()
                .map(|cell| cell.unwrap_or_default().to_vec())
                .collect();
            let why = format!("cannot be inserted: {}", error.failure.what);
            error.failure.what = applier.mismatch_error(&key, &why).failure.what;
            break;
        }
    }
    error
}
