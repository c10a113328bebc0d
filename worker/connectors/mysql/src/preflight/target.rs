//! Preflight checks for a target: write access, privileges, XA support, bulk loading, replication
//! role, other writers, durability and table restrictions.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::base::limits;
use common::plan::preflight_result::Check;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};
use connector_base::{Probed, Result};

use super::check_context::{
    MysqlCheckContext, PROBE_NAME, column_text, is_privilege_error, worst_check,
};

use super::{object_privileges, target_triggers};
use crate::connection::galera;
use crate::connection::privileges::Grants;
use crate::connection::quote::{database_of, quote_ident};
use crate::connection::replica_status::is_replica;
use crate::connection::server_variables::{current_account, global_variable};
use crate::connection::session::SqlSession;

/// DDL privileges. On Galera they are read from the grants instead of being tested with statements.
const DDL_PRIVILEGES: [&str; 4] = ["CREATE", "DROP", "ALTER", "INDEX"];
/// Read-only variables that no privilege overrides. The last two name the same variable in
/// different versions.
const READ_ONLY_FOR_ALL: [&str; 3] = ["innodb_read_only", "tx_read_only", "transaction_read_only"];

pub(crate) async fn run_target_checks(ctx: &mut MysqlCheckContext<'_>) -> Vec<Check> {
    let mut checks = Vec::new();
    let answer = check_read_only(ctx).await;
    let writable = matches!(&answer, Ok(check) if check.code.is_none());
    checks.push(ctx.finish_check("read-only", answer).await);
    if writable && ctx.request.writes() {
        let answer = check_write_privileges(ctx).await;
        checks.push(ctx.finish_check("privileges", answer).await);
        let answer = object_privileges::check_objects(ctx).await;
        checks.push(ctx.finish_check("objects", answer).await);
        let answer = Box::pin(object_privileges::check_lost_definers(ctx)).await;
        if let Some(answer) = answer.transpose() {
            checks.push(ctx.finish_check("definers", answer).await);
        }
        if let Some(answer) = check_enforced_engine(ctx).await.transpose() {
            checks.push(ctx.finish_check("storage-engines", answer).await);
        }
        if let Some(answer) = check_dependents(ctx).await.transpose() {
            checks.push(ctx.finish_check("dependents", answer).await);
        }
        let answer = check_two_phase_commit(ctx).await;
        checks.push(ctx.finish_check("two-phase", answer).await);
    }
    let answer = check_local_infile(ctx).await;
    checks.push(ctx.finish_check("local-infile", answer).await);
    let answer = check_replication_role(ctx).await;
    checks.push(ctx.finish_check("replication-role", answer).await);
    let answer = target_triggers::check_triggers(ctx).await;
    checks.push(ctx.finish_check("triggers", answer).await);
    let answer = check_other_writers(ctx).await;
    checks.push(ctx.finish_check("foreign-writers", answer).await);
    let answer = check_durability(ctx).await;
    checks.push(ctx.finish_check("durability", answer).await);
    let answer = check_primary_keys(ctx).await;
    checks.push(ctx.finish_check("primary-keys", answer).await);
    let answer = check_table_name_case(ctx).await;
    checks.push(ctx.finish_check("table-names", answer).await);
    checks
}

/// Fails if MariaDB's `enforce_storage_engine` forbids InnoDB. Only `SUPER` can override the
/// variable for a session.
async fn check_enforced_engine(ctx: &mut MysqlCheckContext<'_>) -> Result<Option<Check>> {
    let engine = global_variable(&mut ctx.session, "enforce_storage_engine").await?;
    let engine = engine.filter(|engine| !["", "InnoDB"].contains(&engine.as_str()));
    Ok(engine.map(|engine| {
        let found = format!("enforce_storage_engine is {engine}");
        ctx.failed("storage-engines", Code::CheckFound, found)
            .means("the job needs InnoDB tables, which the server refuses to create")
            .fix(ctx.hosting.set_global("enforce_storage_engine", "NULL"))
    }))
}

