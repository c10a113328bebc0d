//! Preflight checks that apply to both source and target servers: version, encoding, collations,
//! settings, open transactions and connection limits.

use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckScope};
use common::throttle::{self, Replica};
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};
use connector_base::{NotVisible, Probed, Result};

use super::check_context::{PostgresChecker, SETTINGS_QUERY};
use crate::connection::managed_services::Activation;
use crate::connection::pg_stat_visibility;
use crate::connection::quote::ident;
use crate::connection::version::Feature;

/// Age after which an open transaction is reported as long-running.
const LONG_TRANSACTION_SECONDS: u32 = 60;
/// Time after which a session that is idle in a transaction is reported as possibly abandoned.
const IDLE_TRANSACTION_SECONDS: u32 = 5;
/// Number of free connections that a job with a few workers needs.
const CONNECTIONS_MIN: i64 = 12;

pub(crate) async fn run_server_checks(checker: &mut PostgresChecker<'_>) -> Vec<Check> {
    let mut checks = vec![check_version(checker), check_encoding(checker)];
    let result = check_collations(checker).await;
    checks.push(checker.finish_advisory_check("collations", result).await);
    let long_transactions = long_transactions_query();
    let queries = [
        SETTINGS_QUERY,
        TIMEOUTS_QUERY,
        PREPARED_QUERY,
        long_transactions.as_str(),
        CONNECTIONS_QUERY,
        DAMAGED_PAGES_QUERY,
    ];
    checker.prefetch(&queries).await;
    checks.push(check_time_zone(checker));
    let result = check_timeouts(checker).await;
    checks.push(checker.finish_check("timeouts", result).await);
    let result = check_prepared_transactions(checker).await;
    checks.push(checker.finish_check("prepared-transactions", result).await);
    let result = check_long_transactions(checker).await;
    checks.push(
        checker
            .finish_advisory_check("long-transactions", result)
            .await,
    );
    let result = check_connections(checker).await;
    checks.push(checker.finish_check("connections", result).await);
    if let Some(result) = check_throttle_statistics(checker).await.transpose() {
        checks.push(checker.finish_check("throttle", result).await);
    }
    if let Some(result) = check_damaged_pages(checker).await.transpose() {
        checks.push(checker.finish_check("damaged-pages", result).await);
    }
    checks
}

/// Warns if the job has a load or lag limit for this server that the role lacks the privileges to
/// measure.
async fn check_throttle_statistics(checker: &mut PostgresChecker<'_>) -> Result<Option<Check>> {
    let side = match checker.end {
        CheckScope::Target => throttle::MonitoredSide::Target,
        CheckScope::Source | CheckScope::Both => throttle::MonitoredSide::Source,
    };
    let limits = &checker.request.spec.throttle;
    let is_listed =
        |replica: &Replica| matches!(replica, Replica::Listed { end, .. } if *end == side);
    let is_limited = !limits.max_load.of(side).is_empty()
        || !limits.critical_load.of(side).is_empty()
        || limits.replicas.iter().any(is_listed);
    let sql = "SELECT pg_has_role('pg_read_all_stats', 'USAGE')::text";
    if !is_limited || checker.query_row(sql).await?.is_true(0) {
        return Ok(None);
    }
    let unknown = pg_stat_visibility::missing_stats_privilege(
        checker.host,
        "the load of other roles or replica lag",
    );
    let impact =
        "the job runs at a tenth of its speed while active_sessions or lag cannot be measured";
    Ok(Some(unknown.warning("throttle", checker.end, impact)))
}

const DAMAGED_PAGES_QUERY: &str = "SELECT name FROM unnest(ARRAY['zero_damaged_pages', 'ignore_checksum_failure']) name \
    WHERE current_setting(name) = 'on'";

/// Warns of settings that turn read errors into missing or wrong rows. Only a superuser can set them,
/// usually to salvage data, so sessions keep them.
async fn check_damaged_pages(checker: &mut PostgresChecker<'_>) -> Result<Option<Check>> {
    let enabled = checker.query_rows(DAMAGED_PAGES_QUERY).await?.concat();
    Ok(enabled.first().map(|setting| {
        let subject = format!("whether pages are damaged, because {setting} is on");
        let fix = checker
            .hosting
            .set_parameter(setting, "off", Activation::Reload);
        let impact = "rows of a damaged page would be missing or wrong without an error";
        NotVisible::new(subject, fix).warning("damaged-pages", checker.end, impact)
    }))
}

