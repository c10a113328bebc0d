//! Preflight checks for a target: write access, privileges, XA support, bulk loading, replication
//! role, other writers, durability and table restrictions.

use common::check::Check;
use common::code::Code;

use super::super::galera;
use super::super::grants::Grants;
use super::super::quote::ident;
use super::super::replica::is_replica;
use super::super::variables::{global, grantee};
use super::ask::{Asker, PROBE, cell, may_not};
use super::server::of_database;
use super::{objects, triggers};
use crate::connector::answers::{listed, with_fixes};
use crate::connector::{Probed, Result};

/// DDL privileges. On Galera they are read from the grants instead of being tested with statements.
const DEFINES: [&str; 4] = ["CREATE", "DROP", "ALTER", "INDEX"];
/// Read-only variables that no privilege overrides. The last two name the same variable in
/// different versions.
const READ_ONLY_FOR_ALL: [&str; 3] = ["innodb_read_only", "tx_read_only", "transaction_read_only"];

pub async fn run(ask: &mut Asker<'_>) -> Vec<Check> {
    let mut checks = Vec::new();
    let answer = read_only(ask).await;
    let writable = matches!(&answer, Ok(check) if check.code.is_none());
    checks.push(ask.settled("read-only", answer).await);
    if writable && ask.request.writes() {
        let answer = privileges(ask).await;
        checks.push(ask.settled("privileges", answer).await);
        let answer = objects::check(ask).await;
        checks.push(ask.settled("objects", answer).await);
        if let Some(answer) = enforced_engine(ask).await.transpose() {
            checks.push(ask.settled("storage-engines", answer).await);
        }
        let answer = two_phase(ask).await;
        checks.push(ask.settled("two-phase", answer).await);
    }
    let answer = local_infile(ask).await;
    checks.push(ask.settled("local-infile", answer).await);
    let answer = replication_role(ask).await;
    checks.push(ask.settled("replication-role", answer).await);
    let answer = triggers::check(ask).await;
    checks.push(ask.settled("triggers", answer).await);
    let answer = foreign_writers(ask).await;
    checks.push(ask.settled("foreign-writers", answer).await);
    let answer = durability(ask).await;
    checks.push(ask.settled("durability", answer).await);
    let answer = keys(ask).await;
    checks.push(ask.settled("primary-keys", answer).await);
    let answer = table_names(ask).await;
    checks.push(ask.settled("table-names", answer).await);
    checks
}

/// Fails if MariaDB's `enforce_storage_engine` forbids InnoDB. Only `SUPER` can override the
/// variable for a session.
async fn enforced_engine(ask: &mut Asker<'_>) -> Result<Option<Check>> {
    let engine = global(&mut ask.session, "enforce_storage_engine").await?;
    let engine = engine.filter(|engine| !["", "InnoDB"].contains(&engine.as_str()));
    Ok(engine.map(|engine| {
        let found = format!("enforce_storage_engine is {engine}");
        ask.failed("storage-engines", Code::CheckFound, found)
            .means("the job needs InnoDB tables, which the server refuses to create")
            .fix("SET GLOBAL enforce_storage_engine = NULL")
    }))
}

/// Checks that the target accepts the job's tables that have no primary key. Like the job's
/// sessions, the check first tries to turn off `sql_require_primary_key`.
async fn keys(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "primary-keys";
    // This fails without the privilege, and on older servers that lack the variable.
    let _ = ask
        .session
        .run("SET SESSION sql_require_primary_key = 0")
        .await;
    let sql = "SHOW SESSION VARIABLES LIKE 'sql_require_primary_key'";
    let required = ask.texts(sql).await?;
    let tables = ask.request.tables.iter();
    let without = tables.filter(|table| table.primary_key.is_empty());
    let names: Vec<String> = without.map(|table| table.full_name()).collect();
    let strict = galera::strict(&mut ask.session).await?;
    if let Some(strict) = strict.filter(|strict| strict.keys && !names.is_empty()) {
        let found = format!("{}, and these tables have no primary key: {}", strict.found, listed(&names));
        return Ok(ask
            .failed(name, Code::CheckFound, found)
            .means("the cluster rejects writes to tables without a primary key")
            .fix(format!("{} -- on every cluster node", strict.fix))
            .fix("-- or add a primary key to these tables, or exclude them with -x"));
    }
    if names.is_empty() || required.first().is_none_or(|row| cell(row, 1) != "ON") {
        return Ok(ask.passed(name, "no table is rejected for lacking a primary key"));
    }
    let found = format!(
        "sql_require_primary_key is ON, and these tables have no primary key: {}",
        listed(&names)
    );
    let grantee = grantee(&mut ask.session).await?;
    Ok(ask
        .failed(name, Code::CheckFound, found)
        .means("the server refuses to create tables without a primary key")
        .fix(format!("GRANT SESSION_VARIABLES_ADMIN ON *.* TO {grantee}"))
        .fix("-- or add a primary key to these tables, or exclude them with -x"))
}

