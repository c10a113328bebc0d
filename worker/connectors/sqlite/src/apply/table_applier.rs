//! Builds and runs the statements that apply one table's changes to a SQLite target. Keys are
//! compared with the affinity and collation of their columns. A row of a keyless table is matched
//! by exact comparison of all values, with NULL equal to NULL.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::cdc::net_changes::{OwnedRow, RowPatch, TableChanges};
use common::plan::TablePlan;
use common::plan::scope::RowPredicate;
use common::row::batch::RowBatch;
use connector_base::shared::recovery::change_pipeline::statement::{RowCells, split_rows};
use connector_base::shared::recovery::row_updates::FoundRows;
use connector_base::{Error, Result};
use rusqlite::params_from_iter;

use crate::catalog::rowid::rowid_name;
use crate::catalog::value_conversion::{excerpt_value, write_tagged};
use crate::connection::session::{SqliteParams, SqliteSession, args, quote};
use crate::connection::value_types::{SqliteValue, SqliteValueRef};
use crate::load::batch_insert::{BatchInserter, PARAMETERS_MAX};

/// SQLite's limit on the parameters of a statement. A statement that may scan its table uses all.
const SCAN_PARAMETERS_MAX: usize = 32_766;
/// Maximum number of columns for which keyless rows are matched by a join. SQLite limits the depth
/// of an expression to 1,000.
const JOIN_COLUMNS_MAX: usize = 100;

/// Inserts, updates, deletes and looks up the rows of one target table.
pub(super) struct SqliteTableApplier {
    pub insert: BatchInserter,
    /// Indexes of the key columns among the copied columns, in key order.
    key: Vec<usize>,
    column_names: Vec<String>,
    /// The first column of each planned index.
    indexed: Vec<String>,
    rowid: Option<String>,
    /// The number of copied columns. Any further columns are target-only.
    copied: usize,
    /// The condition that the job's rows satisfy, preceded by AND; or empty.
    pub scope: String,
}

/// The encoded cells of one key.
type KeyCells = Vec<Vec<u8>>;

fn native_cells(row: &rusqlite::Row<'_>, width: usize) -> rusqlite::Result<OwnedRow> {
    let mut cells = OwnedRow::new();
    for at in 0..width {
        cells.push(match SqliteValueRef::from(row.get_ref(at)?) {
            SqliteValueRef::Null => None,
            value => {
                let mut cell = Vec::new();
                write_tagged(value, &mut cell);
                Some(cell.into_boxed_slice())
            }
        });
    }
    Ok(cells)
}

impl SqliteTableApplier {
    pub(super) fn new(plan: &TablePlan) -> SqliteTableApplier {
        SqliteTableApplier::with_target_only(plan, &[])
    }

    /// Returns a writer of rows that have the copied columns, followed by `target_only`.
    pub(crate) fn with_target_only(plan: &TablePlan, target_only: &[String]) -> SqliteTableApplier {
        let insert = BatchInserter::with_target_only(plan, target_only);
        let copied = insert.column_names().count() - target_only.len();
        let names = insert.column_names().map(str::to_owned).collect();
        let rows: Vec<&str> = { plan.rows().copied_columns() }
            .map(|column| column.name.as_str())
            .collect();
        let key = plan.change_key();
        let indexes: Vec<usize> = key
            .iter()
            .filter_map(|name| rows.iter().position(|row| row == name))
            .collect();
        SqliteTableApplier {
            // Treat the table as keyless unless all key columns are copied.
            key: if indexes.len() == key.len() {
                indexes
            } else {
                Vec::new()
            },
            insert,
            column_names: names,
            indexed: plan
                .target
                .indexes
                .iter()
                .filter_map(|index| Some(index.columns.first()?.name.clone()))
                .collect(),
            rowid: rowid_name(&plan.target),
            copied,
            scope: String::new(),
        }
    }

    pub(super) fn has_key(&self) -> bool {
        !self.key.is_empty()
    }

    pub(crate) fn truncate_sql(&self) -> String {
        format!(
            "DELETE FROM {}{}",
            quote(self.insert.table()),
            self.scope.replacen("AND", "WHERE", 1)
        )
    }

