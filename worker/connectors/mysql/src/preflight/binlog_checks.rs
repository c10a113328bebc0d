//! Preflight checks for CDC: binlog settings, privileges, table support, replica logging and
//! retention.

use common::base::error_code::{Code, Failure};
use common::plan::preflight_result::{Check, CheckOutcome};
use connector_base::shared::preflight::check_result_builders::with_fixes;
use connector_base::{Probed, Result};

use super::check_context::MysqlCheckContext;
use crate::cdc::binlog::retention::{RetentionSetting, read_retention};
use crate::cdc::prerequisites;
use crate::connection::amazon_rds::Hosting;
use crate::connection::replica_status::is_replica;
use crate::connection::server_variables::{current_account, global_variable};
use crate::read::keyless_table_snapshot::check_shared_tables;

/// Minimum recommended binlog retention, so that files are not purged before the copy and catch-up
/// finish.
const RETENTION_MIN_SECONDS: u64 = 86_400;
/// A pessimistic copy rate in bytes per second, used to estimate the required binlog retention.
const SLOW_COPY_BYTES_PER_SECOND: u64 = 10 << 20;

pub(crate) async fn run_binlog_checks(ctx: &mut MysqlCheckContext<'_>) -> Vec<Check> {
    if !ctx.wants_cdc() {
        return vec![ctx.passed("binary-log", "the job does not read the binlog")];
    }
    let mut checks = Vec::new();
    let answer = check_binlog_enabled(ctx).await;
    let is_enabled = matches!(&answer, Ok(check) if check.code.is_none());
    checks.push(ctx.finish_check("binary-log", answer).await);
    if !is_enabled {
        return checks;
    }
    for (name, variable, required, contents) in [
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
        let answer = check_binlog_variable(ctx, name, (variable, required), contents).await;
        checks.push(ctx.finish_check(name, answer).await);
    }
    let answer = check_binlog_privileges(ctx).await;
    checks.push(ctx.finish_check("log-rights", answer).await);
    let answer = check_binlog_tables(ctx).await;
    checks.push(ctx.finish_check("log-tables", answer).await);
    let answer = check_replica_logging(ctx).await;
    checks.push(ctx.finish_check("replica", answer).await);
    let answer = check_retention(ctx).await;
    checks.push(ctx.finish_check("log-retention", answer).await);
    checks
}

async fn check_binlog_enabled(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "binary-log";
    if ctx.variable("log_bin").await? == "ON" {
        return Ok(ctx.passed(name, "binary logging is enabled"));
    }
    let check = ctx.cdc_unavailable(
        name,
        "log_bin is OFF",
        "CDC is not possible without a binlog",
    );
    let fix = "-- start the server with --log-bin --server-id=1 --binlog-format=ROW";
    Ok(check.fix(fix))
}

async fn check_binlog_variable(
    ctx: &mut MysqlCheckContext<'_>,
    name: &str,
    (variable, required): (&str, &str),
    contents: &str,
) -> Result<Check> {
    let found = match global_variable(&mut ctx.session, variable).await? {
        None => {
            return Ok(ctx.passed(
                name,
                format!("this server does not have the variable {variable}"),
            ));
        }
        Some(found) => found,
    };
    let message = match found.as_str() {
        "" => format!("{variable} is empty"),
        found => format!("{variable} is {found}"),
    };
    if found.eq_ignore_ascii_case(required) {
        return Ok(ctx.passed(name, message));
    }
    let why =
        format!("the binlog contains {contents} (a new setting applies only to new sessions)");
    let check = ctx.cdc_unavailable(name, message, &why);
    Ok(check.fix(ctx.hosting.set_global(variable, format!("'{required}'"))))
}

async fn check_binlog_privileges(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "log-rights";
    let refused =
        prerequisites::check_cdc_privileges(&mut ctx.session, ctx.host, &ctx.request.tables)
            .await?;
    let refused = match refused {
        None => {
            check_shared_tables(
                &mut ctx.session,
                ctx.host,
                &ctx.request.tables,
                &ctx.request.spec,
            )
            .await?
        }
        refused => refused,
    };
    Ok(match refused {
        None => ctx.passed(name, "the user can read the binlog (tested)"),
        Some(failure) => failure_to_check(
            ctx,
            name,
            failure,
            "Sterna cannot read all changes from the binlog",
        ),
    })
}

