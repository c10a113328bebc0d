//! Builds the statements that apply the net changes of one table.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::cdc::net_changes::RowPatch;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use connector_base::shared::recovery::change_pipeline::statement::{
    Operation, OperationSql, RowCells, RowOperation, STATEMENT_ROWS_MAX, TableLayout, TableWriter,
    patch_key,
};
use connector_base::{Error, Result};

use super::row_conditions::{RowMatcher, match_positions};
use crate::connection::quote::table_name;
use crate::connection::session::{MysqlSession, SQL_MODE, SQL_MODE_LAX};
use crate::load::MysqlTableLoader;

/// Maximum number of keys per statement if the key has an index. With too many keys, the range
/// optimizer falls back to a full table scan.
const INDEXED_KEYS_MAX: usize = 1_000;
/// Maximum size of a batch that is loaded with `INSERT` instead of `LOAD DATA`.
const SMALL_BATCH_BYTES: usize = 64 << 10;
/// Number of row conditions that share one `IN` filter, so that the server skips most of them.
const FILTER_GROUP_ROWS: usize = 64;

/// The state needed to apply deletes, inserts and updates to one target table.
pub struct MysqlTableApplier {
    name: String,
    layout: TableLayout,
    loader: MysqlTableLoader,
    matcher: RowMatcher,
    mariadb: bool,
}

impl MysqlTableApplier {
    pub fn new(database: &str, plan: &TablePlan, mariadb: bool) -> MysqlTableApplier {
        let key = plan.change_key();
        MysqlTableApplier {
            name: table_name(database, &plan.target),
            layout: TableLayout {
                name: plan.target.full_name(),
                columns: plan.target.copied_columns().count(),
                match_positions: match_positions(plan),
                has_key: !key.is_empty(),
                may_scan: key.is_empty() || key != plan.rows().primary_key,
                needs_unique_check: false,
            },
            loader: MysqlTableLoader::new(database, &plan.target, plan.form),
            matcher: RowMatcher::from_plan(plan),
            mariadb,
        }
    }

    fn delete_sql(&self, keys: &[RowCells<'_>]) -> String {
        let keys: Vec<_> = keys.iter().map(Vec::as_slice).collect();
        let mut condition = self.matcher.match_any_key(&keys, self.mariadb);
        if self.layout.may_scan && self.layout.match_positions.len() > 1 {
            // Without an index, the server would compare every row with every key.
            let filter = self.matcher.selective_filter(&keys);
            condition = format!("IF({filter}, 1, 0) AND ({condition})");
        }
        format!("DELETE FROM {} WHERE {condition}", self.name)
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
        let statement = format!("UPDATE {name} SET {sets} WHERE {condition}");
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
        let is_needed = has_generated || invalid_enums > 0;
        let set = |mode: &str, notes: u8| {
            is_needed.then(|| format!("SET SESSION sql_mode = '{mode}', sql_notes = {notes}"))
        };
        OperationSql {
            before: set(mode, u8::from(!has_generated)),
            statement,
            after: set(SQL_MODE, 1),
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
            Operation::Truncate => format!("DELETE FROM {}", self.name).into(),
            Operation::Rows(RowOperation::Delete, keys) if self.layout.has_key => {
                self.delete_sql(keys).into()
            }
            Operation::Rows(RowOperation::Delete, rows) => self.delete_keyless_sql(rows),
            Operation::Rows(RowOperation::Insert, rows) => {
                self.with_store_settings(self.loader.insert_text(rows), 0)
            }
            Operation::Rows(RowOperation::CheckUnique, _) => {
                let what = "MySQL has no deferrable constraints to check";
                return Err(Error::permanent(Code::Internal, what));
            }
            Operation::Patch(patch) => self.patch_sql(patch)?,
        })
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