/// Fails if a restore would drop or truncate a table that a non-empty table outside the job references.
/// A copy from a live source is exempt, because it brings the current parent rows.
async fn check_dependents(ctx: &mut MysqlCheckContext<'_>) -> Result<Option<Check>> {
    let (host, request) = (ctx.host, ctx.request);
    if !request.spec.source.is_archive() || !request.spec.is_destructive() {
        return Ok(None);
    }
    let folds_names = ctx.variable("lower_case_table_names").await? != "0";
    let qualified = |database: &str, table: &str| {
        let name = format!("{}.{}", quote_ident(database), quote_ident(table));
        if folds_names {
            name.to_lowercase()
        } else {
            name
        }
    };
    let tables = request.tables.iter();
    let replaced = tables.map(|table| qualified(database_of(&host.database, table), &table.name));
    let replaced = BTreeSet::from_iter(replaced);
    let sql = "SELECT constraint_schema, table_name, unique_constraint_schema, referenced_table_name \
         FROM information_schema.referential_constraints";
    let keys = ctx
        .session
        .query_with_timeout(sql, limits::CATALOG_DEADLINE_MS)
        .await?;
    let mut children = BTreeSet::new();
    for key in keys {
        let key = Vec::from_iter(key.into_iter().map(Option::unwrap_or_default));
        let [child, parent] =
            [0, 2].map(|at: usize| qualified(column_text(&key, at), column_text(&key, at + 1)));
        if replaced.contains(&parent) && !replaced.contains(&child) {
            children.insert(child);
        }
    }
    let mut filled = Vec::new();
    for child in children {
        let sql = format!("SELECT 1 FROM {child} LIMIT 1");
        match ctx.query_rows(&sql).await {
            Ok(rows) if rows.is_empty() => {}
            Err(failed) if !is_privilege_error(&failed) => return Err(failed.into()),
            _ => filled.push(child),
        }
    }
    if filled.is_empty() {
        return Ok(None);
    }
    let found = format!(
        "tables outside the job have rows and reference the tables that it replaces: {}",
        format_name_list(&filled)
    );
    let check = ctx
        .failed("dependents", Code::TargetNotEmpty, found)
        .means("their rows could lose their parents, and new parents could reuse those keys")
        .fix("-- restore into another database, and copy the rows that you need from there")
        .fix("-- or restore the referencing tables too, or drop their foreign keys first");
    Ok(Some(check))
}

/// Checks that the target accepts the job's tables that have no primary key.
async fn check_primary_keys(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "primary-keys";
    let tables = ctx.request.tables.iter();
    let without = tables.filter(|table| table.primary_key.is_empty());
    let names: Vec<String> = without.map(|table| table.full_name()).collect();
    let strict = galera::find_restriction(&mut ctx.session).await?;
    if let Some(strict) = strict.filter(|strict| strict.keyless_only && !names.is_empty()) {
        let found = format!(
            "{}, and these tables have no primary key: {}",
            strict.found,
            format_name_list(&names)
        );
        return Ok(ctx
            .failed(name, Code::CheckFound, found)
            .means("the cluster rejects writes to tables without a primary key")
            .fix(format!("{} -- on every cluster node", strict.fix))
            .fix("-- or add a primary key to these tables, or exclude them with -x"));
    }
    // A generated key also satisfies `sql_require_primary_key`.
    if !names.is_empty() && stays_on(ctx, "sql_generate_invisible_primary_key").await? {
        let found = format!(
            "the user cannot turn off sql_generate_invisible_primary_key, so these tables gain the \
             column my_row_id: {}",
            format_name_list(&names)
        );
        return Ok(ctx
            .warning(name, Code::CheckFound, found)
            .means("their definitions differ from the source's, and reverse replication omits schema changes")
            .fix(ctx.hosting.set_global("sql_generate_invisible_primary_key", 0)));
    }
    if names.is_empty() || !stays_on(ctx, "sql_require_primary_key").await? {
        return Ok(ctx.passed(name, "no table is rejected for lacking a primary key"));
    }
    let found = format!(
        "sql_require_primary_key is ON, and these tables have no primary key: {}",
        format_name_list(&names)
    );
    let grantee = current_account(&mut ctx.session).await?;
    Ok(ctx
        .failed(name, Code::CheckFound, found)
        .means("the server refuses to create tables without a primary key")
        .fix(format!("GRANT SESSION_VARIABLES_ADMIN ON *.* TO {grantee}"))
        .fix("-- or add a primary key to these tables, or exclude them with -x"))
}