async fn check_binlog_tables(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "log-tables";
    let (tables, spec) = (&ctx.request.tables, &ctx.request.spec);
    let found = prerequisites::check_cdc_tables(&mut ctx.session, ctx.host, tables, spec).await?;
    Ok(match found {
        None => ctx.passed(
            name,
            "all changes to the selected tables are in the binlog or can be derived from it",
        ),
        Some(failure) => failure_to_check(
            ctx,
            name,
            failure,
            "changes to these tables cannot be replicated from the binlog",
        ),
    })
}

fn failure_to_check(ctx: &MysqlCheckContext<'_>, name: &str, failure: Failure, why: &str) -> Check {
    let Failure { what, fixes, .. } = failure;
    with_fixes(ctx.cdc_unavailable(name, what, why), fixes)
}

async fn check_replica_logging(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "replica";
    let galera = ctx.session.info.galera;
    let status = if galera {
        Probed::Known(true)
    } else {
        is_replica(&mut ctx.session).await?
    };
    let what = match status {
        Probed::Known(false) => return Ok(ctx.passed(name, "the server is not a replica")),
        Probed::Known(true) if galera => "a member of a Galera cluster",
        Probed::Known(true) => "a replica",
        Probed::Unknown(_) => "possibly a replica",
    };
    let logs_updates = match global_variable(&mut ctx.session, "log_replica_updates").await? {
        None => global_variable(&mut ctx.session, "log_slave_updates").await?,
        known => known,
    };
    if logs_updates.as_deref() != Some("OFF") {
        let found = format!("the server is {what} and writes replicated changes to its binlog");
        return Ok(ctx.passed(name, found));
    }
    if let Probed::Unknown(unknown) = status {
        let why = "log_slave_updates is OFF, so the binlog would lack replicated changes";
        let found = format!("cannot see {}", unknown.subject);
        let check = ctx.cdc_unavailable(name, found, why);
        return Ok(match check.grade {
            CheckOutcome::Failed => check.fix(unknown.fix),
            _ => unknown.warning(name, ctx.side, &check.means),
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
    let check = ctx.cdc_unavailable(name, found, why);
    Ok(check.fix(format!(
        "-- restart the server with --log-slave-updates, or use {other} as the source"
    )))
}

async fn check_retention(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "log-retention";
    let rule = read_retention(&mut ctx.session).await?;
    if rule.by != RetentionSetting::Service && ctx.hosting == Hosting::AmazonRds {
        let grantee = current_account(&mut ctx.session).await?;
        let found = "the user cannot read the binlog retention setting of Amazon RDS";
        return Ok(ctx
            .warning(name, Code::LogLost, found)
            .means(
                "if retention is short, the binlog may be purged during the copy or a pause, \
                 and the job then needs a resync",
            )
            .fix(format!(
                "GRANT SELECT ON mysql.rds_configuration TO {grantee}"
            )));
    }
    let Some(retention) = rule.seconds else {
        return Ok(ctx.passed(
            name,
            "binlog files are retained until they are purged manually",
        ));
    };
    let bytes: u64 = { ctx.request.tables.iter() }
        .map(|table| table.bytes_estimate)
        .sum();
    let required = RETENTION_MIN_SECONDS.max(bytes / SLOW_COPY_BYTES_PER_SECOND * 2);
    let found = match retention {
        0 if rule.is_azure_default() => {
            "Azure purges binlog files as soon as no session reads them".to_owned()
        }
        0 => "Amazon RDS purges binlog files as soon as it has backed them up".to_owned(),
        _ => format!("binlog retention is {} h", retention / 3_600),
    };
    if retention >= required {
        return Ok(ctx.passed(name, found));
    }
    Ok(ctx
        .warning(name, Code::LogLost, found)
        .means(
            "if the copy or a pause exceeds binlog retention, required files are purged and \
             the job needs a resync",
        )
        .fix(rule.set(required)))
}
