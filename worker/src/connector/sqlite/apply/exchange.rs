//! Replaces tables with their reloaded staging tables in one transaction: drops the old table,
//! renames the staging table, then creates the indexes and restores the triggers. Indexes come
//! after the drop because their names must be unique in the database.

use common::code::Code;
use common::job::Reload;
use common::limits;
use common::plan::TablePlan;
use common::schema::{Engine, TableSchema};

use crate::connector::sqlite::ddl;
use crate::connector::sqlite::session::{Session, args, cell, quote};
use crate::connector::{Error, Exchange, Result};

/// Redirects the plans in `tables` to the staging tables of `reload`.
pub fn beside(tables: &mut [TablePlan], reload: &Reload) {
    for plan in tables {
        let name = format!("{}_{}", reload.place, plan.target.name);
        plan.source.native_ddl =
            { plan.source.native_ddl.as_deref() }.map(|sql| renamed(sql, &name));
        plan.target.name = name;
    }
}

/// Replaces the object name in a `CREATE TABLE` or `CREATE INDEX` statement. SQLite stores the
/// leading keywords normalized and the rest as written.
fn renamed(sql: &str, name: &str) -> String {
    const STARTS: [&str; 3] = ["CREATE TABLE ", "CREATE INDEX ", "CREATE UNIQUE INDEX "];
    let parts = |start: &&'static str| Some((*start, sql.strip_prefix(*start)?));
    let Some((start, rest)) = STARTS.iter().find_map(parts) else {
        return sql.to_owned();
    };
    let (_, after_name) = Engine::Sqlite.syntax().split_first(rest);
    format!("{start}{}{after_name}", quote(name))
}

/// Swaps the tables within the open transaction. A missing staging table means that the swap
/// already happened.
pub async fn run(session: &mut Session, tables: &[Exchange]) -> Result<()> {
    // Without this pragma, a rename also rewrites references in foreign keys, views and triggers.
    session
        .rows("PRAGMA legacy_alter_table = ON", args([]))
        .await?;
    for Exchange {
        beside,
        table,
        left,
    } in tables
    {
        let there = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name = ?";
        if session.number(there, args([&beside.target.name])).await? != Some(1) {
            continue;
        }
        let name = &table.target.name;
        let sql =
            "SELECT sql FROM sqlite_master WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE";
        let mut triggers = Vec::new();
        for row in session.rows(sql, args([name])).await? {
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
        for (index, sql) in ddl::index_statements(table) {
            let Some(sql) = sql else {
                let what = format!("cannot recreate expression index {index} on table {name}: no usable \
                     definition is available");
                return Err(Error::permanent(Code::NotBuilt, what));
            };
            make_room(session, &index, left).await?;
            session.run(&sql, args([])).await?;
        }
        for trigger in triggers {
            session.run(&trigger, args([])).await?;
        }
    }
    Ok(())
}

/// Frees an index name that one of the job's obsolete tables (`left`) uses, by recreating that
/// index under another name.
async fn make_room(session: &mut Session, index: &str, left: &[TableSchema]) -> Result<()> {
    let sql =
        "SELECT tbl_name, sql FROM sqlite_master WHERE type = 'index' AND name = ? COLLATE NOCASE";
    let Some(row) = session.row(sql, args([index])).await? else {
        return Ok(());
    };
    let (table, made): (String, String) = (cell(&row, 0)?, cell(&row, 1)?);
    // Leave indexes of unrelated tables alone; SQLite then reports the name conflict.
    if left.iter().any(|old| old.name.eq_ignore_ascii_case(&table)) {
        let drop = format!("DROP INDEX {}", quote(index));
        session.run(&drop, args([])).await?;
        let again = renamed(&made, &format!("old_{table}_{index}"));
        session.run(&again, args([])).await?;
    }
    Ok(())
}

/// Drops all staging tables whose names start with the given prefix.
pub async fn discard(session: &mut Session, place: &str) -> Result<()> {
    session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
    let sql = format!(
        "SELECT name FROM sqlite_master WHERE type = 'table' AND substr(name, 1, {}) = ?",
        place.len()
    );
    for row in session.rows(&sql, args([place])).await? {
        let name: String = cell(&row, 0)?;
        let drop = format!("DROP TABLE IF EXISTS {}", quote(&name));
        session.run(&drop, args([])).await?;
    }
    session.commit().await
}

#[cfg(test)]
mod tests {
    use super::renamed;

    #[test]
    fn another_name_is_put_into_the_own_statement() {
        for (sql, wanted) in [
            ("CREATE TABLE t(a)", "CREATE TABLE \"x\"(a)"),
            ("CREATE TABLE \"a \"\"b\" (a)", "CREATE TABLE \"x\" (a)"),
            ("CREATE TABLE [a b](a)", "CREATE TABLE \"x\"(a)"),
            ("CREATE TABLE t\n(a)", "CREATE TABLE \"x\"\n(a)"),
            (
                "CREATE UNIQUE INDEX [i j] ON t(a)",
                "CREATE UNIQUE INDEX \"x\" ON t(a)",
            ),
        ] {
            assert_eq!(renamed(sql, "x"), wanted);
        }
    }
}
