//! Preflight checks for a source: `SELECT` privileges, tables without keys, storage engines, and
//! possible replication from the target.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::base::glob_pattern::is_literal;
use common::cdc::FollowMode;
use common::plan::naming;
use common::plan::preflight_result::Check;
use common::schema::{Engine, TableSchema};
use connector_base::shared::connection::query_batch::QueryBatch;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};
use connector_base::{Probed, Result};

use super::check_context::{MysqlCheckContext, is_privilege_error};

use crate::connection::lock_probe::ALWAYS_PROBED_MAX;
use crate::connection::quote::{database_of, quote_ident, table_name};
use crate::connection::replica_status::is_replica;
use crate::connection::server_variables::current_account;

pub(crate) async fn run_source_checks(ctx: &mut MysqlCheckContext<'_>) -> Vec<Check> {
    let mut checks = Vec::new();
    let answer = check_select_privileges(ctx).await;
    checks.push(ctx.finish_check("privileges", answer).await);
    if let Some(answer) = check_selection(ctx).await.transpose() {
        checks.push(ctx.finish_check("databases", answer).await);
    }
    checks.push(check_keyless_tables(ctx));
    let answer = check_storage_engines(ctx).await;
    checks.push(ctx.finish_check("storage-engines", answer).await);
    if let Some(answer) = check_upstream(ctx).await.transpose() {
        checks.push(ctx.finish_check("upstream", answer).await);
    }
    checks
}

/// Fails if a new job names a database that the account cannot find.
async fn check_selection(ctx: &mut MysqlCheckContext<'_>) -> Result<Option<Check>> {
    let is_new = !ctx.request.spec.has_parent();
    let Some(mut missing) = ctx
        .host
        .selection
        .as_ref()
        .filter(|_| is_new)
        .map(|selection| selection.include.clone())
    else {
        return Ok(None);
    };
    let existing = ctx.session.all_databases().await?;
    missing.retain(|name| is_literal(name) && !existing.contains(name));
    Ok((!missing.is_empty()).then(|| {
        ctx.failed(
            "databases",
            Code::NoSuchDatabase,
            format_name_list(&missing),
        )
        .means("these databases do not exist, belong to the system, or are hidden from the account")
        .fix("-- correct the names, or grant SELECT on these databases")
    }))
}

/// Warns if the target could be this server's primary and the account cannot tell. Fails if the job would then
/// destroy its own source. MariaDB shows running replication to every account, so only MySQL can get that far.
async fn check_upstream(ctx: &mut MysqlCheckContext<'_>) -> Result<Option<Check>> {
    let target = &ctx.request.spec.target;
    let has_same_name = target.engine() == Some(Engine::Mysql)
        && !target.is_archive()
        && naming::default_schema(target).as_ref() == Some(&ctx.host.database);
    if !has_same_name {
        return Ok(None);
    }
    let impact =
        "if the target is the source's primary, writes to the target also change the source";
    let spec = &ctx.request.spec;
    let may_destroy_source =
        spec.overwrites_target() && !spec.overwrite_active_target && !ctx.session.info.mariadb;
    Ok(match is_replica(&mut ctx.session).await? {
        Probed::Known(_) => None,
        Probed::Unknown(unknown) if may_destroy_source => {
            let check = unknown.failed("upstream", ctx.side, impact);
            Some(check.fix(
                "-- or, if the target is not the source's primary, add \
                     --overwrite-active-target",
            ))
        }
        Probed::Unknown(unknown) => Some(unknown.warning("upstream", ctx.side, impact)),
    })
}

/// `checks` must include the binlog checks, which tell whether the job falls back to a snapshot.
fn reads_snapshot(ctx: &MysqlCheckContext<'_>, checks: &[Check]) -> bool {
    let spec = &ctx.request.spec;
    spec.follow == FollowMode::Auto
        && !spec.allow_changing_source
        && checks
            .iter()
            .any(|check| check.code == Some(Code::LogUnusable))
}

/// Warns if a snapshot will lock more tables than each poll for lock waits examines.
pub(crate) async fn check_snapshot_locks(
    ctx: &mut MysqlCheckContext<'_>,
    checks: &[Check],
) -> Option<Check> {
    let applies = reads_snapshot(ctx, checks)
        && ctx.session.info.mariadb
        && ctx.request.tables.len() > ALWAYS_PROBED_MAX
        && ctx.variable("log_bin").await.ok()? == "ON";
    let found = format!("the job's snapshot locks more than {ALWAYS_PROBED_MAX} tables");
    let check = ctx
        .warning("lock-waits", Code::CheckFound, found)
        .means("DDL, and the queries behind it, can occasionally wait ten seconds for the job")
        .fix("-- make CDC available, or suspend DDL on the source during the copy");
    applies.then_some(check)
}

