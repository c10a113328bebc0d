//! Applies source schema changes that cannot reject a row to the target: new tables, new columns,
//! wider types, changed defaults, and dropped indexes or foreign keys.
//!
//! Only the differences from the target's current catalog are applied, so the operation is
//! idempotent.

use common::base::error_code::Code;
use common::plan::TablePlan;
use common::schema::{Column, ColumnDefault};
use common::spec::job::TargetMode;
use connector_base::api::change_stream_and_applier::{changed_defaults, obsolete_indexes};
use connector_base::{Error, Result, TargetTableState};

use crate::catalog::occupancy::table_state;
use crate::catalog::type_mapping::normalize_type;
use crate::catalog::{create_table_parser, inspection};
use crate::connection::quote::{database_of, quote_ident, table_name};
use crate::ddl::leased_session::{MysqlDdlSession, with_table_context};
use crate::ddl::table_lookup::{FOREIGN_KEY_NAMES, INDEX_NAMES, look_up};
use crate::ddl::{indexes_and_keys, schema_tasks, sql_builder};

/// Alters a target table from the definition `before` to the definition in `plan`. Creates the
/// table if it is new or missing.
pub async fn alter_table(
    ddl: &mut MysqlDdlSession,
    database: &str,
    before: Option<&TablePlan>,
    plan: &TablePlan,
) -> Result<()> {
    let table = &plan.target;
    inspection::require_supported_types(table)?;
    let schema = database_of(database, table);
    let found = table_state(&mut ddl.session, schema, &table.name).await?;
    let Some(before) = before.filter(|_| found != TargetTableState::Absent) else {
        if schema != database {
            ddl.run_ddl(&sql_builder::create_database_sql(schema))
                .await?;
        }
        schema_tasks::create_table(ddl, database, plan, TargetMode::Append).await?;
        indexes_and_keys::create_indexes(ddl, database, &[table]).await?;
        return indexes_and_keys::create_foreign_keys(ddl, database, &[table]).await;
    };
    let existing = inspection::existing_columns(&mut ddl.session, database, table).await?;
    let mut changes = Vec::new();
    let mut position = "FIRST".to_owned();
    for column in &table.columns {
        let text = column_definition_sql(column, plan);
        match existing.iter().find(|found| found.name == column.name) {
            None => {
                require_constant_default(column, plan)?;
                changes.push(format!("ADD COLUMN {text} {position}"));
            }
            Some(found)
                if normalize_type(&found.native_type) != normalize_type(&column.native_type) =>
            {
                changes.push(format!("MODIFY COLUMN {text}"));
            }
            Some(_) => {}
        }
        position = format!("AFTER {}", quote_ident(&column.name));
    }
    for (was, column) in changed_defaults(before, plan) {
        changes.push(alter_default_clause(was, column, plan));
    }
    let existing = look_up(&mut ddl.session, database, &[table], FOREIGN_KEY_NAMES).await?;
    let (existing, retained) = (existing.concat(), sql_builder::named_foreign_keys(table));
    for key in sql_builder::named_foreign_keys(&before.target)
        .iter()
        .filter(|key| !retained.contains(key))
    {
        if contains_name(&existing, &key.0) {
            changes.push(format!("DROP FOREIGN KEY {}", quote_ident(&key.0)));
        }
    }
    let existing = look_up(&mut ddl.session, database, &[table], INDEX_NAMES)
        .await?
        .concat();
    for index in obsolete_indexes(before, plan) {
        if contains_name(&existing, &index.name) {
            changes.push(format!("DROP INDEX {}", quote_ident(&index.name)));
        }
    }
    if changes.is_empty() {
        return Ok(());
    }
    let name = table_name(database, table);
    let alter = format!("ALTER TABLE {name} {}", changes.join(", "));
    let altered = ddl.run_ddl(&alter).await;
    altered.map_err(|failed| with_table_context(failed, table))
}

/// Index and constraint names are case-insensitive in MySQL.
fn contains_name(names: &[String], wanted: &str) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(wanted))
}

/// Returns the `ALTER TABLE` clause that sets or drops the default of a column.
fn alter_default_clause(was: &Column, column: &Column, plan: &TablePlan) -> String {
    let uses_clock = |candidate: &Column| {
        candidate.updates_itself
            || matches!(
                candidate.default,
                Some(ColumnDefault::CurrentTimestamp { .. })
            )
    };
    let (name, text) = (
        quote_ident(&column.name),
        column_definition_sql(column, plan),
    );
    // ALTER COLUMN cannot express ON UPDATE. MODIFY is avoided for other columns, because a text
    // column would inherit the character set of the target table.
    if uses_clock(was) || uses_clock(column) {
        return format!("MODIFY COLUMN {text}");
    }
    // After DROP DEFAULT, MySQL rejects inserts that omit the column, even if it is nullable.
    let is_null = text.contains(" DEFAULT NULL") || plan.target.native_ddl.is_none();
    match &column.default {
        Some(value) => {
            let value = sql_builder::default_sql(value, &column.native_type);
            format!("ALTER COLUMN {name} SET DEFAULT {value}")
        }
        None if column.nullable && is_null => format!("ALTER COLUMN {name} SET DEFAULT NULL"),
        None => format!("ALTER COLUMN {name} DROP DEFAULT"),
    }
}

/// Returns the SQL definition of a column, taken from the source's native DDL if available.
fn column_definition_sql(column: &Column, plan: &TablePlan) -> String {
    let start = format!("  {} ", quote_ident(&column.name));
    let native = plan.target.native_ddl.as_deref().unwrap_or_default();
    let line = create_table_parser::definition_lines(native)
        .into_iter()
        .find(|line| line.starts_with(&start));
    match line {
        Some(line) => line.trim().trim_end_matches(',').to_owned(),
        None => sql_builder::column_sql(column),
    }
}

/// Rejects a new column whose values in existing rows cannot be reproduced on the target:
/// `AUTO_INCREMENT` or a non-constant default.
fn require_constant_default(column: &Column, plan: &TablePlan) -> Result<()> {
    let is_volatile = matches!(
        column.default,
        Some(ColumnDefault::CurrentTimestamp { .. } | ColumnDefault::Expression(_))
    );
    let unknown = column.generated.is_none() && (column.auto_increment || is_volatile);
    if !unknown {
        return Ok(());
    }
    let what = format!(
        "cannot add column {}.{} on the target: its default is not a constant, so its values \
         in existing rows are known only on the source",
        plan.target.full_name(),
        column.name
    );
    Err(Error::permanent(Code::NotBuilt, what))
}
