//! Preflight checks for CDC: binlog settings, privileges, table support, replica logging and
//! retention.

use common::check::{Check, Grade};
use common::code::{Code, Failure};

use super::super::binlog::facts;
use super::super::binlog::kept::{Rule, kept};
use super::super::replica::is_replica;
use super::super::service;
use super::super::variables::{global, grantee};
use super::ask::{Asker, cell};
use crate::connector::answers::with_fixes;
use crate::connector::{Probed, Result};

/// Minimum recommended binlog retention, so that files are not purged before the copy and catch-up
/// finish.
const RETENTION_MIN_SECONDS: u64 = 86_400;
/// A pessimistic copy rate in bytes per second, used to estimate the required binlog retention.
const SLOW_COPY: u64 = 10 << 20;

pub async fn run(ask: &mut Asker<'_>) -> Vec<Check> {
    if !ask.follows() {
        return vec![ask.passed("binary-log", "the job does not read the binlog")];
    }
    let mut checks = Vec::new();
    let answer = binary_log(ask).await;
    let is_there = matches!(&answer, Ok(check) if check.code.is_none());
    checks.push(ask.settled("binary-log", answer).await);
    if !is_there {
        return checks;
    }
    for (name, variable, wanted, holds) in [
        (
            "binlog-format",
            "binlog_format",
            "ROW",
            "statements instead of rows",
        ),
        (
            "binlog-row-image",
            "binlog_row_image",
            "FULL",
            "incomplete row images",
        ),
        (
            "binlog-json",
            "binlog_row_value_options",
            "",
            "partial JSON updates",
        ),
    ] {
        let answer = setting(ask, name, (variable, wanted), holds).await;
        checks.push(ask.settled(name, answer).await);
    }
    let answer = log_rights(ask).await;
    checks.push(ask.settled("log-rights", answer).await);
    let answer = log_tables(ask).await;
    checks.push(ask.settled("log-tables", answer).await);
    let answer = replica(ask).await;
    checks.push(ask.settled("replica", answer).await);
    let answer = retention(ask).await;
    checks.push(ask.settled("log-retention", answer).await);
    checks
}

async fn binary_log(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "binary-log";
    let row = ask.line("SELECT @@log_bin").await?;
    if cell(&row, 0) == "1" {
        return Ok(ask.passed(name, "binary logging is enabled"));
    }
    let check = ask.unfollowable(name, "log_bin is OFF", "CDC is not possible without a binlog");
    let fix = "-- start the server with --log-bin --server-id=1 --binlog-format=ROW";
    Ok(check.fix(fix))
}

async fn setting(
    ask: &mut Asker<'_>,
    name: &str,
    (variable, wanted): (&str, &str),
    holds: &str,
) -> Result<Check> {
    let found = match global(&mut ask.session, variable).await? {
        None => return Ok(ask.passed(name, format!("this server does not have the variable {variable}"))),
        Some(found) => found,
    };
    let said = match found.as_str() {
        "" => format!("{variable} is empty"),
        found => format!("{variable} is {found}"),
    };
    if found.eq_ignore_ascii_case(wanted) {
        return Ok(ask.passed(name, said));
    }
    let why = format!("the binlog contains {holds} (a new setting applies only to new sessions)");
    let check = ask.unfollowable(name, said, &why);
    Ok(check.fix(format!("SET GLOBAL {variable} = '{wanted}'")))
}

async fn log_rights(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "log-rights";
    let refused = facts::rights(&mut ask.session, ask.host, &ask.request.tables).await?;
    Ok(match refused {
        None => ask.passed(name, "the user can read the binlog (tested)"),
        Some(failure) => told(
            ask,
            name,
            failure,
            "the user lacks a privilege that CDC requires",
        ),
    })
}

async fn log_tables(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "log-tables";
    let (tables, spec) = (&ask.request.tables, &ask.request.spec);
    let found = facts::of_tables(&mut ask.session, ask.host, tables, spec).await?;
    Ok(match found {
        None => ask.passed(
            name,
            "all changes to the selected tables are in the binlog or can be derived from it",
        ),
        Some(failure) => told(
            ask,
            name,
            failure,
            "changes to these tables cannot be replicated from the binlog",
        ),
    })
}

fn told(ask: &Asker<'_>, name: &str, failure: Failure, why: &str) -> Check {
    let Failure { what, fixes, .. } = failure;
    with_fixes(ask.unfollowable(name, what, why), fixes)
}

async fn replica(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "replica";
    let galera = ask.session.facts.galera;
    let status = if galera {
        Probed::Known(true)
    } else {
        is_replica(&mut ask.session).await?
    };
    let what = match status {
        Probed::Known(false) => return Ok(ask.passed(name, "the server is not a replica")),
        Probed::Known(true) if galera => "a member of a Galera cluster",
        Probed::Known(true) => "a replica",
        Probed::Unknown(_) => "possibly a replica",
    };
    let passes_on = match global(&mut ask.session, "log_replica_updates").await? {
        None => global(&mut ask.session, "log_slave_updates").await?,
        known => known,
    };
    if passes_on.as_deref() != Some("OFF") {
        let found = format!("the server is {what} and writes replicated changes to its binlog");
        return Ok(ask.passed(name, found));
    }
    if let Probed::Unknown(unknown) = status {
        let why = "log_slave_updates is OFF, so the binlog would lack replicated changes";
        let found = format!("cannot see {}", unknown.subject);
        let check = ask.unfollowable(name, found, why);
        return Ok(match check.grade {
            Grade::Failed => check.fix(unknown.fix),
            _ => unknown.warning(name, ask.end, &check.means),
        });
    }
    let found = format!("the server is {what} and log_slave_updates is OFF");
    let (why, other) = if galera {
        (
            "the binlog lacks writes made on other cluster nodes",
            "a node that has this option",
        )
    } else {
        (
            "the binlog lacks changes replicated from the primary",
            "its primary",
        )
    };
    let check = ask.unfollowable(name, found, why);
    Ok(check.fix(format!(
        "-- restart the server with --log-slave-updates, or use {other} as the source"
    )))
}

async fn retention(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "log-retention";
    let rule = kept(&mut ask.session).await?;
    if rule.by != Rule::Service && service::is_one(&mut ask.session).await {
        let grantee = grantee(&mut ask.session).await?;
        let found = "the user cannot read the binlog retention setting of Amazon RDS";
        return Ok(ask
            .warning(name, Code::LogLost, found)
            .means("if retention is short, the binlog may be purged during the copy or a pause, \
                 and the job must start over")
            .fix(format!(
                "GRANT SELECT ON mysql.rds_configuration TO {grantee}"
            )));
    }
    let Some(kept) = rule.seconds else {
        return Ok(ask.passed(name, "binlog files are retained until they are purged manually"));
    };
    let bytes: u64 = { ask.request.tables.iter() }
        .map(|table| table.bytes_estimate)
        .sum();
    let wanted = RETENTION_MIN_SECONDS.max(bytes / SLOW_COPY * 2);
    let found = match kept {
        0 => "Amazon RDS purges binlog files as soon as it has backed them up".to_owned(),
        _ => format!("binlog retention is {} h", kept / 3_600),
    };
    if kept >= wanted {
        return Ok(ask.passed(name, found));
    }
    Ok(ask
        .warning(name, Code::LogLost, found)
        .means("if the copy or a pause exceeds binlog retention, required files are purged and \
             the job must start over")
        .fix(rule.set(wanted)))
}
