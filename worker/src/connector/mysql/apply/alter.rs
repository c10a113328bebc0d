//! Applies source schema changes that cannot reject a row to the target: new tables, new columns,
//! wider types, changed defaults, and dropped indexes or foreign keys.
//!
//! Only the differences from the target's current catalog are applied, so the operation is
//! idempotent.

use common::code::Code;
use common::job::TargetMode;
use common::plan::TablePlan;
use common::schema::{Column, ColumnDefault};

use crate::connector::changes::{lost_indexes, other_defaults};
use crate::connector::mysql::define::{self, about};
use crate::connector::mysql::quote::{database_of, ident, table_name};
use crate::connector::mysql::target::Target;
use crate::connector::mysql::types::bare;
use crate::connector::mysql::{ddl, definition, inspect};
use crate::connector::{Error, Occupied, Result};

/// Alters a target table from the definition `before` to the definition in `plan`. Creates the
/// table if it is new or missing.
pub async fn run(
    at: &mut Target,
    database: &str,
    before: Option<&TablePlan>,
    plan: &TablePlan,
) -> Result<()> {
    let table = &plan.target;
    inspect::refuse_unsupported(table)?;
    let home = database_of(database, table);
    let found = define::occupied(&mut at.session, home, &table.name).await?;
    let Some(before) = before.filter(|_| found != Occupied::Absent) else {
        if home != database {
            at.change(&ddl::create_database(home)).await?;
        }
        define::create(at, database, plan, TargetMode::Append).await?;
        define::index(at, database, table).await?;
        return define::foreign_keys(at, database, table).await;
    };
    let there = inspect::columns_there(&mut at.session, database, table).await?;
    let mut changes = Vec::new();
    let mut place = "FIRST".to_owned();
    for column in &table.columns {
        let text = text_of(column, plan);
        match there.iter().find(|found| found.name == column.name) {
            None => {
                refuse_unknown(column, plan)?;
                changes.push(format!("ADD COLUMN {text} {place}"));
            }
            Some(found) if bare(&found.native_type) != bare(&column.native_type) => {
                changes.push(format!("MODIFY COLUMN {text}"));
            }
            Some(_) => {}
        }
        place = format!("AFTER {}", ident(&column.name));
    }
    for (was, column) in other_defaults(before, plan) {
        changes.push(set_default(was, column, plan));
    }
    let (there, kept) = (
        define::key_names(&mut at.session, database, table).await?,
        ddl::named_keys(table),
    );
    for key in ddl::named_keys(&before.target)
        .iter()
        .filter(|key| !kept.contains(key))
    {
        if there.iter().any(|name| name.eq_ignore_ascii_case(&key.0)) {
            changes.push(format!("DROP FOREIGN KEY {}", ident(&key.0)));
        }
    }
    let there = define::index_names(&mut at.session, database, table).await?;
    for index in lost_indexes(before, plan) {
        if there
            .iter()
            .any(|name| name.eq_ignore_ascii_case(&index.name))
        {
            changes.push(format!("DROP INDEX {}", ident(&index.name)));
        }
    }
    if changes.is_empty() {
        return Ok(());
    }
    let name = table_name(database, table);
    let alter = format!("ALTER TABLE {name} {}", changes.join(", "));
    let altered = at.change(&alter).await;
    altered.map_err(|failed| about(failed, table))
}

/// Returns the `ALTER TABLE` clause that sets or drops the default of a column.
fn set_default(was: &Column, column: &Column, plan: &TablePlan) -> String {
    let is_clock = |one: &Column| {
        one.updates_itself || matches!(one.default, Some(ColumnDefault::CurrentTimestamp { .. }))
    };
    let (name, text) = (ident(&column.name), text_of(column, plan));
    // ALTER COLUMN cannot express ON UPDATE. MODIFY is avoided for other columns, because a text
    // column would inherit the character set of the target table.
    if is_clock(was) || is_clock(column) {
        return format!("MODIFY COLUMN {text}");
    }
    // After DROP DEFAULT, MySQL rejects inserts that omit the column, even if it is nullable.
    let is_null = text.contains(" DEFAULT NULL") || plan.target.native_ddl.is_none();
    match &column.default {
        Some(value) => {
            let value = ddl::default(value, &column.native_type);
            format!("ALTER COLUMN {name} SET DEFAULT {value}")
        }
        None if column.nullable && is_null => format!("ALTER COLUMN {name} SET DEFAULT NULL"),
        None => format!("ALTER COLUMN {name} DROP DEFAULT"),
    }
}

/// Returns the SQL definition of a column, taken from the source's native DDL if available.
fn text_of(column: &Column, plan: &TablePlan) -> String {
    let start = format!("  {} ", ident(&column.name));
    let native = plan.target.native_ddl.as_deref().unwrap_or_default();
    let line = definition::lines(native)
        .into_iter()
        .find(|line| line.starts_with(&start));
    match line {
        Some(line) => line.trim().trim_end_matches(',').to_owned(),
        None => ddl::column(column),
    }
}

/// Rejects a new column whose values in existing rows cannot be reproduced on the target:
/// `AUTO_INCREMENT` or a non-constant default.
fn refuse_unknown(column: &Column, plan: &TablePlan) -> Result<()> {
    let moment = matches!(
        column.default,
        Some(ColumnDefault::CurrentTimestamp { .. } | ColumnDefault::Expression(_))
    );
    let unknown = column.generated.is_none() && (column.auto_increment || moment);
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