/// Tests the `SELECT` privilege on each table with a `LIMIT 0` query.
async fn check_select_privileges(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "privileges";
    let tables = &ctx.request.tables;
    let mut probes = QueryBatch::new(tables.iter().map(|table| {
        let name = table_name(&ctx.host.database, table);
        format!("SELECT * FROM {name} LIMIT 0")
    }));
    let mut refused = Vec::new();
    for table in tables {
        match probes.next_rows(&mut ctx.session).await {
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
        return Ok(ctx.passed(name, found));
    }
    let grantee = current_account(&mut ctx.session).await?;
    let fixes = refused.iter().map(|table| {
        let database = quote_ident(database_of(&ctx.host.database, table));
        let table = quote_ident(&table.name);
        format!("GRANT SELECT ON {database}.{table} TO {grantee}")
    });
    let names: Vec<String> = refused.iter().map(|table| table.full_name()).collect();
    let check = ctx
        .failed(name, Code::Privileges, format_name_list(&names))
        .means("the user lacks the SELECT privilege on these tables");
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

fn check_keyless_tables(ctx: &MysqlCheckContext<'_>) -> Check {
    let name = "keyless-tables";
    let is_key = |table: &&TableSchema| {
        let is_row_key = |index: &common::schema::Index| {
            let columns = &index.columns;
            let is_usable = |column: &common::schema::IndexColumn| {
                let known = table.column(&column.name);
                column.prefix.is_none() && known.is_some_and(|known| !known.nullable)
            };
            index.names_rows() && columns.iter().all(is_usable)
        };
        !table.primary_key.is_empty() || table.indexes.iter().any(is_row_key)
    };
    let keyless = ctx.request.tables.iter().filter(|table| !is_key(table));
    let keyless: Vec<&TableSchema> = keyless.collect();
    if keyless.is_empty() {
        return ctx.passed(
            name,
            "every table has a primary key or a NOT NULL unique key",
        );
    }
    let names: Vec<String> = keyless.iter().map(|table| table.full_name()).collect();
    let fixes = keyless.iter().map(|table| {
        let full = table_name(&ctx.host.database, table);
        format!(
            "ALTER TABLE {full} ADD COLUMN sterna_key BIGINT UNSIGNED AUTO_INCREMENT PRIMARY KEY"
        )
    });
    let check = ctx
        .warning(name, Code::CheckFound, format_name_list(&names))
        .means(
            "a table without a key is copied in at most 8 partitions, each of which scans the whole \
             table in one snapshot; verification compares its rows as a multiset",
        );
    with_fixes(check, fixes.collect::<Vec<_>>())
}

async fn check_storage_engines(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "storage-engines";
    let sql = |database: &str| {
        format!(
            "SELECT table_name, engine FROM information_schema.tables WHERE table_schema = {database} AND \
             table_type <> 'VIEW' AND engine <> 'InnoDB' ORDER BY 1"
        )
    };
    let mut rows = ctx.session.query_tables(&sql).await?;
    let selected = BTreeSet::from_iter(ctx.request.tables.iter().map(TableSchema::place));
    rows.retain(|(table, _)| selected.contains(table));
    if rows.is_empty() {
        return Ok(ctx.passed(name, "all tables use InnoDB"));
    }
    let messages = rows.iter().map(|(table, row)| {
        format!(
            "table {table} uses {}",
            row[1].as_deref().unwrap_or_default()
        )
    });
    let fixes = rows.iter().map(|(table, _)| {
        let database = quote_ident(table.schema.as_ref().unwrap_or(&ctx.host.database));
        let table = quote_ident(&table.name);
        format!("ALTER TABLE {database}.{table} ENGINE = InnoDB")
    });
    let check = ctx
        .warning(
            name,
            Code::CheckFound,
            format_name_list(&messages.collect::<Vec<_>>()),
        )
        .means(
            "changes to non-transactional tables are not replicated; on a MySQL or MariaDB target \
             they are created with InnoDB",
        );
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}
