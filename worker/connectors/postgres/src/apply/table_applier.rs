//! Builds the statements that apply the net changes of one table.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::cdc::net_changes::RowPatch;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use connector_base::shared::recovery::change_pipeline::statement::{
    Operation, OperationSql, RowCells, RowOperation, TableLayout, TableWriter, patch_key,
};
use connector_base::{Error, Result};
use serde::Deserialize;

use super::row_conditions::{RowMatcher, cell_literal};
use crate::catalog::table_queries::query_as;
use crate::connection::quote::{ident, idents, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::load::copy_in::CopyInSpec;

/// The catalog information needed to apply changes to one target table.
pub struct TableApplier {
    load: Arc<CopyInSpec>,
    matcher: RowMatcher,
    /// The table as `[ONLY] schema.table`. ONLY excludes child tables, whose changes are applied
    /// separately.
    relation: String,
    /// True for a partitioned table, whose rows are identified by `tableoid` as well as `ctid`.
    partitioned: bool,
    layout: TableLayout,
    /// Columns declared GENERATED ALWAYS AS IDENTITY, which UPDATE cannot set.
    identity_columns: Vec<String>,
}

#[derive(Deserialize)]
struct TargetTableRow {
    partitioned: bool,
    /// True if the table has a deferrable primary key, unique or exclusion constraint.
    is_deferrable: bool,
    identity_columns: Vec<String>,
    /// The first column of each index that supports equality.
    indexed: Vec<String>,
}

/// Returns the query for one [`TargetTableRow`] per table, in order, even if a table is missing.
fn target_tables_query(tables: &[CopyInSpec]) -> String {
    let names = tables.iter().map(|table| quote_literal(&table.relation));
    format!(
        "SELECT coalesce((SELECT relkind = 'p' FROM pg_catalog.pg_class WHERE oid = r), false) AS \
         partitioned, EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE condeferrable AND contype \
         IN ('p', 'u', 'x') AND conrelid = ANY (ARRAY(SELECT relid::oid FROM pg_partition_tree(r)) \
         || r::oid)) AS is_deferrable, ARRAY(SELECT attname::text FROM pg_catalog.pg_attribute \
         WHERE attrelid = r AND attidentity = 'a') AS identity_columns, ARRAY(SELECT \
         a.attname::text FROM pg_catalog.pg_index i JOIN pg_catalog.pg_attribute a ON a.attrelid = \
         i.indrelid AND a.attnum = i.indkey[0] JOIN pg_catalog.pg_opclass o ON o.oid = \
         i.indclass[0] JOIN pg_catalog.pg_am m ON m.oid = o.opcmethod WHERE i.indrelid = r AND \
         i.indisvalid AND i.indpred IS NULL AND m.amname IN ('btree', 'hash')) AS indexed FROM \
         unnest(ARRAY[{}]::text[]) WITH ORDINALITY n(name, no), to_regclass(n.name) r ORDER BY n.no",
        names.collect::<Vec<_>>().join(", ")
    )
}

impl TableApplier {
    /// Reads the catalog entries of all `plans` in one query.
    pub async fn open_all(
        session: &mut PgSession,
        host: &PgEndpoint,
        plans: &[&TablePlan],
    ) -> Result<Vec<TableApplier>> {
        let loads: Vec<_> = plans
            .iter()
            .map(|plan| CopyInSpec::new(host, plan))
            .collect();
        let rows: Vec<TargetTableRow> = query_as(session, &target_tables_query(&loads)).await?;
        let tables = plans.iter().zip(loads).zip(rows);
        Ok(tables
            .map(|((plan, load), row)| TableApplier::new(plan, load, row))
            .collect())
    }

    fn new(plan: &TablePlan, load: CopyInSpec, row: TargetTableRow) -> TableApplier {
        let matcher = RowMatcher::from_plan(plan, &load.fields, &row.indexed);
        let only = if row.partitioned { "" } else { "ONLY " };
        TableApplier {
            layout: TableLayout {
                name: load.table.clone(),
                columns: load.fields.len(),
                match_positions: matcher.positions.clone(),
                has_key: matcher.has_key,
                may_scan: !matcher.has_key || plan.change_key() != plan.rows().primary_key,
                // The server does not enforce deferrable constraints under
                // `session_replication_role = replica`.
                needs_unique_check: row.is_deferrable && matcher.has_key,
            },
            matcher,
            relation: format!("{only}{}", load.relation),
            partitioned: row.partitioned,
            identity_columns: row.identity_columns,
            load: Arc::new(load),
        }
    }

    fn display_name(&self) -> &str {
        &self.load.table
    }

    /// Returns the quoted table name and whether the table is partitioned.
    pub fn name(&self) -> (&str, bool) {
        (&self.load.relation, self.partitioned)
    }

    /// Returns a list of `keys` and the WHERE clause that joins it to the table alias `t`.
    fn key_join_sql(&self, keys: &[RowCells<'_>]) -> Result<String> {
        let keys: Vec<_> = keys.iter().map(Vec::as_slice).collect();
        let list = self.matcher.keys_sql(&keys)?;
        Ok(format!("{list} WHERE {}", self.matcher.join_condition()))
    }

    /// Deletes one of any identical target rows for each of `rows`, in at most one scan.
    fn delete_keyless_sql(&self, rows: &[RowCells<'_>]) -> Result<String> {
        let counted: Vec<_> = rows
            .chunk_by(|left, right| left == right)
            .map(|same| (same[0].as_slice(), same.len() as u64))
            .collect();
        let (relation, copies) = (&self.relation, self.matcher.counted_rows_sql(&counted)?);
        let condition = self.matcher.full_row_condition(rows);
        let found = format!(
            "(SELECT t.tableoid AS part, t.ctid AS place, v.copies, row_number() OVER (PARTITION BY v.no) AS \
             at FROM {relation} AS t JOIN {copies} ON {condition}) AS f WHERE f.at <= f.copies"
        );
        Ok(if self.partitioned {
            format!(
                "DELETE FROM {relation} WHERE (tableoid, ctid) IN (SELECT f.part, f.place FROM {found})"
            )
        } else {
            format!("DELETE FROM {relation} WHERE ctid = ANY (ARRAY(SELECT f.place FROM {found}))")
        })
    }

    fn insert_sql(&self, rows: &[RowCells<'_>]) -> Result<String> {
        let fields = &self.load.fields;
        let names = idents(fields.iter().map(|field| field.name.as_str()));
        let mut sql = format!(
            "INSERT INTO {} ({names}) OVERRIDING SYSTEM VALUE VALUES ",
            self.load.relation
        );
        for (no, row) in rows.iter().enumerate() {
            sql.push_str(if no > 0 { ",(" } else { "(" });
            for (at, (field, cell)) in fields.iter().zip(row).enumerate() {
                sql.push_str(if at > 0 { "," } else { "" });
                sql.push_str(&cell_literal(self.display_name(), field, *cell)?);
            }
            sql.push(')');
        }
        Ok(sql)
    }

    fn patch_sql(&self, patch: &RowPatch) -> Result<String> {
        let key = patch_key(patch);
        let (relation, condition) = (&self.relation, self.matcher.key_condition(&key)?);
        let fields = &self.load.fields;
        let mut sets = BTreeMap::new();
        for (at, cell) in &patch.cells {
            let Some(field) = fields.get(*at as usize) else {
                let what = format!(
                    "table {} has no copied column at position {at}",
                    self.display_name()
                );
                return Err(Error::permanent(Code::Internal, what));
            };
            sets.insert(
                &field.name,
                cell_literal(self.display_name(), field, cell.as_deref())?,
            );
        }
        if sets.is_empty() {
            return Ok(format!("SELECT FROM {relation} AS t WHERE {condition}"));
        }
        if !sets.keys().any(|name| self.identity_columns.contains(name)) {
            let sets = sets
                .iter()
                .map(|(name, value)| format!("{} = {value}", ident(name)));
            let sets = sets.collect::<Vec<_>>().join(", ");
            return Ok(format!(
                "UPDATE {relation} AS t SET {sets} WHERE {condition}"
            ));
        }
        let names = idents(fields.iter().map(|field| field.name.as_str()));
        let values = fields.iter().map(|field| match sets.get(&field.name) {
            Some(value) => value.clone(),
            None => format!("old.{}", ident(&field.name)),
        });
        Ok(format!(
            "WITH old AS (DELETE FROM {relation} AS t WHERE {condition} RETURNING t.*) INSERT INTO \
             {} ({names}) OVERRIDING SYSTEM VALUE SELECT {} FROM old",
            self.load.relation,
            values.collect::<Vec<_>>().join(", ")
        ))
    }
}

#[async_trait]
impl TableWriter for TableApplier {
    type Session = PgSession;

    fn layout(&self) -> &TableLayout {
        &self.layout
    }

    fn render(&self, operation: Operation<'_>) -> Result<OperationSql> {
        let relation = &self.relation;
        let statement = match operation {
            // TRUNCATE would empty the table for older snapshots too, and foreign keys prevent it.
            Operation::Truncate => format!("DELETE FROM {relation}"),
            Operation::Rows(RowOperation::Delete, keys) if self.layout.has_key => {
                format!(
                    "DELETE FROM {relation} AS t USING {}",
                    self.key_join_sql(keys)?
                )
            }
            Operation::Rows(RowOperation::Delete, rows) => self.delete_keyless_sql(rows)?,
            Operation::Rows(RowOperation::Insert, rows) => self.insert_sql(rows)?,
            Operation::Rows(RowOperation::CheckUnique, rows) => {
                let keys: Vec<_> = rows.iter().map(|row| self.layout.key_of(row)).collect();
                format!("SELECT FROM {relation} AS t, {}", self.key_join_sql(&keys)?)
            }
            Operation::Patch(patch) => self.patch_sql(patch)?,
        };
        Ok(statement.into())
    }

    fn requires_load(&self, rows: &RowBatch) -> Result<bool> {
        // A VALUES list needs at least one column.
        Ok(rows.columns() == 0)
    }

    async fn load(&self, session: &mut PgSession, rows: RowBatch) -> Result<()> {
        self.load.load_batch(session, rows).await
    }

    fn describe_row(&self, key: &[Option<&[u8]>]) -> String {
        self.matcher.describe_row(key)
    }
}
