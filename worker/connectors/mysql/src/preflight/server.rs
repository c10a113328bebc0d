//! Preflight checks for both source and target: version, character set, session defaults,
//! connection and packet limits, and prepared or long-running transactions.

use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckScope};
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};
use connector_base::{Probed, Result};

use super::check_context::{MysqlCheckContext, column_text};
use super::time_zone::check_time_zone;
use crate::connection::quote::quote_ident;

/// The oldest MariaDB version that Sterna is tested with, as (major, minor).
const OLDEST_MARIADB: (u32, u32) = (10, 6);
const OLDEST_MYSQL: (u32, u32) = (5, 7);
/// The number of free connections that a few workers need.
const MIN_FREE_CONNECTIONS: i64 = 20;
const LONG_TRANSACTION_SECONDS: u32 = 300;
/// Minimum recommended `max_allowed_packet`, which limits the size of a copied row. Server defaults
/// are 16 or 64 MiB.
const PACKET_MIN: u64 = 64 << 20;
const PACKET_MAX: u64 = 1 << 30;
const RECOMMENDED_FREE_CONNECTIONS: i64 = 50;

pub(crate) async fn run_server_checks(ctx: &mut MysqlCheckContext<'_>) -> Vec<Check> {
    let mut checks = vec![check_version(ctx)];
    let answer = check_charset(ctx).await;
    checks.push(ctx.finish_check("charset", answer).await);
    let answer = check_sql_mode(ctx).await;
    checks.push(ctx.finish_check("sql-mode", answer).await);
    let answer = check_time_zone(ctx).await;
    checks.push(ctx.finish_check("time-zone", answer).await);
    let answer = check_connections(ctx).await;
    checks.push(ctx.finish_check("connections", answer).await);
    checks.push(check_max_allowed_packet(ctx));
    let answer = check_prepared_transactions(ctx).await;
    let prepared = ctx.finish_check("prepared-transactions", answer).await;
    // At a target, `two-phase` fails for the same missing privilege.
    if ctx.side == CheckScope::Source || prepared.code != Some(Code::NotVisible) {
        checks.push(prepared);
    }
    let answer = check_long_transactions(ctx).await;
    checks.push(ctx.finish_check("long-transactions", answer).await);
    checks
}

fn check_version(ctx: &MysqlCheckContext<'_>) -> Check {
    let facts = &ctx.session.info;
    let (oldest, title) = if facts.mariadb {
        (OLDEST_MARIADB, "MariaDB")
    } else {
        (OLDEST_MYSQL, "MySQL")
    };
    // MariaDB prefixes its version with 5.5.5 for compatibility with old replicas.
    let plain = facts.version.trim_start_matches("5.5.5-");
    let mut numbers = plain.split(|c: char| !c.is_ascii_digit());
    let mut number = || numbers.next().and_then(|n| n.parse().ok()).unwrap_or(0);
    let found = format!("{title} {plain}");
    if (number(), number()) >= oldest {
        return ctx.passed("version", found);
    }
    let check = ctx.warning("version", Code::CheckFound, found);
    check
        .means("this server version is older than any that Sterna is tested with")
        .fix(format!("-- use {title} {}.{} or newer", oldest.0, oldest.1))
}

/// Warns if the target database's default character set is not utf8mb4. The job's own tables are
/// unaffected, because they declare their character set.
async fn check_charset(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "charset";
    let sql = "SELECT default_character_set_name, default_collation_name FROM \
               information_schema.schemata WHERE schema_name = DATABASE()";
    let row = ctx.query_row(sql).await?;
    let (charset, collation) = (column_text(&row, 0).to_owned(), column_text(&row, 1));
    let found = format!("the database default is character set {charset}, collation {collation}");
    if ctx.side == CheckScope::Source || charset == "utf8mb4" {
        return Ok(ctx.passed(name, found));
    }
    let database = quote_ident(&ctx.host.database);
    Ok(ctx
        .warning(name, Code::CheckFound, found)
        .means(
            "tables created later with this default cannot store all Unicode characters; the \
             job's tables declare their own character set",
        )
        .fix(format!("ALTER DATABASE {database} CHARACTER SET utf8mb4")))
}

async fn check_sql_mode(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let mode = ctx.variable("sql_mode").await?;
    let mode = match mode.as_str() {
        "" => "empty",
        mode => mode,
    };
    let found =
        format!("the global sql_mode is {mode}; Sterna's sessions set their own strict mode");
    Ok(ctx.passed("sql-mode", found))
}

async fn check_connections(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "connections";
    let limit: i64 = ctx.variable("max_connections").await?.parse().unwrap_or(0);
    let row = ctx
        .query_row("SHOW GLOBAL STATUS LIKE 'Threads_connected'")
        .await?;
    let open: i64 = column_text(&row, 1).parse().unwrap_or(0);
    let found = format!("{open} of {limit} connections are in use");
    if limit - open >= MIN_FREE_CONNECTIONS {
        return Ok(ctx.passed(name, found));
    }
    let more = open + RECOMMENDED_FREE_CONNECTIONS;
    Ok(ctx
        .warning(name, Code::CheckFound, found)
        .means(
            "workers need a few connections per active partition, and wait and retry when \
             none are free",
        )
        .fix(ctx.hosting.set_global("max_connections", more)))
}