    pub(super) fn restrict(&mut self, scope: &RowPredicate) {
        self.scope = format!(" AND {}", scope.sql(Some(&quote(self.insert.table()))));
    }

    /// Returns the positions of the columns that identify a row, and a condition with one numbered
    /// parameter for each, starting after `offset`.
    fn row_condition(&self, offset: usize) -> (Vec<usize>, String) {
        let positions = if self.has_key() {
            self.key.clone()
        } else {
            (0..self.copied).collect()
        };
        let table = quote(self.insert.table());
        let terms = positions.iter().zip(offset + 1..).map(|(at, no)| {
            let name = format!("{table}.{}", quote(&self.column_names[*at]));
            match (self.has_key(), self.insert.is_native()) {
                (true, _) => format!("{name} = ?{no}"),
                (false, false) => format!("{name} COLLATE BINARY IS ?{no}"),
                (false, true) => {
                    format!("({name} COLLATE BINARY IS ?{no} AND typeof({name}) = typeof(?{no}))")
                }
            }
        });
        let condition = Vec::from_iter(terms).join(" AND ") + self.scope.as_str();
        (positions, condition)
    }

    fn decode_cells(&self, positions: &[usize], cells: &[Option<&[u8]>]) -> Result<SqliteParams> {
        let cells = positions.iter().zip(cells);
        cells
            .map(|(at, cell)| self.insert.decode_value(*at, *cell))
            .collect()
    }

    /// Applies the updates of `changes`, each of which must match one row.
    pub(super) async fn update(
        &self,
        session: &mut SqliteSession,
        changes: &TableChanges,
    ) -> Result<()> {
        let (key, condition) = self.row_condition(self.copied);
        let positions = Vec::from_iter((0..self.copied).chain(key));
        let mut rows = Vec::new();
        for (mut row, key) in split_rows(&changes.updates)
            .into_iter()
            .zip(split_rows(&changes.updated_keys))
        {
            let changes_key = self.key.iter().map(|at| &row[*at]).ne(&key);
            row.extend(key);
            // Assigning the key makes SQLite move the row, even if the value is the same.
            rows.push((
                changes_key || self.key.len() == self.copied,
                self.decode_cells(&positions, &row)?,
            ));
        }
        let statements = [false, true].map(|sets_key| {
            let assigned = (0..self.copied).filter(|at| sets_key || !self.key.contains(at));
            let sets =
                assigned.map(|at| format!("{} = ?{}", quote(&self.column_names[at]), at + 1));
            let (table, sets) = (quote(self.insert.table()), Vec::from_iter(sets).join(", "));
            format!("UPDATE OR FAIL {table} SET {sets} WHERE {condition}")
        });
        let context = session.error_context();
        let updating = session.call(move |conn| {
            for (sets_key, values) in rows {
                let sql = &statements[usize::from(sets_key)];
                let failed = |error| context.error(sql, &error);
                let mut statement = conn.prepare_cached(sql).map_err(failed)?;
                if statement
                    .execute(params_from_iter(&values))
                    .map_err(failed)?
                    != 1
                {
                    return Err(Error::permanent(
                        Code::ReplayMismatch,
                        "an update must match one row",
                    ));
                }
            }
            Ok(())
        });
        updating.await?
    }

