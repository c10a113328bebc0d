//! Builds the statements that apply the net changes of one table.

use async_trait::async_trait;
use common::cdc::net_changes::RowPatch;
use common::plan::TablePlan;
use common::plan::scope::RowPredicate;
use common::row::batch::RowBatch;
use common::schema::{CellForm, Column};
use connector_base::Result;
use connector_base::shared::recovery::change_pipeline::statement::{
    Operation, OperationSql, RowCells, RowOperation, STATEMENT_ROWS_MAX, TableLayout, TableWriter,
    patch_key,
};

use super::row_conditions::{RowMatcher, match_positions};
use crate::catalog::type_mapping::select_expression;
use crate::connection::quote::{database_of, quote_ident, table_name, text_literal};
use crate::connection::session::{MysqlServerInfo, MysqlSession, SQL_MODE, SQL_MODE_LAX};
use crate::load::MysqlTableLoader;
use crate::load::source_checks::CHECKS_ON;

/// Maximum number of keys per statement if the key has an index. With too many keys, the range
/// optimizer falls back to a full table scan.
const INDEXED_KEYS_MAX: usize = 1_000;
/// Maximum size of a batch that is loaded with `INSERT` instead of `LOAD DATA`.
const SMALL_BATCH_BYTES: usize = 64 << 10;
/// Number of row conditions that share one `IN` filter, so that the server skips most of them.
const FILTER_GROUP_ROWS: usize = 64;

/// The state needed to apply deletes, inserts and updates to one target table.
pub(super) struct MysqlTableApplier {
    name: String,
    layout: TableLayout,
    loader: MysqlTableLoader,
    matcher: RowMatcher,
    mariadb: bool,
    /// Whether the server is a Galera node, where a failed statement can abort a large transaction.
    galera: bool,
    is_transactional: bool,
    has_unique_index: bool,
    is_key_indexed: bool,
    /// See [`upsert_clause`].
    upsert: Option<String>,
    /// The select list for the target-only columns of wide rows, with a leading comma; or empty.
    target_only: String,
    /// The condition that the job's rows satisfy, preceded by AND; or empty.
    scope: String,
}

/// Returns the clause that makes an INSERT update existing rows, if the key is the primary key. It
/// assigns the key too, so a match through another unique index fails instead of changing that row.
fn upsert_clause(plan: &TablePlan, server: &MysqlServerInfo) -> String {
    let names = Vec::from_iter(plan.target.copied_columns().map(|column| &column.name));
    let (alias, before, after) = match server.has_row_aliases() {
        true => (" AS sterna_new", "sterna_new.", ""),
        false => ("", "VALUES(", ")"),
    };
    let sets = names
        .iter()
        .map(|name| format!("{0} = {before}{0}{after}", quote_ident(name)));
    format!(
        "{alias} ON DUPLICATE KEY UPDATE {}",
        Vec::from_iter(sets).join(", ")
    )
}

/// Returns a select list item for a column in hexadecimal. HEX returns NULL beyond
/// `max_allowed_packet`, which must not pass for a stored NULL.
fn hex_value_sql(column: &Column) -> String {
    let value = select_expression(column, CellForm::Native);
    format!(", IF({value} IS NULL, NULL, IFNULL(HEX(CONCAT({value})), '?'))")
}

impl MysqlTableApplier {
    /// Returns a writer of rows that have the copied columns, followed by `target_only`.
    pub(super) fn new(
        database: &str,
        plan: &TablePlan,
        server: &MysqlServerInfo,
        target_only: &[Column],
    ) -> MysqlTableApplier {
        let key = plan.change_key();
        let columns = plan.target.copied_columns().count() + target_only.len();
        let (mut matcher, mut positions) = (RowMatcher::from_plan(plan), match_positions(plan));
        if key.is_empty() {
            matcher.push_columns(target_only);
            positions = (0..columns).collect();
        }
        MysqlTableApplier {
            name: table_name(database, &plan.target),
            layout: TableLayout {
                name: plan.target.full_name(),
                columns,
                match_positions: positions,
                has_key: !key.is_empty(),
                may_scan: key.is_empty() || key != plan.rows().primary_key,
                needs_unique_check: false,
            },
            loader: MysqlTableLoader::new(database, plan, target_only),
            matcher,
            mariadb: server.mariadb,
            galera: server.galera,
            // A table that is created from a non-transactional one inherits the flag even with InnoDB.
            is_transactional: !plan.target.non_transactional
                || (plan.source.non_transactional && !plan.target.keeps_storage_engine()),
            has_unique_index: false,
            is_key_indexed: false,
            upsert: None,
            target_only: target_only.iter().map(hex_value_sql).collect(),
            scope: String::new(),
        }
    }

    /// Returns the query for the table's index columns. An existing table may differ from the plan.
    pub(crate) fn index_query(database: &str, plan: &TablePlan) -> String {
        format!(
            "SELECT index_name, column_name, seq_in_index, non_unique FROM \
             information_schema.statistics WHERE table_schema = {} AND table_name = {}",
            text_literal(database_of(database, &plan.target)),
            text_literal(&plan.target.name)
        )
    }