/// Fails if a definition of a SQL_ASCII source is not UTF-8: sessions decode such bytes as U+FFFD.
fn check_definition_encoding(checker: &PostgresChecker<'_>) -> Option<Check> {
    let is_damaged = |text: &String| text.contains(char::REPLACEMENT_CHARACTER);
    let mut names = Vec::new();
    if checker.request.spec.moves_rows() && checker.request.spec.makes_tables() {
        let tables = checker.request.tables.iter();
        let tables =
            tables.filter(|table| serde_json::to_string(table).is_ok_and(|all| is_damaged(&all)));
        names.extend(tables.map(|table| format!("table {}", table.full_name())));
    }
    let objects = checker.request.objects.iter();
    let objects = objects.filter(|object| object.statements.iter().any(is_damaged));
    names.extend(objects.map(|object| object.title()));
    if names.is_empty() {
        return None;
    }
    let found = format!(
        "server_encoding is SQL_ASCII, and these definitions contain bytes that are not UTF-8: {}",
        format_name_list(&names)
    );
    let check = checker
        .failed("encoding", Code::UnsupportedTable, found)
        .means(
            "these bytes would be replaced on the target, which changes what the definitions mean",
        )
        .fix("-- redefine them in UTF-8, or exclude them with -x and copy them with pg_dump");
    Some(check)
}

fn check_version(checker: &PostgresChecker<'_>) -> Check {
    let found = format!("PostgreSQL {}", checker.session.server.version);
    let (request, version) = (checker.request, checker.session.server.version_num);
    match version.ensure_supported(request.role, &request.spec) {
        Ok(()) => checker.passed("version", found),
        Err(failure) => with_fixes(
            checker
                .failed("version", failure.code, found)
                .means(failure.what),
            failure.fixes,
        ),
    }
}

fn check_encoding(checker: &PostgresChecker<'_>) -> Check {
    let encoding = checker.session.server.server_encoding.clone();
    if encoding == "SQL_ASCII"
        && checker.end == CheckScope::Source
        && let Some(failed) = check_definition_encoding(checker)
    {
        return failed;
    }
    let found = format!("server_encoding is {encoding}");
    match (encoding.as_str(), checker.end) {
        ("UTF8", _) => checker.passed("encoding", found),
        ("SQL_ASCII", CheckScope::Source) => checker
            .warning("encoding", Code::CheckFound, found)
            .means(
                "SQL_ASCII does not define an encoding, so text is copied byte for byte; a \
                 value that is not valid UTF-8 stops the job if the target requires UTF-8",
            )
            .fix("-- if `sterna check --data` finds such values, pass --source-encoding NAME"),
        (_, CheckScope::Source) => checker.passed(
            "encoding",
            format!("{found}; the server converts text to UTF8 when it is read"),
        ),
        _ => {
            let new = format!("{}_utf8", checker.host.database);
            let name = ident(&new);
            checker
                .warning("encoding", Code::CheckFound, found)
                .means(
                    "the job fails if a row contains a character that the target's encoding \
                     cannot represent",
                )
                .fix(format!(
                    "CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'"
                ))
                .fix(format!("-- then use database {new} in the target URL"))
        }
    }
}

/// Warns about collation version mismatches. After a collation library upgrade, existing indexes
/// may be in the wrong order, so queries can miss rows.
async fn check_collations(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "collations";
    // Looking up the actual version of every collation is slow, so only user-defined collations and
    // those in use are checked. With `IN`, a large catalog would be scanned once per collation.
    let mut sql =
        "WITH used AS MATERIALIZED (SELECT c.oid, format('%I.%I', n.nspname, c.collname) \
         AS name, c.collversion AS recorded FROM pg_catalog.pg_collation c JOIN pg_catalog.pg_namespace n ON \
         n.oid = c.collnamespace WHERE c.collversion IS NOT NULL AND (n.nspname <> 'pg_catalog' OR \
         c.oid = ANY (ARRAY(SELECT DISTINCT a.attcollation FROM pg_catalog.pg_attribute a WHERE \
         a.attrelid >= 16384)))) \
         SELECT name, recorded, pg_collation_actual_version(oid), 'ALTER COLLATION ' || name || \
         ' REFRESH VERSION' FROM used WHERE recorded <> pg_collation_actual_version(oid)"
            .to_owned();
    if checker
        .session
        .server
        .has(Feature::DatabaseCollationVersion)
    {
        sql.push_str(
            " UNION ALL SELECT format('database %I', datname), datcollversion, \
             pg_database_collation_actual_version(oid), format('ALTER DATABASE %I REFRESH \
             COLLATION VERSION', datname) FROM pg_catalog.pg_database WHERE datname = \
             current_database() AND datcollversion IS NOT NULL AND datcollversion <> \
             pg_database_collation_actual_version(oid)",
        );
    }
    let rows = checker.query_rows(&sql).await?;
    if rows.is_empty() {
        return Ok(checker.passed(
            name,
            "all recorded collation versions match the installed versions",
        ));
    }
    let cell = |row: &[String], at: usize| row.get(at).cloned().unwrap_or_default();
    let other: Vec<String> = rows
        .iter()
        .map(|row| {
            let (recorded, installed) = (cell(row, 1), cell(row, 2));
            format!(
                "{} was created with collation version {recorded}, but version {installed} is installed",
                cell(row, 0)
            )
        })
        .collect();
    let reindex = format!("REINDEX DATABASE {}", ident(&checker.host.database));
    let check = checker
        .warning(name, Code::CheckFound, format_name_list(&other))
        .means(
            "text indexes may not match the server's current sort order, so rows can be \
             missed or read twice",
        )
        .fix(reindex);
    Ok(with_fixes(check, rows.iter().map(|row| cell(row, 3))))
}