    /// Implements `UpdateTarget::find_rows` for this table.
    pub(crate) async fn find_rows(
        &self,
        session: &mut SqliteSession,
        keys: &[RowCells<'_>],
    ) -> Result<FoundRows> {
        let (positions, condition) = self.row_condition(0);
        let target_only = &self.column_names[self.copied..];
        let list = String::from_iter(target_only.iter().map(|name| format!("{}, ", quote(name))));
        let sql = format!(
            "SELECT {list}1 FROM {} WHERE {condition}",
            quote(self.insert.table())
        );
        let mut decoded = Vec::with_capacity(keys.len());
        for key in keys {
            decoded.push(self.decode_cells(&positions, key)?);
        }
        let (context, width) = (session.error_context(), target_only.len());
        let finding = session.call(move |conn| -> Result<FoundRows> {
            let mut found = FoundRows::new();
            let failed = |error| context.error(&sql, &error);
            let mut statement = conn.prepare_cached(&sql).map_err(failed)?;
            for (index, key) in decoded.iter().enumerate() {
                let mut rows = statement.query(params_from_iter(key)).map_err(failed)?;
                while let Some(row) = rows.next().map_err(failed)? {
                    found.push((index, native_cells(row, width).map_err(failed)?));
                }
            }
            Ok(found)
        });
        finding.await?
    }

    /// Extracts the key cells from full rows.
    pub(crate) fn extract_keys(&self, rows: &RowBatch) -> Result<RowBatch> {
        let mut keys = RowBatch::new(self.key.len());
        let cells: Vec<Option<&[u8]>> = rows.cells().collect();
        for row in cells.chunks(self.column_names.len().max(1)) {
            for index in &self.key {
                match row[*index] {
                    Some(cell) => keys.push(cell),
                    None => keys.push_null(),
                }
            }
        }
        Ok(keys)
    }

    /// Deletes rows by key or, in a keyless table, one matching row per entry. If `strict` is set,
    /// a missing row is an error.
    pub(super) async fn delete(
        &self,
        session: &mut SqliteSession,
        rows: &RowBatch,
        strict: bool,
    ) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        if !self.has_key() {
            return self.delete_keyless(session, rows, strict).await;
        }
        let values = self.decode_keys(rows)?;
        let width = self.key.len();
        let rows_max = 1 << (PARAMETERS_MAX / width).max(1).ilog2();
        let mut left = &values[..];
        let mut deleted = 0;
        if strict {
            session
                .run_timed("SAVEPOINT sterna_delete", args([]))
                .await?;
        }
        while !left.is_empty() {
            let count: usize = rows_max.min(1 << (left.len() / width).ilog2());
            let (chunk, rest) = left.split_at(count * width);
            left = rest;
            let filter = self.key_condition(chunk);
            let sql = format!("DELETE FROM {} WHERE {filter}", quote(self.insert.table()));
            deleted += session.run(&sql, chunk.to_vec()).await?;
        }
        if !strict {
            return Ok(());
        }
        if deleted != rows.rows() as u64 {
            session
                .run_timed("ROLLBACK TO sterna_delete", args([]))
                .await?;
            let missing = self
                .find_key(session, rows, false)
                .await?
                .unwrap_or_default();
            return Err(self.mismatch_error(
                &missing,
                "cannot be updated or deleted because it does not exist on the target",
            ));
        }
        session
            .run_timed("RELEASE sterna_delete", args([]))
            .await
            .map(drop)
    }

    async fn delete_keyless(
        &self,
        session: &mut SqliteSession,
        rows: &RowBatch,
        strict: bool,
    ) -> Result<()> {
        let table = quote(self.insert.table());
        let Some(rowid) = self.rowid.as_deref().map(quote) else {
            let what = format!(
                "cannot delete rows from table {table}: it has neither a key nor an \
                 accessible rowid"
            );
            return Err(Error::permanent(Code::ReplayMismatch, what));
        };
        let values = self.insert.decode_batch(rows)?;
        let width = self.column_names.len().max(1);
        let rows: Vec<&[SqliteValue]> = values.chunks(width).collect();
        for chunk in rows.chunks(SCAN_PARAMETERS_MAX / width) {
            if chunk.len() == 1
                || width > JOIN_COLUMNS_MAX
                || !self.delete_by_join(session, &rowid, chunk).await?
            {
                self.delete_individually(session, &rowid, chunk, strict)
                    .await?;
            }
        }
        Ok(())
    }

    /// Deletes one target row for each of `rows` in at most one scan. Deletes nothing and returns
    /// false unless all are found.
    async fn delete_by_join(
        &self,
        session: &mut SqliteSession,
        rowid: &str,
        rows: &[&[SqliteValue]],
    ) -> Result<bool> {
        let (sql, arguments) = self.delete_by_join_sql(rowid, rows);
        session.run("SAVEPOINT sterna_delete", args([])).await?;
        let found_all = session.run(&sql, arguments).await? == rows.len() as u64;
        if !found_all {
            session.run("ROLLBACK TO sterna_delete", args([])).await?;
        }
        session.run("RELEASE sterna_delete", args([])).await?;
        Ok(found_all)
    }