    /// Enables the forms of UPDATE that the result of [`Self::index_query`] allows.
    pub(crate) fn use_indexes(
        &mut self,
        plan: &TablePlan,
        server: &MysqlServerInfo,
        rows: &[Vec<Option<String>>],
    ) {
        let (mut primary_columns, mut primary_key_columns) = (0, 0);
        for row in rows {
            let [index, column, position, non_unique] =
                [0usize, 1, 2, 3].map(|at| row[at].as_deref().unwrap_or_default());
            let (is_primary, is_key) = (index == "PRIMARY", self.matcher.has_column(column));
            self.is_key_indexed |= is_key && position == "1";
            self.has_unique_index |= !is_primary && non_unique == "0";
            primary_columns += usize::from(is_primary);
            primary_key_columns += usize::from(is_primary && is_key);
        }
        let key_columns = self.layout.match_positions.len();
        if primary_columns == key_columns && primary_key_columns == key_columns {
            self.upsert = Some(upsert_clause(plan, server));
        }
    }

    /// Returns the condition that selects the job's rows with one of `keys`.
    fn keys_condition(&self, keys: &[RowCells<'_>]) -> String {
        let keys: Vec<_> = keys.iter().map(Vec::as_slice).collect();
        let mut condition = self.matcher.match_any_key(&keys, self.mariadb);
        if self.layout.may_scan && self.layout.match_positions.len() > 1 {
            // Without an index, the server would compare every row with every key.
            let filter = self.matcher.selective_filter(&keys);
            condition = format!("IF({filter}, 1, 0) AND ({condition})");
        }
        format!("({condition}){}", self.scope)
    }

    /// Deletes one target row for each of `rows` in at most one scan. The server has no row
    /// identifier that distinguishes duplicates, so a user variable counts the matches of each
    /// distinct row.
    fn delete_keyless_sql(&self, rows: &[RowCells<'_>]) -> OperationSql {
        let (matcher, name, limit) = (&self.matcher, &self.name, rows.len());
        let (distinct, copies): (Vec<_>, Vec<_>) = rows
            .chunk_by(|left, right| left == right)
            .map(|same| (same[0].as_slice(), same.len()))
            .unzip();
        let indexed = matcher.indexed_filter(&distinct);
        if let [row] = distinct[..] {
            let exact = matcher.match_whole_row(row, self.mariadb);
            return format!("DELETE FROM {name} WHERE {indexed} AND {exact} LIMIT {limit}").into();
        }
        let (mut counters, mut groups) = (Vec::new(), Vec::new());
        for group in distinct.chunks(FILTER_GROUP_ROWS) {
            let mut conditions = Vec::new();
            for row in group {
                let (counter, copies) = (format!("@n{}", counters.len()), copies[counters.len()]);
                let exact = matcher.match_whole_row(row, self.mariadb);
                conditions.push(format!(
                    "IF({exact}, ({counter} := {counter} + 1) <= {copies}, 0)"
                ));
                counters.push(format!("{counter} = 0"));
            }
            let filter = matcher.selective_filter(group);
            groups.push(format!("IF({filter}, {}, 0)", conditions.join(" OR ")));
        }
        // IF hides a condition from the range optimizer, which would multiply the IN lists of a
        // composite index.
        let statement = format!(
            "DELETE FROM {name} WHERE {indexed} AND IF({}, {}, 0) LIMIT {limit}",
            matcher.selective_filter(&distinct),
            groups.join(" OR ")
        );
        OperationSql {
            before: Some(format!("SET {}", counters.join(", "))),
            ..statement.into()
        }
    }

    fn patch_sql(&self, patch: &RowPatch) -> Result<OperationSql> {
        let mut sets = Vec::with_capacity(patch.cells.len());
        for (column, cell) in &patch.cells {
            sets.push(self.loader.assignment(*column as usize, cell.as_deref())?);
        }
        if sets.is_empty() {
            sets.extend(self.matcher.self_assignment());
        }
        let condition = self.matcher.match_key(&patch_key(patch));
        let (name, sets) = (&self.name, sets.join(", "));
        let statement = format!("UPDATE {name} SET {sets} WHERE {condition}{}", self.scope);
        let invalid_enums = self.loader.invalid_enums_in_cells(&patch.cells);
        Ok(self.with_store_settings(statement, invalid_enums))
    }

    /// Adds the session settings that an insert or update needs. An invalid ENUM value can be stored
    /// only in non-strict mode, with a warning, and generated columns raise harmless rounding notes.
    fn with_store_settings(&self, statement: String, invalid_enums: u64) -> OperationSql {
        let mode = if invalid_enums > 0 {
            SQL_MODE_LAX
        } else {
            SQL_MODE
        };
        let has_generated = self.loader.has_generated_columns;
        let checks = self.loader.checks_setting.as_deref();
        let checks = checks.filter(|_| self.mariadb);
        let is_needed = has_generated || invalid_enums > 0 || checks.is_some();
        let set = |mode: &str, notes: u8, checks: Option<&str>| {
            let checks = checks.map_or(String::new(), |setting| format!(", {setting}"));
            is_needed
                .then(|| format!("SET SESSION sql_mode = '{mode}', sql_notes = {notes}{checks}"))
        };
        OperationSql {
            before: set(mode, u8::from(!has_generated), checks),
            statement,
            after: set(SQL_MODE, 1, checks.and(Some(CHECKS_ON))),
            warnings: invalid_enums,
        }
    }
}

#[async_trait]
impl TableWriter for MysqlTableApplier {
    type Session = MysqlSession;

    fn layout(&self) -> &TableLayout {
        &self.layout
    }

    fn can_roll_back(&self) -> bool {
        self.is_transactional
    }

    fn delete_rows_max(&self, strict: bool) -> usize {
        // Unique keys are created before strict mode begins.
        if self.layout.has_key && (strict || !self.layout.may_scan) {
            INDEXED_KEYS_MAX
        } else {
            STATEMENT_ROWS_MAX
        }
    }

    fn render(&self, operation: Operation<'_>) -> Result<OperationSql> {
        Ok(match operation {
            // TRUNCATE would cause an implicit commit.
            Operation::Truncate => {
                format!("DELETE FROM {} WHERE TRUE{}", self.name, self.scope).into()
            }
            Operation::Rows(RowOperation::Delete, keys) if self.layout.has_key => format!(
                "DELETE FROM {} WHERE {}",
                self.name,
                self.keys_condition(keys)
            )
            .into(),
            Operation::Rows(RowOperation::Delete, rows) => self.delete_keyless_sql(rows),
            Operation::Rows(RowOperation::Insert, rows) => {
                self.with_store_settings(self.loader.insert_text(rows), 0)
            }
            Operation::Rows(RowOperation::CheckUnique, rows) => {
                let keys = Vec::from_iter(rows.iter().map(|row| self.layout.key_of(row)));
                let set = self.matcher.self_assignment().unwrap_or_default();
                format!(
                    "UPDATE {} SET {set} WHERE {}",
                    self.name,
                    self.keys_condition(&keys)
                )
                .into()
            }
            Operation::Patch(patch) => self.patch_sql(patch)?,
        })
    }

    fn restrict(&mut self, scope: &RowPredicate) {
        self.scope = format!(" AND {}", scope.sql(None));
    }

    fn update_rows_max(&self, changes_key: bool) -> usize {
        if !self.is_key_indexed || (self.galera && (changes_key || self.has_unique_index)) {
            0
        } else if changes_key || self.upsert.is_none() {
            1
        } else {
            INDEXED_KEYS_MAX
        }
    }

    /// Every copied column is assigned, which keeps ON UPDATE CURRENT_TIMESTAMP from changing it.
    fn render_update(&self, rows: &[RowCells<'_>]) -> Result<OperationSql> {
        if let (Some(upsert), 2..) = (&self.upsert, rows.len()) {
            return Ok(self.with_store_settings(self.loader.insert_text(rows) + upsert.as_str(), 0));
        }
        let (row, key) = rows[0].split_at(self.layout.columns);
        self.patch_sql(&RowPatch {
            key: key
                .iter()
                .map(|cell| cell.unwrap_or_default().to_vec())
                .collect(),
            cells: (0u32..)
                .zip(row.iter().map(|cell| cell.map(<[u8]>::to_vec)))
                .collect(),
            came: false,
        })
    }

    fn counts_updated_rows(&self, rows: usize) -> bool {
        rows == 1
    }

    fn render_lookup(&self, keys: &[RowCells<'_>]) -> Result<String> {
        let mut index = "CASE".to_owned();
        for (at, key) in keys.iter().enumerate() {
            let matches = match self.layout.has_key {
                true => self.matcher.match_key(key),
                false => self.matcher.match_whole_row(key, self.mariadb),
            };
            index.push_str(&format!(" WHEN {matches} THEN {at}"));
        }
        let condition = match self.layout.has_key {
            true => self.keys_condition(keys),
            false => self
                .matcher
                .indexed_filter(&Vec::from_iter(keys.iter().map(Vec::as_slice))),
        };
        let (name, values) = (&self.name, &self.target_only);
        let lock = if values.is_empty() { "" } else { " FOR UPDATE" };
        Ok(format!(
            "SELECT {index} END AS sterna_index{values} FROM {name} WHERE {condition} HAVING \
             sterna_index IS NOT NULL{lock}"
        ))
    }

    fn requires_load(&self, rows: &RowBatch) -> Result<bool> {
        self.loader.needs_non_strict_mode(rows)
    }

    async fn load(&self, session: &mut MysqlSession, rows: RowBatch) -> Result<()> {
        self.loader.configure_session(session).await?;
        if rows.bytes() <= SMALL_BATCH_BYTES {
            self.loader.load_small_batch(session, rows).await?;
        } else {
            self.loader.load_batch(session, rows).await?;
        }
        self.loader.restore_session(session).await
    }

    fn describe_row(&self, key: &[Option<&[u8]>]) -> String {
        self.matcher.describe_row(key)
    }
}
