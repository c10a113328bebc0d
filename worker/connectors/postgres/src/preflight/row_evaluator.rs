//! Evaluates keys and conditions on rows that are sent as arrays of literals.

use async_trait::async_trait;
use common::assessment::row_query::RowQuery;
use common::schema::{CanonicalType, CellForm, CheckConstraint, Column, Engine, TableRef};
use connector_base::api::row_evaluator::{RowEvaluator, SelectedRow};
use connector_base::{Result, Role};

use crate::apply::row_conditions::cell_literal;
use crate::connection::copy_format::column_codec::input_codec;
use crate::connection::copy_format::text_copy::CopyField;
use crate::connection::quote::ident;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};

struct PgEvaluator(PgSession);

pub(crate) async fn open(host: &PgEndpoint) -> Result<Box<dyn RowEvaluator>> {
    let mut session = host.open(Role::Target, PgPurpose::Read).await?;
    // Inspected definitions name their types and functions relative to this path.
    session.set_search_path(&[&host.schema]).await?;
    // The queries evaluate constraints, as the load will.
    session.run("SET TimeZone = DEFAULT").await?;
    Ok(Box::new(PgEvaluator(session)))
}

#[async_trait]
impl RowEvaluator for PgEvaluator {
    async fn select(
        &mut self,
        query: &RowQuery,
        rows: &[Vec<Option<&[u8]>>],
    ) -> Result<Vec<SelectedRow>> {
        let mut list = vec!["sterna_no::text".to_owned()];
        let mut names = vec!["sterna_no".to_owned()];
        // Unlike a short VALUES list, these functions are not folded into the expressions.
        let mut sets = vec![format!("generate_series(0, {} - 1)", rows.len())];
        for (at, (column, canonical)) in query.inputs.iter().enumerate() {
            let field = CopyField {
                name: column.name.clone(),
                shape: input_codec(column, canonical, CellForm::Canonical),
            };
            let literals = rows
                .iter()
                .map(|row| cell_literal(&query.table, &field, row[at]));
            let literals = literals.collect::<Result<Vec<_>>>()?.join(",");
            sets.push(format!("unnest(ARRAY[{literals}]::text[])"));
            let name = ident(&column.name);
            list.push(format!("{} AS {name}", typed(query, &name, column)));
            names.push(name);
        }
        let [list, sets, names] = [list, sets, names].map(|parts| parts.join(", "));
        let has_collating_hash = self.0.server.version_num.0 >= 120_000;
        let sql = query.to_sql(
            Engine::Postgres,
            format!("SELECT {list} FROM ROWS FROM ({sets}) AS v ({names})"),
            |value, column| typed(query, value, column),
            |key| comparable(key, has_collating_hash),
        );
        Ok(self.0.rows(&sql).await?)
    }

    async fn unsupported_constraints(&mut self) -> Result<Vec<(TableRef, String)>> {
        let sql = "SELECT nullif(n.nspname, current_schema())::text, c.relname::text, title FROM (\
             SELECT conrelid, 'exclusion constraint ' || conname FROM pg_constraint WHERE contype = 'x' \
             UNION SELECT partrelid, 'partition bounds and constraints of single partitions' FROM \
             pg_partitioned_table UNION SELECT i.indrelid, format('unique key %s, for equal values in \
             different notations', i.indexrelid::regclass) FROM pg_index i JOIN pg_attribute a ON \
             a.attrelid = i.indexrelid JOIN pg_type t ON t.oid = a.atttypid WHERE i.indisunique AND \
             (t.typcategory IN ('A', 'C', 'R', 'T') OR t.typname = 'jsonb')) AS k (relation, title) JOIN \
             pg_class c ON c.oid = relation JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY title";
        let named = |row: SelectedRow| {
            let mut cells = row.into_iter();
            let (schema, name) = (cells.next()?, cells.next()??);
            Some((TableRef { schema, name }, cells.next()??))
        };
        let rows = self.0.rows(sql).await?;
        Ok(rows.into_iter().filter_map(named).collect())
    }

    async fn unvalidated_checks(&mut self) -> Result<Vec<(TableRef, CheckConstraint)>> {
        let sql = "SELECT nullif(n.nspname, current_schema())::text, c.relname::text, k.conname::text, \
             pg_get_expr(k.conbin, k.conrelid) FROM pg_constraint k JOIN pg_class c ON c.oid = \
             k.conrelid JOIN pg_namespace n ON n.oid = c.relnamespace WHERE k.contype = 'c' AND NOT \
             k.convalidated AND pg_get_constraintdef(k.oid) LIKE '% NOT VALID'";
        let check = |row: SelectedRow| {
            let mut cells = row.into_iter();
            let (schema, name) = (cells.next()?, cells.next()??);
            let table = TableRef { schema, name };
            let (name, expression) = (cells.next()??, cells.next()??);
            Some((table, CheckConstraint { name, expression }))
        };
        Ok(self
            .0
            .rows(sql)
            .await?
            .into_iter()
            .filter_map(check)
            .collect())
    }
}

fn typed(query: &RowQuery, value: &str, column: &Column) -> String {
    let native = column.native_type.as_str();
    let is_enum = matches!(column.canonical, CanonicalType::Enum { .. });
    let value = if !query.is_existing && native.ends_with("citext") {
        format!("lower({value})")
    } else if (!query.is_existing && is_enum)
        || (native.starts_with("character varying") && !native.ends_with(']'))
    {
        // A cast to a parent's length would truncate a child's value.
        format!("CAST({value} AS varchar)")
    } else {
        format!("CAST({value} AS {native})")
    };
    match &column.collation {
        Some(collation) => format!("{value} COLLATE {collation}"),
        None => value,
    }
}

/// `COALESCE` resolves a domain to its base type. The hash function respects nondeterministic
/// collations, which exist since PostgreSQL 12.
fn comparable(key: &str, has_collating_hash: bool) -> String {
    let kind = format!("pg_typeof(COALESCE({key}, NULL))");
    let text = format!(
        "CASE WHEN {kind}::text LIKE '%citext' THEN lower({key}::text) WHEN {kind} = \
         'numeric'::regtype THEN regexp_replace({key}::text, '[.]0*$|([.].*[1-9])0+$', E'\\\\1') \
         WHEN {kind}::text IN ('real', 'double precision') AND {key}::text = '-0' THEN '0' \
         ELSE {key}::text END"
    );
    if has_collating_hash {
        format!("hashtextextended({text}, 1) || ' ' || hashtextextended({text}, 2)")
    } else {
        format!("md5({text})")
    }
}
