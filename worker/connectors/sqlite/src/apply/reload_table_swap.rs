//! Replaces tables with their reloaded staging tables in one transaction: drops the old table,
//! renames the staging table, then creates the indexes and restores the triggers. Indexes come
//! after the drop because their names must be unique in the database.

use common::base::error_code::Code;
use common::base::limits;
use common::plan::TablePlan;
use common::schema::{Engine, TableSchema};
use common::spec::job::ReloadSpec;
use connector_base::shared::target_only::Replacement;
use connector_base::{Error, Result, TableSwap};

use crate::catalog::inspection;
use crate::connection::session::{SqliteSession, args, cell, quote};
use crate::ddl::{schema_tasks, target_only};

/// Redirects the plans in `tables` to the staging tables of `reload`.
pub(crate) fn use_staging_tables(tables: &mut [TablePlan], reload: &ReloadSpec) {
    for plan in tables {
        let name = format!("{}_{}", reload.place, plan.target.name);
        plan.source.native_ddl =
            { plan.source.native_ddl.as_deref() }.map(|sql| rename_in_create(sql, &name));
        plan.target.name = name;
    }
}

/// Replaces the object name in a `CREATE TABLE` or `CREATE INDEX` statement. SQLite stores the
/// leading keywords normalized and the rest as written.
fn rename_in_create(sql: &str, name: &str) -> String {
    const PREFIXES: [&str; 4] = [
        "CREATE TABLE ",
        "CREATE VIRTUAL TABLE ",
        "CREATE INDEX ",
        "CREATE UNIQUE INDEX ",
    ];
    let parts = |start: &&'static str| Some((*start, sql.strip_prefix(*start)?));
    let Some((start, rest)) = PREFIXES.iter().find_map(parts) else {
        return sql.to_owned();
    };
    let (_, after_name) = Engine::Sqlite.syntax().split_first(rest);
    format!("{start}{}{after_name}", quote(name))
}

/// A missing staging table means that the swap already happened.
pub(super) async fn is_pending(session: &mut SqliteSession, swap: &TableSwap) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name = ?";
    let name = &swap.beside.target.name;
    Ok(session.query_i64(sql, args([name])).await? == Some(1))
}

/// Swaps the tables within the open transaction. `plans` lists all tables of the job.
pub(super) async fn swap_tables(
    session: &mut SqliteSession,
    tables: &[TableSwap],
    plans: &[TablePlan],
) -> Result<()> {
    let stored = inspection::read_tables(session).await?;
    // Without this pragma, a rename also rewrites references in foreign keys, views and triggers.
    session
        .query("PRAGMA legacy_alter_table = ON", args([]))
        .await?;
    for swap in tables {
        if !is_pending(session, swap).await? {
            continue;
        }
        let (beside, table, left) = (&swap.beside, &swap.table, &swap.left);
        let name = &table.target.name;
        let sql =
            "SELECT sql FROM sqlite_master WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE";
        let mut triggers = Vec::new();
        for row in session.query(sql, args([name])).await? {
            triggers.push(cell::<String>(&row, 0)?);
        }
        let drop = format!("DROP TABLE IF EXISTS {}", quote(name));
        session.run(&drop, args([])).await?;
        let rename = format!(
            "ALTER TABLE {} RENAME TO {}",
            quote(&beside.target.name),
            quote(name)
        );
        session.run(&rename, args([])).await?;
        for (index, sql) in schema_tasks::index_statements(table) {
            let Some(sql) = sql else {
                let what = format!(
                    "cannot recreate expression index {index} on table {name}: no usable \
                     definition is available"
                );
                return Err(Error::permanent(Code::NotBuilt, what));
            };
            free_index_name(session, &index, left).await?;
            session.run(&sql, args([])).await?;
        }
        if let Some(replaced) = Replacement::of_swap(plans, swap) {
            for (index, sql) in target_only::find_indexes(&stored, replaced)? {
                let created = session.run(&sql, args([])).await;
                created.map_err(|error| replaced.rejection(&format!("index {index}"), error))?;
            }
        }
        schema_tasks::analyze_table(session, name).await?;
        for trigger in triggers {
            session.run(&trigger, args([])).await?;
        }
    }
    Ok(())
}

/// Frees an index name that one of the job's obsolete tables (`left`) uses, by recreating that
/// index under another name.
async fn free_index_name(
    session: &mut SqliteSession,
    index: &str,
    left: &[TableSchema],
) -> Result<()> {
    let sql =
        "SELECT tbl_name, sql FROM sqlite_master WHERE type = 'index' AND name = ? COLLATE NOCASE";
    let Some(row) = session.query_row(sql, args([index])).await? else {
        return Ok(());
    };
    let (table, create): (String, String) = (cell(&row, 0)?, cell(&row, 1)?);
    // Leave indexes of unrelated tables alone; SQLite then reports the name conflict.
    if left.iter().any(|old| old.name.eq_ignore_ascii_case(&table)) {
        let drop = format!("DROP INDEX {}", quote(index));
        session.run(&drop, args([])).await?;
        let recreate = rename_in_create(&create, &format!("old_{table}_{index}"));
        session.run(&recreate, args([])).await?;
    }
    Ok(())
}

/// Drops all staging tables whose names start with the given prefix.
pub(crate) async fn drop_staging_tables(session: &mut SqliteSession, prefix: &str) -> Result<()> {
    session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
    let sql = format!(
        "SELECT name FROM sqlite_master WHERE type = 'table' AND substr(name, 1, {}) = ?",
        prefix.len()
    );
    for row in session.query(&sql, args([prefix])).await? {
        let name: String = cell(&row, 0)?;
        let drop = format!("DROP TABLE IF EXISTS {}", quote(&name));
        session.run(&drop, args([])).await?;
    }
    session.commit().await
}

#[cfg(test)]
mod tests {
    use super::rename_in_create;

    #[test]
    fn create_statement_is_renamed_in_every_quoting_style() {
        for (sql, expected) in [
            ("CREATE TABLE t(a)", "CREATE TABLE \"x\"(a)"),
            ("CREATE TABLE \"a \"\"b\" (a)", "CREATE TABLE \"x\" (a)"),
            (
                "CREATE VIRTUAL TABLE t USING fts5(a)",
                "CREATE VIRTUAL TABLE \"x\" USING fts5(a)",
            ),
            ("CREATE TABLE [a b](a)", "CREATE TABLE \"x\"(a)"),
            ("CREATE TABLE t\n(a)", "CREATE TABLE \"x\"\n(a)"),
            (
                "CREATE UNIQUE INDEX [i j] ON t(a)",
                "CREATE UNIQUE INDEX \"x\" ON t(a)",
            ),
        ] {
            assert_eq!(rename_in_create(sql, "x"), expected);
        }
    }
}