async fn read_only(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "read-only";
    let mut set = Vec::new();
    for variable in ["super_read_only", "read_only"]
        .into_iter()
        .chain(READ_ONLY_FOR_ALL)
    {
        let value = global(&mut ask.session, variable).await?;
        if value.is_some_and(|value| !["OFF", "0"].contains(&value.as_str())) {
            set.push(variable.to_owned());
        }
    }
    if set.is_empty() || !ask.request.writes() {
        return Ok(ask.passed(name, "the server accepts writes"));
    }
    let fixes = set.iter().map(|variable| match variable.as_str() {
        "innodb_read_only" => "-- start the server without --innodb-read-only".to_owned(),
        variable => format!("SET GLOBAL {variable} = 0"),
    });
    let found = format!("{} is on", set.join(", "));
    // Privileged accounts can write despite read_only.
    let may = super::super::inspect::may_write_read_only(&mut ask.session).await?;
    let check = if may
        && !set
            .iter()
            .any(|one| READ_ONLY_FOR_ALL.contains(&one.as_str()))
    {
        ask.warning(name, Code::TargetReadOnly, found)
            .means("this user's privileges override read-only mode, so the job will write to the \
                 target anyway")
    } else {
        ask.failed(name, Code::TargetReadOnly, found)
            .means("the target is read-only, so the job cannot write to it")
    };
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

/// Tests each required privilege with a statement on a nonexistent or invalid table. The server
/// checks privileges first, so the error shows whether the privilege is missing.
async fn privileges(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "privileges";
    let database = ident(&ask.host.database);
    let probe = format!("{database}.{}", ident(PROBE));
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
    let granted = granted(ask).await?;
    let mut lacking = Vec::new();
    for (right, sql) in statements {
        if let Some(granted) = granted.as_ref().filter(|_| DEFINES.contains(&right)) {
            if !granted.contains(&right) {
                lacking.push(right.to_owned());
            }
            continue;
        }
        match ask.session.run(&sql).await {
            Err(failed) if may_not(&failed) => lacking.push(right.to_owned()),
            // A connection error proves nothing about the privilege.
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            _ => {}
        }
    }
    if lacking.is_empty() {
        return Ok(ask.passed(name, "the user can create, write to and drop tables (tested)"));
    }
    let grantee = grantee(&mut ask.session).await?;
    let rights = lacking.join(", ");
    Ok(ask
        .failed(name, Code::Privileges, format!("the user lacks these privileges: {rights}"))
        .means("the job needs these privileges to create and load tables on the target")
        .fix(format!("GRANT {rights} ON {database}.* TO {grantee}")))
}

/// Returns the user's DDL privileges on a Galera node according to its grants, or `None` on other
/// servers. A failing test statement would run on every node and log an error on each.
async fn granted(ask: &mut Asker<'_>) -> Result<Option<Vec<&'static str>>> {
    if !ask.session.facts.galera {
        return Ok(None);
    }
    let grants = Grants::current(&mut ask.session).await?;
    let database = &ask.host.database;
    let has = |right: &&str| grants.might_allow(right, database);
    Ok(Some(DEFINES.into_iter().filter(has).collect()))
}

/// Checks two-phase commit support by starting and rolling back an empty XA transaction, then
/// running `XA RECOVER`.
async fn two_phase(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "two-phase";
    if let Some(strict) = galera::strict(&mut ask.session)
        .await?
        .filter(|strict| !strict.keys)
    {
        return Ok(ask
            .failed(name, Code::CheckFound, strict.found)
            .means("the cluster rejects the named locks (GET_LOCK) that workers use for mutual \
                 exclusion")
            .fix(format!("{} -- on every cluster node", strict.fix)));
    }
    if ask.session.facts.galera {
        let found = "Galera does not support XA: each partition's transaction stays open until the \
             commit decision, and the partition is copied again if its worker fails before \
             then";
        return Ok(ask.passed(name, found));
    }
    let xid = format!("'{PROBE}-{}'", ask.session.facts.connection);
    for sql in [
        format!("XA START {xid}"),
        format!("XA END {xid}"),
        format!("XA ROLLBACK {xid}"),
    ] {
        ask.session.run(&sql).await?;
    }
    match ask.texts("XA RECOVER").await {
        Ok(_) => Ok(ask.passed(name, "the user can start and list XA transactions (tested)")),
        Err(failed) if may_not(&failed) || failed.number == 1401 => {
            let grantee = grantee(&mut ask.session).await?;
            let found = "the user lacks the privilege to list prepared transactions (XA RECOVER)";
            Ok(ask
                .failed(name, Code::Privileges, found)
                .means("Sterna could not find and resolve its prepared transactions after a \
                     failure")
                .fix(format!("GRANT XA_RECOVER_ADMIN ON *.* TO {grantee}")))
        }
        Err(failed) => Err(failed.into()),
    }
}

async fn local_infile(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "local-infile";
    let row = ask.line("SELECT @@GLOBAL.local_infile").await?;
    if cell(&row, 0) == "1" || !ask.request.writes() {
        return Ok(ask.passed(name, "LOAD DATA LOCAL is allowed"));
    }
    Ok(ask
        .warning(name, Code::CheckFound, "local_infile is OFF")
        .means("rows are loaded with INSERT at about half the speed, unless MariaDB's bulk \
             insert protocol can be used")
        .fix("SET GLOBAL local_infile = 1"))
}

async fn replication_role(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "replication-role";
    match is_replica(&mut ask.session).await? {
        Probed::Known(true) => {}
        Probed::Known(false) => return Ok(ask.passed(name, "the server is not a replica")),
        Probed::Unknown(unknown) => {
            let means = "writing to a replica makes it diverge from its primary";
            return Ok(unknown.warning(name, ask.end, means));
        }
    }
    let words = if ask.session.facts.mariadb {
        ["STOP ALL SLAVES", "RESET SLAVE ALL"]
    } else {
        ["STOP REPLICA", "RESET REPLICA ALL"]
    };
    let check = ask
        .warning(name, Code::CheckFound, "the server is a replica")
        .means("the target also receives writes from its primary, and the copied data will not \
             reach that primary");
    Ok(with_fixes(check, words.map(str::to_owned)))
}

async fn foreign_writers(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "foreign-writers";
    let sql = format!(
        "SELECT p.id, p.user FROM information_schema.innodb_trx t JOIN \
         information_schema.processlist p ON p.id = t.trx_mysql_thread_id WHERE p.db = {} AND \
         p.id <> CONNECTION_ID() AND t.trx_rows_modified > 0 ORDER BY 1",
        of_database(ask)
    );
    let rows = match ask.probe(&sql, "other writers", "PROCESS ON *.*").await? {
        Probed::Known(rows) => rows,
        Probed::Unknown(unknown) => {
            let means = "changes by other sessions would be detected only by verification";
            return Ok(unknown.warning(name, ask.end, means));
        }
    };
    if rows.is_empty() {
        return Ok(ask.passed(name, "no other session is currently writing to this database"));
    }
    let said = rows
        .iter()
        .map(|row| format!("session {} of user {} has uncommitted writes", cell(row, 0), cell(row, 1)));
    let fixes = rows.iter().map(|row| format!("KILL {}", cell(row, 0)));
    let check = ask
        .warning(name, Code::CheckFound, listed(&said.collect::<Vec<_>>()))
        .means("writes by other sessions to the job's tables make the target differ from the \
             source");
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

async fn durability(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "durability";
    let row = ask
        .line("SELECT @@GLOBAL.innodb_flush_log_at_trx_commit, @@log_bin, @@GLOBAL.sync_binlog")
        .await?;
    let mut off = Vec::new();
    if cell(&row, 0) != "1" {
        off.push(("innodb_flush_log_at_trx_commit", cell(&row, 0).to_owned()));
    }
    if cell(&row, 1) == "1" && cell(&row, 2) == "0" {
        off.push(("sync_binlog", cell(&row, 2).to_owned()));
    }
    if off.is_empty() {
        return Ok(ask.passed(name, "commits are flushed to disk before they are acknowledged"));
    }
    let said = off.iter().map(|(name, value)| format!("{name} is {value}"));
    let fixes = off.iter().map(|(name, _)| format!("SET GLOBAL {name} = 1"));
    let check = ask
        .warning(name, Code::CheckFound, listed(&said.collect::<Vec<_>>()))
        .means("the server may lose committed transactions if its host crashes");
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

async fn table_names(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "table-names";
    let row = ask.line("SELECT @@lower_case_table_names").await?;
    let tables = ask.request.tables.iter();
    let upper = tables.filter(|table| table.name.to_lowercase() != table.name);
    let upper: Vec<String> = upper.map(|table| table.full_name()).collect();
    if cell(&row, 0) != "1" || upper.is_empty() {
        return Ok(ask.passed(name, "the case of table names is preserved"));
    }
    Ok(ask
        .warning(name, Code::CheckFound, listed(&upper))
        .means("lower_case_table_names is 1, so the server converts these table names to lower \
             case")
        .fix("-- use a server initialized with --lower-case-table-names=0, or accept \
             lower-case names"))
}