fn check_time_zone(checker: &PostgresChecker<'_>) -> Check {
    let zone = &checker.session.server.time_zone;
    let found = format!("sessions have TimeZone {zone}; Sterna transfers values in UTC");
    checker.passed("time-zone", found)
}

const TIMEOUTS_QUERY: &str = "SELECT name || ' = ' || reset_val FROM pg_catalog.pg_settings WHERE name IN \
    ('statement_timeout', 'lock_timeout', 'idle_in_transaction_session_timeout', \
    'idle_session_timeout', 'transaction_timeout') AND reset_val <> '0' ORDER BY 1";

/// Lists the timeouts configured for the role or database. The check is informational, because
/// Sterna's sessions override them.
async fn check_timeouts(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let set: Vec<String> = checker
        .query_rows(TIMEOUTS_QUERY)
        .await?
        .into_iter()
        .flatten()
        .collect();
    let found = if set.is_empty() {
        "no timeout is set for this role".to_owned()
    } else {
        format!(
            "{}; Sterna overrides these timeouts in its own sessions",
            set.join(", ")
        )
    };
    Ok(checker.passed("timeouts", found))
}

const PREPARED_QUERY: &str = "SELECT gid, database::text, owner::text, date_trunc('second', prepared)::text, \
    (database = current_database())::text, 'ROLLBACK PREPARED ' || quote_literal(gid) FROM \
    pg_catalog.pg_prepared_xacts ORDER BY prepared";

async fn check_prepared_transactions(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "prepared-transactions";
    let rows = checker.query_rows(PREPARED_QUERY).await?;
    let mut found = Vec::new();
    let mut fixes = Vec::new();
    for row in &rows {
        let cell = |at: usize| row.get(at).map_or("", String::as_str);
        let (gid, is_local) = (cell(0), cell(4) == "true");
        // A prepared transaction in another database blocks only the creation of a replication
        // slot.
        if !is_local && checker.end == CheckScope::Target {
            continue;
        }
        let (database, owner, since) = (cell(1), cell(2), cell(3));
        found.push(format!(
            "transaction {gid}, prepared by {owner} in database {database} at {since}"
        ));
        fixes.push(match (gid.starts_with("sterna/"), is_local) {
            (true, _) => format!(
                "-- {gid}: run `sterna operator txn list` to find the job that owns this \
                 transaction"
            ),
            (false, true) => cell(5).to_owned(),
            (false, false) => format!("{}; -- in database {database}", cell(5)),
        });
    }
    if found.is_empty() {
        return Ok(checker.passed(name, "no prepared transactions are pending"));
    }
    let impact = match checker.end {
        CheckScope::Target => {
            "a prepared transaction holds its locks until it is committed or rolled back, \
             even across restarts; a job that needs those locks waits and then fails"
        }
        _ => {
            "a prepared transaction blocks the creation of a replication slot, so CDC cannot \
             start until it ends; its uncommitted changes are not copied"
        }
    };
    let check = checker
        .warning(name, Code::OpenTransaction, format_name_list(&found))
        .means(format!(
            "{impact}. To keep its changes, use COMMIT PREPARED instead of rolling it back"
        ));
    Ok(with_fixes(check, fixes))
}

fn long_transactions_query() -> String {
    // Details of other sessions are NULL if the role lacks the privilege to see them.
    format!(
        "SELECT pid::text, usename::text, coalesce(state, ''), date_trunc('second', \
         xact_start)::text FROM pg_catalog.pg_stat_activity WHERE datname = current_database() AND \
         backend_type = 'client backend' AND pid <> pg_backend_pid() AND application_name <> \
         'sterna' AND xact_start IS NOT NULL AND (xact_start < clock_timestamp() - interval \
         '{LONG_TRANSACTION_SECONDS} s' OR state LIKE 'idle in transaction%' AND state_change < \
         clock_timestamp() - interval '{IDLE_TRANSACTION_SECONDS} s') ORDER BY xact_start"
    )
}

