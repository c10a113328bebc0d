//! Checks of a target: whether it can be written to as the job has to, and what others do there.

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

/// Rights of which a cluster isn't asked by trying.
const DEFINES: [&str; 4] = ["CREATE", "DROP", "ALTER", "INDEX"];
/// No privilege overrides these. The last two are the names of one variable in different versions.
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

/// MariaDB can forbid InnoDB, and only `SUPER` may lift that for a session.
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

/// MySQL may refuse tables without a primary key; whoever may, turns that off for the job's sessions,
/// as this one's are.
async fn keys(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "primary-keys";
    // Refused where the right is missing; older servers don't know it.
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
        let found = format!("{}, and {} have none", strict.found, listed(&names));
        return Ok(ask
            .failed(name, Code::CheckFound, found)
            .means("the cluster takes no rows of these tables")
            .fix(format!("{} -- at every member", strict.fix))
            .fix("-- or give the tables a primary key, or leave them out with -x"));
    }
    if names.is_empty() || required.first().is_none_or(|row| cell(row, 1) != "ON") {
        return Ok(ask.passed(name, "tables without a primary key can be made"));
    }
    let found = format!(
        "sql_require_primary_key is ON, and {} have none",
        listed(&names)
    );
    let grantee = grantee(&mut ask.session).await?;
    Ok(ask
        .failed(name, Code::CheckFound, found)
        .means("the server refuses to make these tables")
        .fix(format!("GRANT SESSION_VARIABLES_ADMIN ON *.* TO {grantee}"))
        .fix("-- or give the tables a primary key, or leave them out with -x"))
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
        return Ok(ask.passed(name, "the server can be written to"));
    }
    let fixes = set.iter().map(|variable| match variable.as_str() {
        "innodb_read_only" => "-- start the server without --innodb-read-only".to_owned(),
        variable => format!("SET GLOBAL {variable} = 0"),
    });
    let found = format!("{} is on", set.join(", "));
    // Somebody with the right to may write all the same.
    let may = super::super::inspect::may_write_read_only(&mut ask.session).await?;
    let check = if may
        && !set
            .iter()
            .any(|one| READ_ONLY_FOR_ALL.contains(&one.as_str()))
    {
        ask.warning(name, Code::TargetReadOnly, found)
            .means("this user may write all the same, and does")
    } else {
        ask.failed(name, Code::TargetReadOnly, found)
            .means("somebody wants nothing to be written there")
    };
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

/// Each right is tried on a table that isn't there or can't be: the server looks at the right first.
async fn privileges(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "privileges";
    let database = ident(&ask.host.database);
    let probe = format!("{database}.{}", ident(PROBE));
    let statements = [
        // Two columns of one name: no such table can be.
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
            // A connection that broke says nothing.
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            _ => {}
        }
    }
    if lacking.is_empty() {
        return Ok(ask.passed(name, "tables can be made, filled and dropped (tried)"));
    }
    let grantee = grantee(&mut ask.session).await?;
    let rights = lacking.join(", ");
    Ok(ask
        .failed(name, Code::Privileges, format!("the user lacks {rights}"))
        .means("the job makes and fills its tables there")
        .fix(format!("GRANT {rights} ON {database}.* TO {grantee}")))
}

/// Which of the rights to define tables the user has, by its grants: a definition that fails is run by all members
/// of a cluster, and each logs an error. None = it can be tried.
async fn granted(ask: &mut Asker<'_>) -> Result<Option<Vec<&'static str>>> {
    if !ask.session.facts.galera {
        return Ok(None);
    }
    let grants = Grants::current(&mut ask.session).await?;
    let database = &ask.host.database;
    let has = |right: &&str| grants.might_allow(right, database);
    Ok(Some(DEFINES.into_iter().filter(has).collect()))
}

/// A transaction that does nothing is prepared's first half, and prepared ones are listed.
async fn two_phase(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "two-phase";
    if let Some(strict) = galera::strict(&mut ask.session)
        .await?
        .filter(|strict| !strict.keys)
    {
        return Ok(ask
            .failed(name, Code::CheckFound, strict.found)
            .means("the cluster refuses the locks by which one worker keeps out of another's way")
            .fix(format!("{} -- at every member", strict.fix)));
    }
    if ask.session.facts.galera {
        let found = "a Galera cluster prepares no transactions: a partition is held open until its \
                     decision, and copied again if its worker dies before";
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
        Ok(_) => Ok(ask.passed(name, "XA transactions can be begun and listed (tried)")),
        Err(failed) if may_not(&failed) || failed.number == 1401 => {
            let grantee = grantee(&mut ask.session).await?;
            let found = "the user may not list prepared transactions";
            Ok(ask
                .failed(name, Code::Privileges, found)
                .means("after a fault nobody could find and end what was prepared")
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
        .means("rows that don't go in bulk, as most do into MariaDB, go in by INSERT, at about half the speed")
        .fix("SET GLOBAL local_infile = 1"))
}

async fn replication_role(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "replication-role";
    match is_replica(&mut ask.session).await? {
        Probed::Known(true) => {}
        Probed::Known(false) => return Ok(ask.passed(name, "the server is no replica")),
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
        .means("its primary writes there too, and never hears of what is copied to it");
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
            let means = "their changes would only be found by verification";
            return Ok(unknown.warning(name, ask.end, means));
        }
    };
    if rows.is_empty() {
        return Ok(ask.passed(name, "nobody else writes in this database now"));
    }
    let said = rows
        .iter()
        .map(|row| format!("session {} of {}", cell(row, 0), cell(row, 1)));
    let fixes = rows.iter().map(|row| format!("KILL {}", cell(row, 0)));
    let check = ask
        .warning(name, Code::CheckFound, listed(&said.collect::<Vec<_>>()))
        .means("whoever writes to the job's tables makes them differ from the source's");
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
        return Ok(ask.passed(name, "a commit is on the disk when it is acknowledged"));
    }
    let said = off.iter().map(|(name, value)| format!("{name} is {value}"));
    let fixes = off.iter().map(|(name, _)| format!("SET GLOBAL {name} = 1"));
    let check = ask
        .warning(name, Code::CheckFound, listed(&said.collect::<Vec<_>>()))
        .means("if its machine crashes, the server may lose what it has acknowledged");
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

async fn table_names(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "table-names";
    let row = ask.line("SELECT @@lower_case_table_names").await?;
    let tables = ask.request.tables.iter();
    let upper = tables.filter(|table| table.name.to_lowercase() != table.name);
    let upper: Vec<String> = upper.map(|table| table.full_name()).collect();
    if cell(&row, 0) != "1" || upper.is_empty() {
        return Ok(ask.passed(name, "names of tables are kept as they are"));
    }
    Ok(ask
        .warning(name, Code::CheckFound, listed(&upper))
        .means("lower_case_table_names is 1: the server keeps these names in lower case")
        .fix("-- initialise the server with --lower-case-table-names=0, or leave it so"))
}