fn check_max_allowed_packet(ctx: &MysqlCheckContext<'_>) -> Check {
    let name = "max-allowed-packet";
    let packet = ctx.session.info.max_allowed_packet as u64;
    let found = format!("{} MiB", packet >> 20);
    // The limit matters only if some column has a type for large values.
    let tables = ctx.request.tables.iter();
    let long = |native: &str| {
        let native = native.to_ascii_lowercase();
        ["long", "medium", "json", "text", "bytea", "blob", "xml"]
            .iter()
            .any(|word| native.contains(word))
    };
    let has_long = tables
        .flat_map(|table| &table.columns)
        .any(|column| long(&column.native_type));
    if packet >= PACKET_MIN || !has_long {
        return ctx.passed(name, found);
    }
    ctx.warning(name, Code::CheckFound, found)
        .means("a row larger than max_allowed_packet cannot be copied and would stop the job")
        .fix(ctx.hosting.set_global("max_allowed_packet", PACKET_MAX))
}

async fn check_prepared_transactions(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "prepared-transactions";
    let sql = if ctx.session.info.mariadb {
        "XA RECOVER FORMAT='SQL'"
    } else {
        "XA RECOVER CONVERT XID"
    };
    let listing = ctx.probe(sql, "prepared transactions", "XA_RECOVER_ADMIN ON *.*");
    let rows = match listing.await? {
        Probed::Known(rows) => rows,
        Probed::Unknown(unknown) => {
            let impact = "the job may be blocked by the locks of a prepared transaction";
            return Ok(unknown.warning(name, ctx.side, impact));
        }
    };
    let xids: Vec<String> = if ctx.session.info.mariadb {
        rows.iter()
            .map(|row| column_text(row, 3).to_owned())
            .collect()
    } else {
        rows.iter().filter_map(|row| format_xid(row)).collect()
    };
    if xids.is_empty() {
        return Ok(ctx.passed(name, "there are no prepared transactions"));
    }
    let fixes = xids.iter().map(|xid| {
        if is_sterna_xid(xid) {
            format!(
                "-- {xid}: run `sterna operator txn list` to find the job that owns this \
                 transaction"
            )
        } else {
            format!("XA ROLLBACK {xid} -- only if its changes may be discarded")
        }
    });
    let check = ctx
        .warning(name, Code::OpenTransaction, format_name_list(&xids))
        .means(
            "a prepared transaction holds its locks until it is resolved, even across \
             restarts, so a job that needs them waits and then fails; on the source, its \
             changes are not copied until it commits. Use XA COMMIT instead of XA ROLLBACK if \
             its changes must be kept",
        );
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}

/// Formats a row of `XA RECOVER CONVERT XID` as `X'gtrid',X'bqual',format`.
fn format_xid(row: &[String]) -> Option<String> {
    let length: usize = column_text(row, 1).parse().ok()?;
    let data = column_text(row, 3).trim_start_matches("0x");
    let (gtrid, bqual) = data.split_at_checked(length * 2)?;
    Some(format!("X'{gtrid}',X'{bqual}',{}", column_text(row, 0)))
}

/// Returns whether an XID has Sterna's prefix `sterna/`, as text or in hexadecimal.
fn is_sterna_xid(xid: &str) -> bool {
    xid.to_ascii_lowercase().contains("737465726e612f") || xid.contains("sterna/")
}

async fn check_long_transactions(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "long-transactions";
    let sql = format!(
        "SELECT trx_mysql_thread_id, trx_started FROM information_schema.innodb_trx WHERE \
         trx_mysql_thread_id NOT IN (0, CONNECTION_ID()) AND \
         trx_started < NOW() - INTERVAL {LONG_TRANSACTION_SECONDS} SECOND ORDER BY trx_started"
    );
    // `trx_started` is in the system time zone, so NOW() must be too.
    ctx.session.run("SET time_zone = 'SYSTEM'").await?;
    let rows = ctx.probe(&sql, "open transactions", "PROCESS ON *.*").await;
    ctx.session.run("SET time_zone = '+00:00'").await?;
    let rows = match rows? {
        Probed::Known(rows) => rows,
        Probed::Unknown(unknown) => {
            let impact = "the job may be blocked by the locks of a long-running transaction";
            return Ok(unknown.warning(name, ctx.side, impact));
        }
    };
    if rows.is_empty() {
        return Ok(ctx.passed(
            name,
            "no transaction has been open for more than five minutes",
        ));
    }
    let messages = rows.iter().map(|row| {
        format!(
            "session {} has had a transaction open since {}",
            column_text(row, 0),
            column_text(row, 1)
        )
    });
    let fixes = rows.iter().map(|row| ctx.hosting.kill(column_text(row, 0)));
    let check = ctx
        .warning(
            name,
            Code::OpenTransaction,
            format_name_list(&messages.collect::<Vec<_>>()),
        )
        .means(
            "a long-running transaction can block creating or altering tables; CDC waits for \
             it to end before starting, and fails after a timeout",
        );
    Ok(with_fixes(check, fixes.collect::<Vec<_>>()))
}