async fn check_long_transactions(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "long-transactions";
    let rows = checker.query_rows(&long_transactions_query()).await?;
    if rows.is_empty() {
        // Every open transaction holds a lock, and locks are visible to all roles.
        let open = "datname = current_database() AND application_name <> 'sterna' AND \
                    pid IN (SELECT pid FROM pg_catalog.pg_locks)";
        let subject = "the age of open transactions";
        return Ok(
            match pg_stat_visibility::probe_session_visibility(
                &mut checker.session,
                checker.host,
                open,
                subject,
            )
            .await?
            {
                Probed::Known(()) => checker.passed(
                    name,
                    format!(
                        "no open transaction is idle or older than {LONG_TRANSACTION_SECONDS} s"
                    ),
                ),
                Probed::Unknown(unknown) => unknown.warning(
                    name,
                    checker.end,
                    "a long-running transaction could block the job",
                ),
            },
        );
    }
    let cell = |row: &[String], at: usize| row.get(at).cloned().unwrap_or_default();
    let found: Vec<String> = rows
        .iter()
        .map(|row| {
            let (pid, user, state, since) =
                (cell(row, 0), cell(row, 1), cell(row, 2), cell(row, 3));
            format!(
                "session {pid} of user {user} ({state}) has had a transaction open since \
                 {since}"
            )
        })
        .collect();
    let impact = match checker.end {
        CheckScope::Target => {
            "the locks of a long-running transaction can block the job, and the transaction \
             prevents VACUUM from removing dead rows"
        }
        _ => {
            "a CDC job waits for all open transactions to end before it starts copying, and \
             fails after several minutes"
        }
    };
    let check = checker
        .warning(name, Code::OpenTransaction, format_name_list(&found))
        .means(impact);
    let fixes = rows
        .iter()
        .map(|row| format!("SELECT pg_terminate_backend({})", cell(row, 0)));
    Ok(with_fixes(check, fixes))
}

const CONNECTIONS_QUERY: &str = "SELECT (current_setting('max_connections')::int8 - CASE WHEN r.rolsuper THEN 0 ELSE \
    current_setting('superuser_reserved_connections')::int8 END - (SELECT count(*) FROM \
    pg_catalog.pg_stat_activity WHERE backend_type = 'client backend' OR backend_type IS \
    NULL))::text, CASE WHEN r.rolconnlimit >= 0 AND NOT r.rolsuper THEN r.rolconnlimit - \
    (SELECT count(*) FROM pg_catalog.pg_stat_activity WHERE usesysid = r.oid) END::text, CASE \
    WHEN d.datconnlimit >= 0 AND NOT r.rolsuper THEN d.datconnlimit - (SELECT count(*) FROM \
    pg_catalog.pg_stat_activity WHERE datid = d.oid) END::text, r.rolname::text, \
    current_setting('max_connections') FROM pg_catalog.pg_roles r, pg_catalog.pg_database d \
    WHERE r.rolname = current_user AND d.datname = current_database()";

async fn check_connections(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "connections";
    let line = checker.query_row(CONNECTIONS_QUERY).await?;
    let (role, database) = (ident(line.text(3)), ident(&checker.host.database));
    let max = line.number(4) + 50;
    let limits = [
        (
            0,
            "max_connections",
            checker
                .hosting
                .set_parameter("max_connections", max, Activation::Restart),
        ),
        (
            1,
            "the role's CONNECTION LIMIT",
            format!("ALTER ROLE {role} CONNECTION LIMIT -1"),
        ),
        (
            2,
            "the database's CONNECTION LIMIT",
            format!("ALTER DATABASE {database} CONNECTION LIMIT -1"),
        ),
    ];
    let mut found = Vec::new();
    let mut fixes = Vec::new();
    for (at, what, fix) in limits {
        if !line.text(at).is_empty() && line.number(at) < CONNECTIONS_MIN {
            let left = line.number(at).max(0);
            found.push(format!(
                "{what} leaves too few free connections ({left}); a job typically needs \
                 {CONNECTIONS_MIN}"
            ));
            fixes.push(fix);
        }
    }
    if found.is_empty() {
        let found = format!("{} of {} connections are free", line.text(0), line.text(4));
        return Ok(checker.passed(name, found));
    }
    let check = checker
        .warning(name, Code::CheckFound, found.join("; "))
        .means(
            "each worker slot uses its own connection, plus one for catalog queries; use \
             fewer worker slots or raise the connection limit",
        );
    Ok(with_fixes(check, fixes))
}
