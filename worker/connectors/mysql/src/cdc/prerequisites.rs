//! Checks the prerequisites for CDC: binlog settings, replication privileges, and tables whose
//! changes the binlog does not fully record.

use std::collections::BTreeSet;

use common::base::error_code::{Code, ErrorClass, Failure};
use common::cdc::{CdcAvailability, foreign_key_cascade};
use common::schema::TableSchema;
use common::spec::job::JobSpec;
use connector_base::shared::preflight::cdc_problem_collector::CdcBlockers;
use connector_base::{Error, NotVisible, Probed, Result, Role};

use super::binlog::server_status;
use super::start_position_and_lag::probe_binlog_access;
use crate::connection::amazon_rds::Hosting;
use crate::connection::quote::{database_of, quote_ident, quote_relative};
use crate::connection::replica_status;
use crate::connection::server_variables::{
    cache_global_variables, current_account, global_variable,
};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::error::MysqlError;
use crate::read::keyless_table_snapshot;

/// The privilege required to stream the binlog.
const BINLOG_PRIVILEGE: &str = "REPLICATION SLAVE";

/// Builds a permanent error, with a remedy, for a binlog that cannot be used for CDC.
pub(crate) fn binlog_unusable_error(what: impl Into<String>, fix: impl Into<String>) -> Error {
    Error {
        class: ErrorClass::Permanent,
        failure: cdc_failure(what, fix),
    }
}

fn cdc_failure(what: impl Into<String>, fix: impl Into<String>) -> Failure {
    Failure::new(Code::LogUnusable, what).fix(fix)
}

/// Determines whether the binlog can be used for CDC of `tables`. Checks settings, privileges and
/// tables, and reports the first category that fails.
pub(crate) async fn check_cdc_prerequisites(
    host: &MysqlHost,
    tables: &[TableSchema],
    spec: &JobSpec,
) -> Result<CdcAvailability> {
    let mut session = host.open_new(Role::Source, SessionUse::Read).await?;
    cache_global_variables(&mut session).await?;
    let mut found = check_server(&mut session, host, tables).await?;
    if found.is_none() {
        found =
            keyless_table_snapshot::check_shared_tables(&mut session, host, tables, spec).await?;
    }
    if found.is_none() {
        found = check_cdc_tables(&mut session, host, tables, spec).await?;
    }
    Ok(found.map_or(CdcAvailability::Usable, CdcAvailability::Unusable))
}

/// Returns the first problem with the server's binlog settings or the account's privileges.
pub(super) async fn check_server(
    session: &mut MysqlSession,
    host: &MysqlHost,
    tables: &[TableSchema],
) -> Result<Option<Failure>> {
    match check_binlog_settings(session).await? {
        None => check_cdc_privileges(session, host, tables).await,
        failure => Ok(failure),
    }
}

/// Returns whether the account can read all DDL from the binlog, which logs it in any format.
pub(super) async fn can_read_ddl(session: &mut MysqlSession, host: &MysqlHost) -> Result<bool> {
    let status = match server_status::binlog_status(session).await {
        Err(failed) if is_privilege_error(&failed) => None,
        status => status?,
    };
    Ok(status.is_some_and(|status| !status.filtered)
        && check_replicated_changes_logged(session).await?.is_none()
        && probe_binlog_access(host).await.is_ok())
}

async fn check_binlog_settings(session: &mut MysqlSession) -> Result<Option<Failure>> {
    if session.query_value("SELECT @@log_bin").await?.as_deref() != Some("1") {
        return Ok(Some(cdc_failure(
            "binary logging is disabled (log_bin is OFF)",
            "start the server with --log-bin --server-id=1 --binlog-format=ROW",
        )));
    }
    let required = [
        (
            "binlog_format",
            "ROW",
            "CDC requires row-based binary logging",
        ),
        (
            "binlog_row_image",
            "FULL",
            "CDC requires full row images in the binlog",
        ),
        (
            "binlog_row_value_options",
            "",
            "CDC requires complete JSON values in the binlog",
        ),
    ];
    let mut blockers = CdcBlockers::default();
    for (name, value, what) in required {
        let found = global_variable(session, name).await?;
        if found
            .as_ref()
            .is_some_and(|found| !found.eq_ignore_ascii_case(value))
        {
            let what = format!("{what}: {name} is {}", found.unwrap_or_default());
            let set = Hosting::detect(session)
                .await
                .set_global(name, format!("'{value}'"));
            let fix = format!("{set} -- existing sessions keep the old value until they reconnect");
            blockers.add(what, Some(fix));
        }
    }
    if !blockers.is_empty() {
        return Ok(blockers.into_failure());
    }
    check_replicated_changes_logged(session).await
}

