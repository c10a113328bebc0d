//! Preflight checks for a source: `SELECT` privileges, tables without keys, storage engines, and
//! possible replication from the target.

use common::check::Check;
use common::code::Code;
use common::naming;
use common::schema::{Engine, TableSchema};

use super::super::quote::{database_of, ident, table_name};
use super::super::replica::is_replica;
use super::super::variables::grantee;
use super::ask::{Asker, cell, may_not};
use super::server::of_database;
use crate::connector::answers::{listed, with_fixes};
use crate::connector::{Probed, Result};

pub async fn run(ask: &mut Asker<'_>) -> Vec<Check> {
    let mut checks = Vec::new();
    let answer = privileges(ask).await;
    checks.push(ask.settled("privileges", answer).await);
    checks.push(keyless_tables(ask));
    let answer = storage_engines(ask).await;
    checks.push(ask.settled("storage-engines", answer).await);
    if let Some(answer) = upstream(ask).await.transpose() {
        checks.push(ask.settled("upstream", answer).await);
    }
    checks
}

/// Warns if the target could be this server's primary and the account cannot tell. Fails if the job would then
/// destroy its own source. MariaDB shows running replication to every account, so only MySQL can get that far.
async fn upstream(ask: &mut Asker<'_>) -> Result<Option<Check>> {
    let target = &ask.request.spec.target;
    let is_namesake = target.engine() == Some(Engine::Mysql)
        && !target.is_archive()
        && naming::default_schema(target).as_ref() == Some(&ask.host.database);
    if !is_namesake {
        return Ok(None);
    }
    let means = "if the target is the source's primary, writes to the target also change the source";
    let spec = &ask.request.spec;
    let may_destroy_source =
        spec.is_destructive() && !spec.overwrite_active_target && !ask.session.facts.mariadb;
    Ok(match is_replica(&mut ask.session).await? {
        Probed::Known(_) => None,
        Probed::Unknown(unknown) if may_destroy_source => {
            let check = unknown.failed("upstream", ask.end, means);
            Some(
                check.fix("-- or, if the target is not the source's primary, add \
                     --overwrite-active-target"),
            )
        }
        Probed::Unknown(unknown) => Some(unknown.warning("upstream", ask.end, means)),
    })
}

/// Tests the `SELECT` privilege on each table with a `LIMIT 0` query.
async fn privileges(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "privileges";
    let tables: Vec<TableSchema> = ask.request.tables.clone();
    let mut refused = Vec::new();
    for table in &tables {
        let full = table_name(&ask.host.database, table);
        match ask.texts(&format!("SELECT * FROM {full} LIMIT 0")).await {
            Ok(_) => {}
            Err(failed) if may_not(&failed) => refused.push(table),
            Err(failed) => return Err(failed.into()),
        }
    }
    if refused.is_empty() {
        let found = format!("the user can read all selected tables ({} tested)", tables.len());
        return Ok(ask.passed(name, found));
    }
    let grantee = grantee(&mut ask.session).await?;
    let fixes = refused.iter().map(|table| {
        let database = ident(database_of(&ask.host.database, table));
        let table = ident(&table.name);
        format!("GRANT SELECT ON {database}.{table} TO {grantee}")
    });
    let names: Vec<String> = refused.iter().map(|table| table.full_name()).collect();
    let check = ask
        .failed(name, Code::Privileges, listed(&names))
        .means("the user lacks the SELECT privilege on these tables");
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

fn keyless_tables(ask: &Asker<'_>) -> Check {
    let name = "keyless-tables";
    let is_key = |table: &&TableSchema| {
        let whole = |index: &common::schema::Index| {
            let columns = &index.columns;
            let sound = |column: &common::schema::IndexColumn| {
                let known = table.column(&column.name);
                column.prefix.is_none() && known.is_some_and(|known| !known.nullable)
            };
            index.names_rows() && columns.iter().all(sound)
        };
        !table.primary_key.is_empty() || table.indexes.iter().any(whole)
    };
    let keyless = ask.request.tables.iter().filter(|table| !is_key(table));
    let keyless: Vec<&TableSchema> = keyless.collect();
    if keyless.is_empty() {
        return ask.passed(name, "every table has a primary key or a NOT NULL unique key");
    }
    let names: Vec<String> = keyless.iter().map(|table| table.full_name()).collect();
    let fixes = keyless.iter().map(|table| {
        let full = table_name(&ask.host.database, table);
        format!(
            "ALTER TABLE {full} ADD COLUMN sterna_key BIGINT UNSIGNED AUTO_INCREMENT PRIMARY KEY"
        )
    });
    let check = ask.warning(name, Code::CheckFound, listed(&names)).means(
        "a table without a key is copied as one partition in one snapshot and restarts from \
         the beginning after a failure; verification compares its rows as a multiset",
    );
    with_fixes(check, fixes.collect::<Vec<_>>())
}

async fn storage_engines(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "storage-engines";
    let sql = format!(
        "SELECT table_name, engine FROM information_schema.tables WHERE table_schema = {} AND \
         table_type <> 'VIEW' AND engine <> 'InnoDB' ORDER BY 1",
        of_database(ask)
    );
    let rows = ask.texts(&sql).await?;
    let tables = &ask.request.tables;
    let chosen = |row: &&Vec<String>| tables.iter().any(|table| table.name == cell(row, 0));
    let rows: Vec<&Vec<String>> = rows.iter().filter(chosen).collect();
    if rows.is_empty() {
        return Ok(ask.passed(name, "all tables use InnoDB"));
    }
    let said = rows
        .iter()
        .map(|row| format!("table {} uses {}", cell(row, 0), cell(row, 1)));
    let database = ident(&ask.host.database);
    let fixes = rows.iter().map(|row| {
        let table = ident(cell(row, 0));
        format!("ALTER TABLE {database}.{table} ENGINE = InnoDB")
    });
    let check = ask
        .warning(name, Code::CheckFound, listed(&said.collect::<Vec<_>>()))
        .means(
            "non-transactional tables do not support CDC; on a MySQL or MariaDB target they \
             are created with InnoDB",
        );
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}