/// Tries to turn off a variable, as the job's sessions do, and returns whether it is still on.
async fn stays_on(ctx: &mut MysqlCheckContext<'_>, variable: &str) -> Result<bool> {
    if ctx.session.info.mariadb {
        return Ok(false);
    }
    // This fails without the privilege, and on older servers that lack the variable.
    let _ = ctx
        .session
        .run(&format!("SET SESSION {variable} = 0"))
        .await;
    let sql = format!("SHOW SESSION VARIABLES LIKE '{variable}'");
    let rows = ctx.query_rows(&sql).await?;
    Ok(rows.first().is_some_and(|row| column_text(row, 1) == "ON"))
}

async fn check_read_only(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "read-only";
    let mut set = Vec::new();
    for variable in ["super_read_only", "read_only"]
        .into_iter()
        .chain(READ_ONLY_FOR_ALL)
    {
        let value = global_variable(&mut ctx.session, variable).await?;
        if value.is_some_and(|value| !["OFF", "0"].contains(&value.as_str())) {
            set.push(variable.to_owned());
        }
    }
    if !ctx.request.writes() {
        return Ok(ctx.passed(name, "the job does not write to the target"));
    }
    if set.is_empty() {
        return Ok(ctx.passed(name, "the server accepts writes"));
    }
    let hosting = ctx.hosting;
    let fixes = set.iter().map(|variable| match variable.as_str() {
        "innodb_read_only" => "-- start the server without --innodb-read-only".to_owned(),
        variable => hosting.set_global(variable, 0),
    });
    let verb = if set.len() == 1 { "is" } else { "are" };
    let found = format!("{} {verb} on", set.join(" and "));
    // Privileged accounts can write despite read_only.
    let can_bypass = crate::catalog::inspection::can_bypass_read_only(&mut ctx.session).await?;
    let check = if can_bypass
        && !set
            .iter()
            .any(|flag| READ_ONLY_FOR_ALL.contains(&flag.as_str()))
    {
        ctx.warning(name, Code::TargetReadOnly, found).means(
            "this user's privileges override read-only mode, so the job will write to the \
                 target anyway",
        )
    } else {
        ctx.failed(name, Code::TargetReadOnly, found)
            .means("the target is read-only, so the job cannot write to it")
    };
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

async fn check_write_privileges(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let mut checks = Vec::new();
    for database in ctx.target_databases() {
        checks.push(check_database_privileges(ctx, &database).await?);
    }
    Ok(worst_check(checks))
}

/// Tests each required privilege with a statement on a nonexistent or invalid table. The server
/// checks privileges first, so the error shows whether the privilege is missing.
async fn check_database_privileges(
    ctx: &mut MysqlCheckContext<'_>,
    database: &str,
) -> Result<Check> {
    let name = "privileges";
    let granted = galera_ddl_privileges(ctx, database).await?;
    let database = quote_ident(database);
    let probe = format!("{database}.{}", quote_ident(PROBE_NAME));
    let statements = [
        // The duplicate column name guarantees that no table is created.
        ("CREATE", format!("CREATE TABLE {probe} (x INT, x INT)")),
        ("DROP", format!("DROP TABLE {probe}")),
        ("ALTER", format!("ALTER TABLE {probe} ENGINE = InnoDB")),
        ("INDEX", format!("CREATE INDEX probe ON {probe} (x)")),
        ("SELECT", format!("SELECT 1 FROM {probe}")),
        ("INSERT", format!("INSERT INTO {probe} VALUES (1)")),
        ("UPDATE", format!("UPDATE {probe} SET x = 1")),
        ("DELETE", format!("DELETE FROM {probe}")),
    ];

    let mut lacking = Vec::new();
    for (privilege, sql) in statements {
        if let Some(granted) = granted
            .as_ref()
            .filter(|_| DDL_PRIVILEGES.contains(&privilege))
        {
            if !granted.contains(&privilege) {
                lacking.push(privilege.to_owned());
            }
            continue;
        }
        match ctx.session.run(&sql).await {
            Err(failed) if is_privilege_error(&failed) => lacking.push(privilege.to_owned()),
            // A connection error proves nothing about the privilege.
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            _ => {}
        }
    }
    if lacking.is_empty() {
        return Ok(ctx.passed(
            name,
            "the user can create, write to and drop tables (tested)",
        ));
    }
    let grantee = current_account(&mut ctx.session).await?;
    let privileges = lacking.join(", ");
    Ok(ctx
        .failed(
            name,
            Code::Privileges,
            format!("the user lacks these privileges: {privileges}"),
        )
        .means("the job needs these privileges to create and load tables on the target")
        .fix(format!("GRANT {privileges} ON {database}.* TO {grantee}")))
}

/// Returns the user's DDL privileges on a Galera node according to its grants, or `None` on other
/// servers. A failing test statement would run on every node and log an error on each.
async fn galera_ddl_privileges(
    ctx: &mut MysqlCheckContext<'_>,
    database: &str,
) -> Result<Option<Vec<&'static str>>> {
    if !ctx.session.info.galera {
        return Ok(None);
    }
    let grants = Grants::current(&mut ctx.session).await?;

    let has = |privilege: &&str| grants.might_allow(privilege, database);
    Ok(Some(DDL_PRIVILEGES.into_iter().filter(has).collect()))
}