    /// Builds a DELETE that collects candidates with one `IN` filter per column, which can use an
    /// index, and compares only those with `rows`.
    fn delete_by_join_sql(&self, rowid: &str, rows: &[&[SqliteValue]]) -> (String, SqliteParams) {
        let (mut list, mut arguments) = (Vec::new(), SqliteParams::new());
        let placeholders = ",?".repeat(self.column_names.len());
        for (no, same) in rows.chunk_by(|left, right| left == right).enumerate() {
            list.push(format!("({no},{}{placeholders})", same.len()));
            arguments.extend_from_slice(same[0]);
        }
        let lookup = (0..self.column_names.len()).rev().max_by_key(|at| {
            let values: BTreeSet<String> =
                rows.iter().map(|row| excerpt_value(&row[*at])).collect();
            (self.indexed.contains(&self.column_names[*at]), values.len())
        });
        let (mut aliases, mut columns) = (String::new(), String::new());
        let (mut filters, mut matches) = (Vec::new(), Vec::new());
        for (at, name) in self.column_names.iter().enumerate() {
            let name = quote(name);
            aliases.push_str(&format!(", c{at}"));
            columns.push_str(&format!(", t.{name}"));
            let mut filter = format!("t.{name} COLLATE BINARY IN (SELECT +c{at} FROM sterna_old)");
            if rows.iter().any(|row| row[at] == SqliteValue::Null) {
                filter = format!("({filter} OR t.{name} IS NULL)");
            }
            // SQLite would look up every combination of several lists in a composite index.
            filters.push(if Some(at) == lookup {
                filter
            } else {
                format!("+({filter})")
            });
            // The unary plus removes affinity, so that the value is compared like a parameter.
            matches.push(format!("f.c{at} COLLATE BINARY IS +o.c{at}"));
            if self.insert.is_native() {
                matches.push(format!("typeof(f.c{at}) = typeof(o.c{at})"));
            }
        }
        let table = quote(self.insert.table());
        let sql = format!(
            "WITH sterna_old (no, copies{aliases}) AS MATERIALIZED (VALUES {}), sterna_found \
             (id{aliases}) AS MATERIALIZED (SELECT t.{rowid}{columns} FROM {table} AS t WHERE {}) \
             DELETE FROM {table} WHERE {rowid} IN (SELECT id FROM (SELECT f.id, o.copies, \
             row_number() OVER (PARTITION BY o.no) AS copy FROM sterna_old AS o CROSS JOIN \
             sterna_found AS f ON {}) WHERE copy <= copies)",
            list.join(","),
            filters.join(" AND "),
            matches.join(" AND ")
        );
        (sql, arguments)
    }

    /// Deletes each of `rows` with its own statement, which identifies a missing row.
    async fn delete_individually(
        &self,
        session: &mut SqliteSession,
        rowid: &str,
        rows: &[&[SqliteValue]],
        strict: bool,
    ) -> Result<()> {
        let table = quote(self.insert.table());
        for &row in rows {
            let mut arguments = SqliteParams::default();
            let mut terms = Vec::new();
            for (name, value) in self.column_names.iter().zip(row) {
                let name = quote(name);
                terms.push(format!("t.{name} COLLATE BINARY IS ?"));
                arguments.push(value.clone());
                if self.insert.is_native() {
                    terms.push(format!("typeof(t.{name}) = '{}'", value.type_name()));
                }
            }
            let sql = format!(
                "DELETE FROM {table} WHERE {rowid} IN (SELECT t.{rowid} FROM {table} AS t \
                 WHERE {} LIMIT 1)",
                terms.join(" AND ")
            );
            let deleted = session.run(&sql, arguments).await?;
            if strict && deleted != 1 {
                let shown: Vec<String> = row.iter().map(excerpt_value).collect();
                let what = format!(
                    "table {}: the row ({}) cannot be deleted because it does not exist on \
                     the target",
                    self.insert.table(),
                    shown.join(", ")
                );
                return Err(Error::permanent(Code::ReplayMismatch, what));
            }
        }
        Ok(())
    }

