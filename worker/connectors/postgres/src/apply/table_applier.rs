//! Builds the statements that apply the net changes of one table.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::cdc::net_changes::RowPatch;
use common::plan::TablePlan;
use common::plan::scope::RowPredicate;
use common::row::batch::RowBatch;
use connector_base::shared::recovery::change_pipeline::statement::{
    Operation, OperationSql, RowCells, RowOperation, TableLayout, TableWriter, patch_key,
};
use connector_base::{Error, Result};
use serde::Deserialize;

use super::row_conditions::{RowMatcher, cell_literal};
use super::unvalidated_domains::{COLUMNS_QUERY, UnvalidatedDomain};
use crate::catalog::table_queries::query_as;
use crate::connection::copy_format::column_codec::CopyCodec;
use crate::connection::copy_format::text_copy::CopyField;
use crate::connection::quote::{ident, idents, push_plain_literal, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::load::copy_in::CopyInSpec;

/// Maximum number of rows in one UPDATE. With longer lists, the planner scans large tables too.
const UPDATE_ROWS_MAX: usize = 1_000;

/// The catalog information needed to apply changes to one target table.
pub(super) struct TableApplier {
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
    domains: Vec<UnvalidatedDomain>,
    /// The name and type of each writable column that the job does not copy.
    target_only: Vec<(String, String)>,
    /// Whether rows include the `target_only` columns.
    is_wide: bool,
    /// The condition on the alias `t` that the job's rows satisfy, preceded by AND; or empty.
    scope: String,
}

#[derive(Deserialize)]
struct TargetTableRow {
    partitioned: bool,
    /// True if the table has a deferrable primary key, unique or exclusion constraint.
    is_deferrable: bool,
    identity_columns: Vec<String>,
    /// The first column of each index that supports equality.
    indexed: Vec<String>,
    /// The name and type of each column that is not generated.
    writable: Vec<(String, String)>,
    domains: Vec<UnvalidatedDomain>,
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
         i.indisvalid AND i.indpred IS NULL AND m.amname IN ('btree', 'hash')) AS indexed, \
         ARRAY(SELECT json_build_array(a.attname, format_type(a.atttypid, a.atttypmod)) FROM \
         pg_catalog.pg_attribute a WHERE a.attrelid = r AND a.attnum > 0 AND NOT a.attisdropped \
         AND a.attgenerated = '' ORDER BY a.attnum) AS writable, ARRAY({COLUMNS_QUERY}) AS domains FROM \
         unnest(ARRAY[{}]::text[]) WITH ORDINALITY n(name, no), to_regclass(n.name) r ORDER BY n.no",
        names.collect::<Vec<_>>().join(", ")
    )
}

impl TableApplier {
    /// Reads the catalog entries of all `plans` in one query.
    pub(crate) async fn open_all(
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
        let mut matcher = RowMatcher::from_plan(plan, &load.fields, &row.indexed);
        for domain in &row.domains {
            matcher.compare_as(&domain.column, &domain.base_type);
        }
        let partitioned = row.partitioned || plan.target.is_hypertable();
        let only = if partitioned { "" } else { "ONLY " };
        let mut target_only = row.writable;
        target_only.retain(|(name, _)| load.fields.iter().all(|field| field.name != *name));
        TableApplier {
            target_only,
            is_wide: false,
            scope: String::new(),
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
            partitioned,
            identity_columns: row.identity_columns,
            domains: row.domains,
            load: Arc::new(load),
        }
    }

