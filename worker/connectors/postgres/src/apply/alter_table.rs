//! Applies source schema changes that cannot cause the target to reject rows: new tables and
//! columns, wider types, changed defaults, dropped indexes and foreign keys, and detached
//! partitions. Each operation inspects the target first and is idempotent.

use common::base::error_code::Code;
use common::base::limits;
use common::plan::TablePlan;
use common::schema::{Column, ColumnDefault, TableSchema};
use common::spec::job::TargetMode;
use common::sql::lexer::{Syntax, TokenKind};
use connector_base::api::change_stream_and_applier::{changed_defaults, obsolete_indexes};
use connector_base::{Error, Result};

use crate::catalog::tables;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::PgSession;
use crate::ddl::foreign_keys::create_foreign_keys;
use crate::ddl::{self, CreateOutcome, DdlSession, normalize_type_name, sql_builder};

/// Creates a new table with its indexes and foreign keys.
async fn create_table(ddl: &mut DdlSession, plan: &TablePlan, tables: &[TablePlan]) -> Result<()> {
    let table = &plan.target;
    if let Some(schema) = &table.schema {
        let sql = format!("CREATE SCHEMA IF NOT EXISTS {}", ident(schema));
        ddl.execute(&sql).await?;
    }
    if let CreateOutcome::MissingDependency(error) =
        ddl::create_table(ddl, plan, TargetMode::Append).await?
    {
        return Err(error);
    }
    let created = std::slice::from_ref(plan);
    ddl::indexes::create_indexes(ddl, created).await?;
    if table.member.is_some() {
        ddl::indexes::attach_indexes(ddl, tables).await?;
    }
    create_foreign_keys(ddl, created).await
}