async fn check_replicated_changes_logged(session: &mut MysqlSession) -> Result<Option<Failure>> {
    // A replica writes replicated changes to its own binlog only if log_replica_updates is on.
    let passes_on = match global_variable(session, "log_replica_updates").await? {
        None => global_variable(session, "log_slave_updates").await?,
        known => known,
    };
    let is_off = passes_on.is_some_and(|passes_on| passes_on == "OFF");
    if is_off && session.info.galera {
        return Ok(Some(cdc_failure(
            "the server is a Galera node with log_slave_updates OFF, so its binlog lacks \
             writes from other nodes",
            "restart the server with --log-slave-updates, or use a node that has this option \
             as the source",
        )));
    }
    if !is_off {
        return Ok(None);
    }
    Ok(match replica_status::is_replica(session).await? {
        Probed::Known(false) => None,
        Probed::Known(true) => Some(cdc_failure(
            "the server is a replica with log_slave_updates OFF, so its binlog lacks \
             replicated changes",
            "restart the server with --log-slave-updates, or use its primary as the source",
        )),
        Probed::Unknown(NotVisible { subject, fix, .. }) => Some(cdc_failure(
            format!("cannot see {subject}, and log_slave_updates is OFF"),
            fix,
        )),
    })
}

/// Tests each privilege that CDC needs. Returns a failure with a single `GRANT` for all missing
/// privileges.
pub(crate) async fn check_cdc_privileges(
    session: &mut MysqlSession,
    host: &MysqlHost,
    tables: &[TableSchema],
) -> Result<Option<Failure>> {
    let monitor = if session.info.mariadb {
        "BINLOG MONITOR"
    } else {
        "REPLICATION CLIENT"
    };
    let (mut privileges, mut denied) = (BTreeSet::new(), Vec::new());
    match server_status::binlog_status(session).await {
        Ok(None) => return Ok(Some(server_status::binlog_disabled_error().failure)),
        Ok(Some(status)) if status.filtered => {
            return Ok(Some(cdc_failure(
                "the server excludes databases from its binlog (binlog-do-db or \
                 binlog-ignore-db)",
                "restart the server without binlog-do-db and binlog-ignore-db",
            )));
        }
        // Opening a stream is the only test that works the same way on MySQL and MariaDB.
        Ok(Some(_)) => match probe_binlog_access(host).await {
            Ok(()) => {}
            // The server reports a missing replication privilege as an authentication failure.
            Err(error) if [Code::Privileges, Code::AccessDenied].contains(&error.failure.code) => {
                privileges.insert(BINLOG_PRIVILEGE);
                denied.push("read the binlog");
            }
            Err(error) => return Err(error),
        },
        Err(failed) if is_privilege_error(&failed) => {
            // Streaming cannot be tested without a position, so request both privileges.
            privileges.extend([monitor, BINLOG_PRIVILEGE]);
            denied.push("query the binlog position");
        }
        Err(failed) => return Err(failed.into()),
    }
    for (sql, privilege, what) in privilege_probes(monitor) {
        match session.query_rows(sql).await {
            Ok(_) => {}
            // MySQL reports the missing privilege as XAER_RMERR.
            Err(failed) if is_privilege_error(&failed) || failed.number == 1401 => {
                privileges.insert(privilege);
                denied.push(what);
            }
            Err(failed) => return Err(failed.into()),
        }
    }
    if denied.is_empty() {
        return keyless_table_snapshot::check_lock_privilege(session, host, tables).await;
    }
    let privileges = Vec::from_iter(privileges).join(", ");
    Ok(Some(cdc_failure(
        format!(
            "the user lacks the privileges to {}",
            denied.join(" and to ")
        ),
        format!(
            "GRANT {privileges} ON *.* TO {}",
            current_account(session).await?
        ),
    )))
}

/// Returns the status queries that CDC runs, each with its required privilege and its purpose.
fn privilege_probes(monitor: &str) -> [(&str, &str, &str); 3] {
    [
        ("SHOW BINARY LOGS", monitor, "list binlog files"),
        (
            "SELECT COUNT(*) FROM information_schema.innodb_trx",
            "PROCESS",
            "list open transactions",
        ),
        (
            "XA RECOVER",
            "XA_RECOVER_ADMIN",
            "list prepared transactions",
        ),
    ]
}