    /// Returns the first key in `keys` that exists on the target or, if the flag is false, the
    /// first that is missing.
    pub(crate) async fn find_key(
        &self,
        session: &mut SqliteSession,
        keys: &RowBatch,
        exists: bool,
    ) -> Result<Option<KeyCells>> {
        let cells: Vec<Option<&[u8]>> = keys.cells().collect();
        for key in cells.chunks(self.key.len().max(1)) {
            let key: KeyCells = key
                .iter()
                .map(|cell| cell.unwrap_or_default().to_vec())
                .collect();
            if self.row_exists(session, &key).await? == exists {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    pub(crate) async fn row_exists(
        &self,
        session: &mut SqliteSession,
        key: &KeyCells,
    ) -> Result<bool> {
        let values = self.decode_key(key)?;
        let filter = self.key_condition(&values);
        let sql = format!(
            "SELECT 1 FROM {} WHERE {filter}",
            quote(self.insert.table())
        );
        Ok(session.query_row(&sql, values).await?.is_some())
    }

    /// Builds the `UPDATE` statement and parameters for a partial update.
    pub(crate) fn update_sql(&self, patch: &RowPatch) -> Result<(String, SqliteParams)> {
        let mut arguments = SqliteParams::default();
        let mut terms = Vec::new();
        for (index, cell) in &patch.cells {
            let value = self.insert.decode_value(*index as usize, cell.as_deref())?;
            let name = quote(&self.column_names[*index as usize]);
            terms.push(format!("{name} = ?"));
            arguments.push(value);
        }
        let key = self.decode_key(&patch.key)?;
        let sql = format!(
            "UPDATE OR ABORT {} SET {} WHERE {}",
            quote(self.insert.table()),
            terms.join(", "),
            self.key_condition(&key)
        );
        arguments.extend(key);
        Ok((sql, arguments))
    }

    pub(super) fn mismatch_error(&self, key: &KeyCells, why: &str) -> Error {
        let values = self.decode_key(key).unwrap_or_default();
        let shown: Vec<String> = { self.key.iter().zip(&values) }
            .map(|(index, value)| {
                format!("{} = {}", self.column_names[*index], excerpt_value(value))
            })
            .collect();
        let what = format!(
            "table {}: the row {} {why}",
            self.insert.table(),
            shown.join(", ")
        );
        Error::permanent(Code::ReplayMismatch, what)
    }

    fn decode_key(&self, key: &KeyCells) -> Result<Vec<SqliteValue>> {
        let cells = self.key.iter().zip(key);
        cells
            .map(|(index, cell)| self.insert.decode_value(*index, Some(cell)))
            .collect()
    }

    fn decode_keys(&self, keys: &RowBatch) -> Result<Vec<SqliteValue>> {
        let cells = keys.cells().zip(self.key.iter().cycle());
        cells
            .map(|(cell, index)| self.insert.decode_value(*index, cell))
            .collect()
    }

    /// Builds a parameterized condition that matches the job's rows with any of `keys`.
    fn key_condition(&self, keys: &[SqliteValue]) -> String {
        let names: Vec<String> = { self.key.iter() }
            .map(|index| quote(&self.column_names[*index]))
            .collect();
        let table = quote(self.insert.table());
        match names.as_slice() {
            [name] => {
                let placeholders = vec!["?"; keys.len()];
                format!(
                    "{table}.{name} IN ({}){}",
                    placeholders.join(","),
                    self.scope
                )
            }
            names => {
                let columns: Vec<String> =
                    names.iter().map(|name| format!("{table}.{name}")).collect();
                let row = format!("({})", vec!["?"; names.len()].join(","));
                let rows = vec![row; keys.len() / names.len().max(1)];
                format!(
                    "({}) IN (VALUES {}){}",
                    columns.join(", "),
                    rows.join(","),
                    self.scope
                )
            }
        }
    }
}
