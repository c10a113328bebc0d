//! Replicates source schema changes to a SQLite target: new tables, added columns and dropped
//! indexes.

use common::base::error_code::Code;
use common::plan::TablePlan;
use connector_base::api::change_stream_and_applier::{changed_defaults, obsolete_indexes};
use connector_base::{Error, Result};

use crate::catalog::rowid::is_hidden_rowid;
use crate::connection::session::{SqliteSession, args, cell, quote};
use crate::ddl::column_and_key_clauses::column_clause;
use crate::ddl::schema_tasks::{create_table_sql, is_explicit_index};

/// Creates the target table, or adds columns and drops indexes so that it matches `plan`. Runs in
/// the open transaction and is idempotent.
pub async fn alter_table(
    session: &mut SqliteSession,
    before: Option<&TablePlan>,
    plan: &TablePlan,
) -> Result<()> {
    let table = &plan.target;
    let sql = "SELECT name FROM pragma_table_xinfo(?)";
    let mut existing = Vec::new();
    for row in session.query(sql, args([&table.name])).await? {
        existing.push(cell::<String>(&row, 0)?);
    }
    if existing.is_empty() {
        if before.is_some() {
            let what = format!("table {} does not exist on the target", table.name);
            return Err(Error::permanent(Code::TargetDiffers, what));
        }
        return session
            .run(&create_table_sql(table), args([]))
            .await
            .map(drop);
    }
    for column in table.copied_columns() {
        let known = existing
            .iter()
            .any(|name| name.eq_ignore_ascii_case(&column.name));
        if known || is_hidden_rowid(column) {
            continue;
        }
        let sql = format!(
            "ALTER TABLE {} ADD COLUMN {}",
            quote(&table.name),
            column_clause(column, false)
        );
        session.run(&sql, args([])).await?;
    }
    let Some(before) = before else {
        return Ok(());
    };
    let obsolete = obsolete_indexes(before, plan);
    let has_other_keys = before.target.foreign_keys != table.foreign_keys;
    if has_other_keys
        || !changed_defaults(before, plan).is_empty()
        || !obsolete.iter().all(|index| is_explicit_index(index))
    {
        let what = format!(
            "cannot alter table {}: SQLite does not support changing column defaults or \
             constraints",
            table.name
        );
        return Err(Error::permanent(Code::NotBuilt, what));
    }
    for index in obsolete {
        let existing = "SELECT count(*) FROM pragma_index_list(?) WHERE name = ? COLLATE NOCASE";
        if session
            .query_i64(existing, args([&table.name, &index.name]))
            .await?
            == Some(1)
        {
            let sql = format!("DROP INDEX {}", quote(&index.name));
            session.run(&sql, args([])).await?;
        }
    }
    Ok(())
}