    /// Returns a writer of rows that end with the target-only columns, if the table has any.
    pub(crate) fn into_wide(mut self) -> Option<TableApplier> {
        let load = Arc::make_mut(&mut self.load);
        for (name, r#type) in &self.target_only {
            let field = CopyField {
                name: name.clone(),
                shape: CopyCodec::Text,
            };
            if !self.matcher.has_key {
                self.matcher.push_column(field.clone(), r#type.clone());
            }
            load.fields.push(field);
        }
        let names = idents(load.fields.iter().map(|field| field.name.as_str()));
        load.statement = format!("COPY {} ({names}) FROM STDIN", load.relation);
        self.layout.columns = load.fields.len();
        self.layout
            .match_positions
            .clone_from(&self.matcher.positions);
        self.is_wide = !self.target_only.is_empty();
        self.is_wide.then_some(self)
    }

    fn display_name(&self) -> &str {
        &self.load.table
    }

    /// Returns the quoted table name and whether the table is partitioned.
    pub(super) fn name(&self) -> (&str, bool) {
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
        self.push_values(&Vec::from_iter(fields), rows, &mut sql)?;
        Ok(sql)
    }

    fn push_values(
        &self,
        fields: &[&CopyField],
        rows: &[RowCells<'_>],
        sql: &mut String,
    ) -> Result<()> {
        let cells = rows.iter().flatten();
        sql.reserve(cells.map(|cell| cell.map_or(0, <[u8]>::len) + 6).sum());
        for (no, row) in rows.iter().enumerate() {
            sql.push_str(if no > 0 { ",(" } else { "(" });
            for (at, (field, cell)) in fields.iter().zip(row).enumerate() {
                sql.push_str(if at > 0 { "," } else { "" });
                // The target is idle meanwhile, so most values are copied only once.
                let is_text = matches!(field.shape, CopyCodec::Escaped | CopyCodec::Text);
                if !cell.is_some_and(|cell| is_text && push_plain_literal(cell, sql)) {
                    sql.push_str(&cell_literal(self.display_name(), field, *cell)?);
                }
            }
            sql.push(')');
        }
        Ok(())
    }

    /// Returns an assignment of an UPDATE, and adds what it requires of the row to `condition`.
    fn assignment(&self, column: &str, value: &str, condition: &mut String) -> String {
        let Some(domain) = self.domains.iter().find(|domain| domain.column == column) else {
            return format!("{} = {value}", ident(column));
        };
        condition.push_str(&domain.length_condition(value));
        domain.assignment(value)
    }

    /// Updates whole rows. A row whose identity column would change does not match.
    fn update_sql(&self, rows: &[RowCells<'_>]) -> Result<String> {
        let mut fields = Vec::from_iter(&self.load.fields);
        let (mut aliases, mut sets) = (Vec::new(), Vec::new());
        let mut condition = self.matcher.join_condition() + self.scope.as_str();
        for (at, field) in fields.iter().enumerate() {
            aliases.push(format!("c{at}"));
            let equation = self.assignment(&field.name, &format!("v.c{at}"), &mut condition);
            if self.identity_columns.contains(&field.name) {
                condition.push_str(&format!(" AND t.{equation}"));
            } else {
                sets.push(equation);
            }
        }
        for (at, position) in self.matcher.positions.iter().enumerate() {
            aliases.push(format!("k{at}"));
            fields.push(&self.load.fields[*position]);
        }
        let mut sql = match sets.is_empty() {
            true => format!("SELECT FROM {} AS t,", self.relation),
            false => format!("UPDATE {} AS t SET {} FROM", self.relation, sets.join(", ")),
        };
        // A first row of NULLs gives the list its types. A cast would truncate strings silently.
        let nulls = fields
            .iter()
            .map(|field| format!("(NULL::{}).{}", self.load.relation, ident(&field.name)));
        sql.push_str(&format!(" (VALUES ({}),", Vec::from_iter(nulls).join(",")));
        self.push_values(&fields, rows, &mut sql)?;
        sql.push_str(&format!(
            ") AS v ({}) WHERE {condition}",
            aliases.join(", ")
        ));
        Ok(sql)
    }

    fn patch_sql(&self, patch: &RowPatch) -> Result<String> {
        let key = patch_key(patch);
        let (relation, mut condition) = (
            &self.relation,
            self.matcher.key_condition(&key)? + self.scope.as_str(),
        );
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
        let (mut identities, mut assignments) = (Vec::new(), Vec::new());
        for (name, value) in &sets {
            let list = if self.identity_columns.contains(name) {
                &mut identities
            } else {
                &mut assignments
            };
            list.push(self.assignment(name, value, &mut condition));
        }
        let (update, returning) = match assignments.is_empty() {
            true => (format!("SELECT FROM {relation} AS t"), ""),
            false => (
                format!("UPDATE {relation} AS t SET {}", assignments.join(", ")),
                " RETURNING 1",
            ),
        };
        if identities.is_empty() {
            return Ok(format!("{update} WHERE {condition}"));
        }
        // The row is reinserted if an identity column changes.
        let is_same = identities.join(" AND ");
        let copied = fields.iter().map(|field| &field.name);
        let names = Vec::from_iter(copied.chain(self.target_only.iter().map(|(name, _)| name)));
        let values = names.iter().map(|name| match sets.get(name) {
            Some(value) => value.clone(),
            None => format!("old.{}", ident(name)),
        });
        Ok(format!(
            "WITH updated AS ({update} WHERE {condition} AND {is_same}{returning}), old AS (DELETE \
             FROM {relation} AS t WHERE {condition} AND NOT ({is_same}) RETURNING t.*), inserted AS \
             (INSERT INTO {} ({}) OVERRIDING SYSTEM VALUE SELECT {} FROM old RETURNING 1) SELECT FROM \
             updated UNION ALL SELECT FROM inserted",
            self.load.relation,
            idents(names.iter().map(|name| name.as_str())),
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
        let (relation, scope) = (&self.relation, &self.scope);
        let statement = match operation {
            // TRUNCATE would empty the table for older snapshots too, and foreign keys prevent it.
            Operation::Truncate => format!("DELETE FROM {relation} AS t WHERE true{scope}"),
            Operation::Rows(RowOperation::Delete, keys) if self.layout.has_key => {
                format!(
                    "DELETE FROM {relation} AS t USING {}{scope}",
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

    fn restrict(&mut self, scope: &RowPredicate) {
        self.scope = format!(" AND {}", scope.sql(Some("t")));
    }

    fn update_rows_max(&self, _changes_key: bool) -> usize {
        UPDATE_ROWS_MAX
    }

    fn render_update(&self, rows: &[RowCells<'_>]) -> Result<OperationSql> {
        Ok(self.update_sql(rows)?.into())
    }

    fn render_lookup(&self, keys: &[RowCells<'_>]) -> Result<String> {
        let numbered = Vec::from_iter(keys.iter().map(|key| (key.as_slice(), 1)));
        let list = self.matcher.counted_rows_sql(&numbered)?;
        let condition = match self.layout.has_key {
            true => self.matcher.join_condition(),
            false => self.matcher.full_row_condition(keys),
        };
        let (mut values, mut lock) = (String::new(), "");
        if self.is_wide {
            for (name, _) in &self.target_only {
                values.push_str(&format!(
                    ", encode(textsend(t.{}::text), 'hex')",
                    ident(name)
                ));
            }
            lock = " FOR UPDATE OF t";
        }
        let (relation, scope) = (&self.relation, &self.scope);
        Ok(format!(
            "SELECT v.no::text{values} FROM {relation} AS t, {list} WHERE {condition}{scope}{lock}"
        ))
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
