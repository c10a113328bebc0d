//! Generates the statements that alter SQLite tables in place. SQLite can only rename tables, and add,
//! drop and rename columns.

use std::collections::BTreeSet;

use common::schema::difference::{Backfill, TableChange};
use common::schema::{CheckConstraint, Column, ColumnDefault, Engine};
use common::sql::condition::references_column;
use connector_base::Result;
use connector_base::api::table_alteration::{SchemaAlteration, TableAlteration};
use connector_base::shared::pending_changes::{
    PendingColumns, PendingTables, ordered_renames, pending_indexes,
};

use crate::connection::session::{SqliteSession, args, cell, quote};
use crate::ddl::column_and_key_clauses::column_clause;

/// Returns the statements that the target still needs.
pub(super) async fn alteration_sql(
    session: &mut SqliteSession,
    alteration: &SchemaAlteration,
) -> Result<Vec<String>> {
    let mut existing = BTreeSet::new();
    for table in PendingTables::candidates(alteration) {
        if !column_names(session, &table.name).await?.is_empty() {
            existing.insert(table);
        }
    }
    let names = PendingTables::new(alteration, &existing)?;
    let mut statements = Vec::new();
    for (table, current) in alteration.tables.iter().zip(&names.current) {
        statements.extend(table_statements(session, table, &current.name).await?);
    }
    for (from, to) in &names.renames {
        statements.push(format!(
            "ALTER TABLE {} RENAME TO {}",
            quote(&from.name),
            quote(&to.name)
        ));
    }
    Ok(statements)
}

/// Returns an empty list if the table does not exist.
async fn column_names(session: &mut SqliteSession, table: &str) -> Result<Vec<String>> {
    pragma_names(session, "table_xinfo", table).await
}

async fn pragma_names(
    session: &mut SqliteSession,
    pragma: &str,
    subject: &str,
) -> Result<Vec<String>> {
    let sql = format!("SELECT name FROM pragma_{pragma}(?) WHERE name IS NOT NULL");
    let rows = session.query(&sql, args([subject])).await?;
    rows.iter().map(|row| cell::<String>(row, 0)).collect()
}

async fn table_statements(
    session: &mut SqliteSession,
    table: &TableAlteration,
    name: &str,
) -> Result<Vec<String>> {
    table.require_alterable(false)?;
    if !table
        .difference
        .changes
        .iter()
        .all(|change| is_supported(table, change))
    {
        return Err(table.unsupported("SQLite cannot change types, defaults or constraints"));
    }
    let columns = column_names(session, name).await?;
    let pending = PendingColumns::new(table, &Vec::from_iter(columns.iter().map(String::as_str)))?;
    let indexes = pragma_names(session, "index_list", name).await?;
    let (mut dropped, renamed) =
        pending_indexes(table, &Vec::from_iter(indexes.iter().map(String::as_str)));
    // A renamed index is created again when the job ends. Those of constraints follow their table.
    dropped.extend(
        renamed
            .iter()
            .map(|(from, _)| *from)
            .filter(|from| !from.starts_with("sqlite_")),
    );
    let mut statements = Vec::new();
    for index in &indexes {
        let used = pragma_names(session, "index_info", index).await?;
        if dropped.contains(&index.as_str()) {
            statements.push(format!("DROP INDEX {}", quote(index)));
        } else if used
            .iter()
            .any(|column| pending.dropped.contains(&column.as_str()))
        {
            return Err(table.blocked(&format!("index {index} uses a dropped column")));
        }
    }
    let mut actions = Vec::from_iter(
        pending
            .dropped
            .iter()
            .map(|column| format!("DROP COLUMN {}", quote(column))),
    );
    let renames = Vec::from_iter(
        pending
            .renamed
            .iter()
            .map(|&(from, to)| (from.to_owned(), to.to_owned())),
    );
    for (from, to) in ordered_renames(renames, |name| name) {
        actions.push(format!("RENAME COLUMN {} TO {}", quote(&from), quote(&to)));
    }
    for column in &table.after.target.columns {
        if pending.added.contains(&column.name.as_str()) && !column.is_implicit {
            require_default_backfill(table, column)?;
            actions.push(add_column_action(table, column));
        }
    }
    statements.extend(
        actions
            .iter()
            .map(|action| format!("ALTER TABLE {} {action}", quote(name))),
    );
    Ok(statements)
}

fn add_column_action(table: &TableAlteration, column: &Column) -> String {
    let checks = table.after.target.checks.iter();
    let checks = checks.filter(|check| added_column_of(table, check) == Some(column));
    let mut clauses = vec![column_clause(column, false)];
    clauses.extend(checks.map(|check| check.clause(quote)));
    format!("ADD COLUMN {}", clauses.join(" "))
}

/// Returns the new column with which SQLite can add a constraint: the only one that it reads.
fn added_column_of<'a>(table: &'a TableAlteration, check: &CheckConstraint) -> Option<&'a Column> {
    let columns = table.after.target.columns.iter();
    let mut read =
        columns.filter(|column| references_column(&check.expression, Engine::Sqlite, &column.name));
    let column = read.next()?;
    let is_added = table.old_column(&column.name).is_none();
    (is_added && read.next().is_none()).then_some(column)
}

fn is_supported(table: &TableAlteration, change: &TableChange) -> bool {
    let after = &table.after.target;
    match change {
        TableChange::WidenType(name) | TableChange::ChangeType(name) => {
            let columns = table.old_column(name).zip(after.column(name));
            columns.is_some_and(|(old, new)| {
                (&old.native_type, &old.collation) == (&new.native_type, &new.collation)
            })
        }
        TableChange::AddCheck(check) => {
            !table.after.keeps_definition() && added_column_of(table, check).is_some()
        }
        TableChange::ColumnOrder => !table.after.keeps_definition(),
        TableChange::RenameTable
        | TableChange::AddColumn { .. }
        | TableChange::DropColumn(_)
        | TableChange::RenameColumn { .. }
        | TableChange::Comment(_)
        | TableChange::AddIndex(_)
        | TableChange::DropIndex(_)
        | TableChange::RenameIndex { .. } => true,
        _ => false,
    }
}

/// Fails unless existing rows may get the column's default, which cannot be changed afterwards.
fn require_default_backfill(table: &TableAlteration, column: &Column) -> Result<()> {
    match (table.backfill(&column.name), &column.default) {
        _ if table.is_synced || column.generated.is_some() => Ok(()),
        (Some(Backfill::Unknown), _) => table.require_constant_default(column),
        (Some(Backfill::Null), None) => Ok(()),
        (Some(Backfill::Value(cell)), Some(ColumnDefault::Literal(text)))
            if cell == text.as_bytes() =>
        {
            Ok(())
        }
        _ => Err(table.unsupported(&format!(
            "existing rows do not have the default of the new column {}",
            column.name
        ))),
    }
}
