//! Preflight checks for a source: `SELECT` privileges, tables without keys, storage engines, and
//! possible replication from the target.

use common::base::error_code::Code;
use common::plan::naming;
use common::plan::preflight_result::Check;
use common::schema::{Engine, TableSchema};
use connector_base::shared::preflight::check_results::{format_name_list, with_fixes};
use connector_base::{Probed, Result};

use super::check_context::{MysqlCheckContext, column_text, is_privilege_error};
use super::server::database_literal;
use crate::connection::quote::{database_of, quote_ident, table_name};
use crate::connection::replica_status::is_replica;
use crate::connection::server_variables::current_account;

pub async fn run_source_checks(ask: &mut MysqlCheckContext<'_>) -> Vec<Check> {
    let mut checks = Vec::new();
    let answer = check_select_privileges(ask).await;
    checks.push(ask.finish_check("privileges", answer).await);
    checks.push(check_keyless_tables(ask));
    let answer = check_storage_engines(ask).await;
    checks.push(ask.finish_check("storage-engines", answer).await);
    if let Some(answer) = check_upstream(ask).await.transpose() {
        checks.push(ask.finish_check("upstream", answer).await);
    }
    checks
}

/// Warns if the target could be this server's primary and the account cannot tell. Fails if the job would then
/// destroy its own source. MariaDB shows running replication to every account, so only MySQL can get that far.
async fn check_upstream(ask: &mut MysqlCheckContext<'_>) -> Result<Option<Check>> {
    let target = &ask.request.spec.target;
    let is_namesake = target.engine() == Some(Engine::Mysql)
        && !target.is_archive()
        && naming::default_schema(target).as_ref() == Some(&ask.host.database);
    if !is_namesake {
        return Ok(None);
    }
    let means =
        "if the target is the source's primary, writes to the target also change the source";
    let spec = &ask.request.spec;
    let may_destroy_source =
        spec.is_destructive() && !spec.overwrite_active_target && !ask.session.info.mariadb;
    Ok(match is_replica(&mut ask.session).await? {
        Probed::Known(_) => None,
        Probed::Unknown(unknown) if may_destroy_source => {
            let check = unknown.failed("upstream", ask.side, means);
            Some(check.fix(
                "-- or, if the target is not the source's primary, add \
                     --overwrite-active-target",
            ))
        }
        Probed::Unknown(unknown) => Some(unknown.warning("upstream", ask.side, means)),
    })
}

/// Tests the `SELECT` privilege on each table with a `LIMIT 0` query.
async fn check_select_privileges(ask: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "privileges";
    let tables: Vec<TableSchema> = ask.request.tables.clone();
    let mut refused = Vec::new();
    for table in &tables {
        let full = table_name(&ask.host.database, table);
        match ask
            .query_rows(&format!("SELECT * FROM {full} LIMIT 0"))
            .await
        {
            Ok(_) => {}
            Err(failed) if is_privilege_error(&failed) => refused.push(table),
            Err(failed) => return Err(failed.into()),
        }
    }
    if refused.is_empty() {
        let found = format!(
            "the user can read all selected tables ({} tested)",
            tables.len()
        );
        return Ok(ask.passed(name, found));
    }
    let grantee = current_account(&mut ask.session).await?;
    let fixes = refused.iter().map(|table| {
        let database = quote_ident(database_of(&ask.host.database, table));
        let table = quote_ident(&table.name);
        format!("GRANT SELECT ON {database}.{table} TO {grantee}")
    });
    let names: Vec<String> = refused.iter().map(|table| table.full_name()).collect();
    let check = ask
        .failed(name, Code::Privileges, format_name_list(&names))
        .means("the user lacks the SELECT privilege on these tables");
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

fn check_keyless_tables(ask: &MysqlCheckContext<'_>) -> Check {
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
        return ask.passed(
            name,
            "every table has a primary key or a NOT NULL unique key",
        );
    }
    let names: Vec<String> = keyless.iter().map(|table| table.full_name()).collect();
    let fixes = keyless.iter().map(|table| {
        let full = table_name(&ask.host.database, table);
        format!(
            "ALTER TABLE {full} ADD COLUMN sterna_key BIGINT UNSIGNED AUTO_INCREMENT PRIMARY KEY"
        )
    });
    let check = ask
        .warning(name, Code::CheckFound, format_name_list(&names))
        .means(
            "a table without a key is copied as one partition in one snapshot and restarts from \
         the beginning after a failure; verification compares its rows as a multiset",
        );
    with_fixes(check, fixes.collect::<Vec<_>>())
}

async fn check_storage_engines(ask: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "storage-engines";
    let sql = format!(
        "SELECT table_name, engine FROM information_schema.tables WHERE table_schema = {} AND \
         table_type <> 'VIEW' AND engine <> 'InnoDB' ORDER BY 1",
        database_literal(ask)
    );
    let rows = ask.query_rows(&sql).await?;
    let tables = &ask.request.tables;
    let chosen = |row: &&Vec<String>| tables.iter().any(|table| table.name == column_text(row, 0));
    let rows: Vec<&Vec<String>> = rows.iter().filter(chosen).collect();
    if rows.is_empty() {
        return Ok(ask.passed(name, "all tables use InnoDB"));
    }
    let said = rows
        .iter()
        .map(|row| format!("table {} uses {}", column_text(row, 0), column_text(row, 1)));
    let database = quote_ident(&ask.host.database);
    let fixes = rows.iter().map(|row| {
        let table = quote_ident(column_text(row, 0));
        format!("ALTER TABLE {database}.{table} ENGINE = InnoDB")
    });
    let check = ask
        .warning(
            name,
            Code::CheckFound,
            format_name_list(&said.collect::<Vec<_>>()),
        )
        .means(
            "non-transactional tables do not support CDC; on a MySQL or MariaDB target they \
             are created with InnoDB",
        );
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}