/// Checks two-phase commit support by starting and rolling back an empty XA transaction, then
/// running `XA RECOVER`.
async fn check_two_phase_commit(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "two-phase";
    if let Some(strict) = galera::find_restriction(&mut ctx.session)
        .await?
        .filter(|strict| !strict.keyless_only)
    {
        return Ok(ctx
            .failed(name, Code::CheckFound, strict.found)
            .means(
                "the cluster rejects the named locks (GET_LOCK) that workers use for mutual \
                 exclusion",
            )
            .fix(format!("{} -- on every cluster node", strict.fix)));
    }
    if ctx.session.info.galera {
        let found = "Galera does not support XA: each partition's transaction stays open until the \
             commit decision, and the partition is copied again if its worker fails before \
             then";
        return Ok(ctx.passed(name, found));
    }
    let xid = format!("'{PROBE_NAME}-{}'", ctx.session.info.connection_id);
    let probe = ["START", "END", "ROLLBACK"].map(|verb| format!("XA {verb} {xid}"));
    ctx.session
        .run_statements(&probe, limits::STATEMENT_DEADLINE_MS)
        .await?;
    match ctx.query_rows("XA RECOVER").await {
        Ok(_) => Ok(ctx.passed(name, "the user can start and list XA transactions (tested)")),
        Err(failed) if is_privilege_error(&failed) || failed.number == 1401 => {
            let grantee = current_account(&mut ctx.session).await?;
            let found = "the user lacks the privilege to list prepared transactions (XA RECOVER)";
            Ok(ctx
                .failed(name, Code::Privileges, found)
                .means(
                    "Sterna could not find and resolve its prepared transactions after a \
                     failure",
                )
                .fix(format!("GRANT XA_RECOVER_ADMIN ON *.* TO {grantee}")))
        }
        Err(failed) => Err(failed.into()),
    }
}

async fn check_local_infile(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "local-infile";
    if !ctx.request.writes() {
        return Ok(ctx.passed(name, "the job does not write to the target"));
    }
    if ctx.variable("local_infile").await? == "ON" {
        return Ok(ctx.passed(name, "LOAD DATA LOCAL is allowed"));
    }
    Ok(ctx
        .warning(name, Code::CheckFound, "local_infile is OFF")
        .means(
            "rows are loaded with INSERT at about half the speed, unless MariaDB's bulk \
             insert protocol can be used",
        )
        .fix(ctx.hosting.set_global("local_infile", 1)))
}

async fn check_replication_role(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "replication-role";
    match is_replica(&mut ctx.session).await? {
        Probed::Known(true) => {}
        Probed::Known(false) => return Ok(ctx.passed(name, "the server is not a replica")),
        Probed::Unknown(unknown) => {
            let impact = "writing to a replica makes it diverge from its primary";
            return Ok(unknown.warning(name, ctx.side, impact));
        }
    }
    let statements = if ctx.session.info.mariadb {
        ["STOP ALL SLAVES", "RESET SLAVE ALL"]
    } else {
        ["STOP REPLICA", "RESET REPLICA ALL"]
    };
    let check = ctx
        .warning(name, Code::CheckFound, "the server is a replica")
        .means(
            "the target also receives writes from its primary, and the copied data will not \
             reach that primary",
        );
    Ok(with_fixes(
        check,
        statements.map(|sql| format!("{sql} -- only if the target should stop being a replica")),
    ))
}