/// Creates the target table, or alters it to match `plan`. Implements `TargetApplier::alter`.
pub async fn alter_table(
    ddl: &mut DdlSession,
    before: Option<&TablePlan>,
    plan: &TablePlan,
    tables: &[TablePlan],
) -> Result<()> {
    let table = &plan.target;
    let name = sql_builder::qualified_table_name(table, &ddl.schema);
    let existing = format!("SELECT to_regclass({})::text", quote_literal(&name));
    if ddl.session.scalar(&existing).await?.is_none() {
        return create_table(ddl, plan, tables).await;
    }
    let existing = tables::read_columns(&mut ddl.session, &name).await?;
    let mut changes = Vec::new();
    for column in &table.columns {
        match existing.iter().find(|found| found.name == column.name) {
            None => {
                ensure_reproducible_default(column, plan)?;
                changes.push(format!(
                    "ADD COLUMN {}",
                    sql_builder::column_definition(column)
                ));
            }
            Some(found)
                if normalize_type_name(&found.r#type)
                    != normalize_type_name(&column.native_type) =>
            {
                let (name, r#type) = (ident(&column.name), &column.native_type);
                changes.push(format!("ALTER COLUMN {name} TYPE {type}"));
            }
            Some(_) => {}
        }
    }
    let mut statements = Vec::new();
    if !changes.is_empty() {
        statements.push(format!("ALTER TABLE {name} {}", changes.join(", ")));
    }
    if let Some(before) = before {
        let defaults = changed_defaults(before, plan).into_iter();
        statements.extend(defaults.map(|(_, column)| sql_builder::set_default_sql(&name, column)));
        let keys =
            |version| sql_builder::foreign_key_statements(version, ddl.same_engine, &ddl.schema);
        let retained = keys(plan);
        for (key, _) in keys(before).iter().filter(|key| !retained.contains(key)) {
            statements.push(format!(
                "ALTER TABLE {name} DROP CONSTRAINT IF EXISTS {}",
                ident(key)
            ));
        }
        for index in obsolete_indexes(before, plan) {
            statements.extend(drop_index_sql(ddl, &name, &index.name).await?);
        }
    }
    for statement in statements {
        let altered = ddl.execute(&statement).await;
        altered.map_err(|failed| failed.context(&format!("table {}", table.full_name())))?;
    }
    Ok(())
}

/// Detaches a table partition or child table from its parents. Implements `TargetApplier::detach`.
pub async fn detach_from_parents(
    session: &mut PgSession,
    partition: &TableSchema,
    default_schema: &str,
) -> Result<()> {
    let sql = format!(
        "SELECT string_agg(format(CASE WHEN relispartition THEN 'ALTER TABLE %1$s DETACH PARTITION %2$s' ELSE \
         'ALTER TABLE %2$s NO INHERIT %1$s' END, inhparent::regclass, inhrelid::regclass), '; ') FROM \
         pg_catalog.pg_inherits JOIN pg_catalog.pg_class c ON c.oid = inhrelid WHERE inhrelid = to_regclass({})",
        quote_literal(&sql_builder::qualified_table_name(
            partition,
            default_schema
        ))
    );
    if let Some(detach) = session.scalar(&sql).await? {
        let context = format!(
            "cannot detach {} from its parent table on the target after its removal from the \
             source",
            partition.full_name()
        );
        let detached = session.run_within(&detach, limits::DDL_DEADLINE_MS).await;
        detached.map_err(|failed| failed.context(&context))?;
    }
    Ok(())
}

/// Returns the statement that drops an index, or the constraint that owns it. Returns `None` if the
/// table has no such index.
async fn drop_index_sql(at: &mut DdlSession, table: &str, index: &str) -> Result<Option<String>> {
    let sql = format!(
        "SELECT CASE WHEN k.conname IS NULL THEN format('DROP INDEX %s', i.indexrelid::regclass) \
         ELSE format('ALTER TABLE %s DROP CONSTRAINT %I', i.indrelid::regclass, k.conname) END \
         FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid \
         LEFT JOIN pg_catalog.pg_constraint k ON k.conindid = c.oid AND k.contype IN ('u', 'x') \
         WHERE i.indrelid = {}::regclass AND c.relname = {}",
        quote_literal(table),
        quote_literal(index)
    );
    Ok(at.session.scalar(&sql).await?)
}

/// Fails if a new column is an identity or has a non-constant default, because the target cannot
/// reproduce its values for existing rows.
fn ensure_reproducible_default(column: &Column, plan: &TablePlan) -> Result<()> {
    let is_volatile = match &column.default {
        Some(ColumnDefault::CurrentTimestamp { .. }) => true,
        Some(ColumnDefault::Expression(expression)) => !is_constant(expression),
        Some(ColumnDefault::Literal(_) | ColumnDefault::Bytes(_)) | None => false,
    };
    if column.generated.is_some() || !(is_volatile || column.auto_increment) {
        return Ok(());
    }
    let what = format!(
        "{}.{}: the new column has a non-constant default, so its values for existing rows \
         cannot be reproduced on the target",
        plan.target.full_name(),
        column.name
    );
    Err(Error::permanent(Code::NotBuilt, what))
}

/// Returns whether a default expression contains no function call and no keyword such as
/// CURRENT_TIMESTAMP.
fn is_constant(expression: &str) -> bool {
    let outside: String = Syntax::STANDARD
        .tokens(expression)
        .filter(|token| token.kind != TokenKind::String)
        .map(|token| token.text)
        .collect();
    let upper = outside.to_ascii_uppercase();
    let moments = ["CURRENT", "LOCALTIME", "SESSION_USER", "USER"];
    let is_call = |(at, _): (usize, &str)| {
        let before = outside[..at].chars().next_back();
        before.is_some_and(|c| c.is_alphanumeric() || c == '_' || c == '"')
    };
    let typmod = |(at, _): &(usize, &str)| outside[..*at].contains("::");
    !outside
        .match_indices('(')
        .any(|call| is_call(call) && !typmod(&call))
        && !moments.iter().any(|word| upper.contains(word))
}

#[cfg(test)]
mod tests {
    use super::is_constant;

    #[test]
    fn detects_function_calls_in_defaults() {
        for (expression, constant) in [
            ("'now()'::text", true),
            ("(5)::smallint", true),
            ("'1'::character varying(3)", true),
            ("ARRAY[1, 2]", true),
            ("now()", false),
            ("nextval('s'::regclass)", false),
            ("CURRENT_TIMESTAMP", false),
        ] {
            assert_eq!(is_constant(expression), constant, "{expression}");
        }
    }
}