fn is_privilege_error(failed: &MysqlError) -> bool {
    failed.error.failure.code == Code::Privileges
}

/// Returns whether the binlog records rows changed by foreign key cascades. Since 9.6, MySQL
/// executes cascades above the storage engine and logs them.
pub(crate) async fn logs_cascades(session: &mut MysqlSession) -> Result<bool> {
    let native = global_variable(session, "innodb_native_foreign_keys").await?;
    Ok(native.is_some_and(|native| native == "OFF"))
}

/// Returns a failure if storage engines, system versioning or foreign key cascades prevent CDC of
/// any table.
pub(crate) async fn check_cdc_tables(
    session: &mut MysqlSession,
    host: &MysqlHost,
    tables: &[TableSchema],
    spec: &JobSpec,
) -> Result<Option<Failure>> {
    let mut found = match spec.may_defer_tables() {
        true => CdcBlockers::default(),
        false => find_unsupported_storage(session, host, tables).await?,
    };
    if !logs_cascades(session).await? {
        find_unsupported_cascades(tables, spec, &mut found);
    }
    Ok(found.into_failure())
}

/// Finds the tables that do not use InnoDB or are system-versioned.
async fn find_unsupported_storage(
    session: &mut MysqlSession,
    host: &MysqlHost,
    tables: &[TableSchema],
) -> Result<CdcBlockers> {
    // Exclude views, which have no engine. A view may have replaced a planned table.
    let sql = |database: &str| {
        format!(
            "SELECT table_name, engine, table_type FROM information_schema.tables WHERE \
             table_schema = {database} AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')"
        )
    };
    let mut found = CdcBlockers::default();
    let selected = BTreeSet::from_iter(
        tables
            .iter()
            .map(|table| host.table_ref(database_of(&host.database, table), &table.name)),
    );
    for (table, row) in session.query_tables(&sql).await? {
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        let (name, engine) = (table.to_string(), cell(1));
        if !selected.contains(&table) {
            continue;
        }
        if !engine.eq_ignore_ascii_case("InnoDB") {
            let what = format!(
                "table {name} uses storage engine {engine}, but CDC requires InnoDB \
                 transactions"
            );

            let fix = format!("ALTER TABLE {} ENGINE = InnoDB", quote_relative(&table));
            found.add_for_table(&name, what, Some(fix));
        }
        if cell(2) == "SYSTEM VERSIONED" {
            let what = format!(
                "table {name} is system-versioned, which prevents CDC because the binlog \
                     also contains its history rows"
            );
            found.add_for_table(&name, what, None);
        }
    }
    Ok(found)
}

/// Adds to `found` the foreign keys whose cascading actions the job cannot reproduce. InnoDB does
/// not log the child rows that a cascade changes.
fn find_unsupported_cascades(tables: &[TableSchema], spec: &JobSpec, found: &mut CdcBlockers) {
    let mut explained = BTreeSet::new();
    // Each backup of a chain copies these tables again.
    let copied = foreign_key_cascade::reached_from_outside(&Vec::from_iter(tables));
    for table in tables
        .iter()
        .filter(|table| spec.chain.is_none() || !copied.contains(&table.full_name()))
        .filter(|table| !foreign_key_cascade::can_defer_child(spec, table))
    {
        for key in &table.foreign_keys {
            let obstacle = |rule| {
                Some((
                    rule,
                    foreign_key_cascade::unsupported_cascade_reason(spec, tables, table, key)?,
                ))
            };
            let Some((rule, why)) = foreign_key_cascade::cascading_clause(key).and_then(obstacle)
            else {
                continue;
            };
            let name = &table.full_name();
            let mut what = format!("foreign key {} of {name} has {rule}", key.name);
            if explained.insert(why) {
                what.push_str(&format!(
                    ": cascaded changes to {name} are not written to the binlog, and {why}"
                ));
            }
            let columns = |names: &[String]| {
                let quoted: Vec<String> = names.iter().map(|name| quote_ident(name)).collect();
                quoted.join(", ")
            };

            let fix = format!(
                "ALTER TABLE {0} DROP FOREIGN KEY {1}, ADD FOREIGN KEY ({2}) REFERENCES {3} ({4})",
                quote_relative(&table.place()),
                quote_ident(&key.name),
                columns(&key.columns),
                quote_relative(&key.parent()),
                columns(&key.references_columns),
            );
            found.add_for_table(name, what, Some(fix));
        }
    }
}