async fn check_other_writers(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "foreign-writers";
    let sql = format!(
        "SELECT p.id, p.user FROM information_schema.innodb_trx t JOIN \
         information_schema.processlist p ON p.id = t.trx_mysql_thread_id WHERE p.db IN ({}) AND \
         p.id <> CONNECTION_ID() AND t.trx_rows_modified > 0 ORDER BY 1",
        ctx.host.database_literals(&ctx.request.tables)
    );
    let rows = match ctx.probe(&sql, "other writers", "PROCESS ON *.*").await? {
        Probed::Known(rows) => rows,
        Probed::Unknown(unknown) => {
            let impact = "changes by other sessions would be detected only by verification";
            return Ok(unknown.warning(name, ctx.side, impact));
        }
    };
    if rows.is_empty() {
        return Ok(ctx.passed(
            name,
            "no other session is currently writing to this database",
        ));
    }
    let messages = rows.iter().map(|row| {
        format!(
            "session {} of user {} has uncommitted writes",
            column_text(row, 0),
            column_text(row, 1)
        )
    });
    let fixes = rows.iter().map(|row| ctx.hosting.kill(column_text(row, 0)));
    let check = ctx
        .warning(
            name,
            Code::CheckFound,
            format_name_list(&messages.collect::<Vec<_>>()),
        )
        .means(
            "writes by other sessions to the job's tables make the target differ from the \
             source",
        );
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

async fn check_durability(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "durability";
    let row = ctx
        .query_row(
            "SELECT @@GLOBAL.innodb_flush_log_at_trx_commit, @@log_bin, @@GLOBAL.sync_binlog",
        )
        .await?;
    let mut off = Vec::new();
    if column_text(&row, 0) != "1" {
        off.push((
            "innodb_flush_log_at_trx_commit",
            column_text(&row, 0).to_owned(),
        ));
    }
    if column_text(&row, 1) == "1" && column_text(&row, 2) == "0" {
        off.push(("sync_binlog", column_text(&row, 2).to_owned()));
    }
    if off.is_empty() {
        return Ok(ctx.passed(
            name,
            "commits are flushed to disk before they are acknowledged",
        ));
    }
    let messages = off.iter().map(|(name, value)| format!("{name} is {value}"));
    let fixes = off.iter().map(|(name, _)| ctx.hosting.set_global(name, 1));
    let check = ctx
        .warning(
            name,
            Code::CheckFound,
            format_name_list(&messages.collect::<Vec<_>>()),
        )
        .means("the server may lose committed transactions if its host crashes");
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

async fn check_table_name_case(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "table-names";
    let mode = ctx.variable("lower_case_table_names").await?;
    let mut renamed = ctx.target_databases();
    renamed
        .retain(|name| mode == "1" && ctx.host.selection.is_some() && name.to_lowercase() != *name);
    if !renamed.is_empty() {
        return Ok(ctx
            .failed(name, Code::CheckFound, format_name_list(&renamed))
            .means("lower_case_table_names is 1, so these databases cannot keep their names")
            .fix("-- use a server initialized with --lower-case-table-names=0")
            .fix(
                "-- or exclude them with --exclude-database, and copy each with a job of its own",
            ));
    }
    let tables = ctx.request.tables.iter();
    let upper = tables.filter(|table| table.name.to_lowercase() != table.name);
    let upper: Vec<String> = upper.map(|table| table.full_name()).collect();
    if mode != "1" || upper.is_empty() {
        return Ok(ctx.passed(name, "the case of table names is preserved"));
    }
    Ok(ctx
        .warning(name, Code::CheckFound, format_name_list(&upper))
        .means(
            "lower_case_table_names is 1, so the server converts these table names to lower \
             case",
        )
        .fix(
            "-- use a server initialized with --lower-case-table-names=0, or accept \
             lower-case names",
        ))
}
