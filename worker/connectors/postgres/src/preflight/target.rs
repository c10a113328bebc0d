//! Preflight checks of the target: write access, existing tables and objects, two-phase commit,
//! concurrent writers, durability and disk usage.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::cdc::FollowMode;
use common::plan::naming;
use common::plan::preflight_result::Check;
use common::schema::access_limits::AccessLimits;
use common::spec::job::{JobPurpose, TargetMode};
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};
use connector_base::{Error, Result};

use super::check_context::PostgresChecker;
use super::{
    case_insensitive, schema_objects, schema_privileges, target_triggers, unvalidated_checks,
};
use crate::connection::managed_services::Activation;
use crate::connection::quote::ident;
use crate::ddl::sequence_advance::sequence_columns;
use crate::ddl::{drop_existing, sql_builder, truncate};

/// Number of concurrent prepared transactions that a job with a few workers needs.
const PREPARED_MIN: i64 = 8;

pub(crate) async fn run_target_checks(checker: &mut PostgresChecker<'_>) -> Vec<Check> {
    let mut checks = Vec::new();
    let result = check_writable(checker).await;
    checks.push(checker.finish_check("read-only", result).await);
    let result = schema_privileges::check_schema_privileges(checker).await;
    checks.push(checker.finish_check("privileges", result).await);
    let result = check_existing_tables(checker).await;
    checks.push(checker.finish_check("existing-tables", result).await);
    if let Some(result) = check_dependents(checker).await.transpose() {
        checks.push(checker.finish_check("dependents", result).await);
    }
    if let Some(result) = unvalidated_checks::check(checker).await.transpose() {
        checks.push(checker.finish_check(unvalidated_checks::NAME, result).await);
    }
    let result = schema_objects::check_objects(checker).await;
    checks.push(checker.finish_check("objects", result).await);
    if case_insensitive::applies(checker).await.unwrap_or(true) {
        let result = case_insensitive::check(checker).await;
        checks.push(checker.finish_check(case_insensitive::NAME, result).await);
    }
    if let Some(result) = check_forced_row_security(checker).await.transpose() {
        checks.push(checker.finish_check("row-security", result).await);
    }
    let result = target_triggers::check_replication_role(checker).await;
    checks.push(checker.finish_check("replication-role", result).await);
    checker.prefetch(&[TWO_PHASE_QUERY, WRITERS_QUERY]).await;
    let result = check_two_phase(checker).await;
    checks.push(checker.finish_check("two-phase", result).await);
    let result = target_triggers::check_triggers(checker).await;
    checks.push(checker.finish_check("triggers", result).await);
    let result = check_other_writers(checker).await;
    checks.push(checker.finish_check("foreign-writers", result).await);
    let result = check_durability(checker).await;
    checks.push(checker.finish_check("durability", result).await);
    let result = check_space(checker).await;
    checks.push(checker.finish_advisory_check("space", result).await);
    checks
}

/// Fails if the job creates tables with FORCE ROW LEVEL SECURITY, whose policies would hide rows from
/// its own role although that owns them. Returns `None` if it creates none.
async fn check_forced_row_security(checker: &mut PostgresChecker<'_>) -> Result<Option<Check>> {
    let name = "row-security";
    let forces = |sql: &String| sql.ends_with(" FORCE ROW LEVEL SECURITY");
    let objects = checker.request.objects.iter();
    let forced = objects.filter(|object| object.statements.iter().any(forces));
    let tables = Vec::from_iter(forced.map(|object| object.name.clone()));
    if tables.is_empty() {
        return Ok(None);
    }
    let sql = "SELECT count(*)::text FROM pg_catalog.pg_roles WHERE rolname = current_user AND \
               (rolsuper OR rolbypassrls)";
    if checker.query_row(sql).await?.number(0) > 0 {
        return Ok(Some(
            checker.passed(name, "the role bypasses row-level security"),
        ));
    }
    let user = ident(&checker.host.options.user);
    let found = format!(
        "row-level security is forced on {}",
        format_name_list(&tables)
    );
    let check = checker.failed(name, Code::Privileges, found);
    let check = check.means("the role could neither verify these tables nor apply changes to them");
    Ok(Some(check.fix(format!("ALTER ROLE {user} BYPASSRLS"))))
}

async fn check_writable(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "read-only";
    if !checker.request.writes() {
        return Ok(checker.passed(name, "the job does not write to the target"));
    }
    if checker.session.server.in_recovery {
        return Ok(checker
            .failed(name, Code::TargetReadOnly, "the server is a standby")
            .means("a standby does not accept writes")
            .fix(
                "use the primary server in the target URL; only if this standby is meant to \
                 become an independent primary, run SELECT pg_promote()",
            ));
    }
    if checker.setting("default_transaction_read_only").await? != "on" {
        return Ok(checker.passed(name, "the server is a writable primary"));
    }
    // The administrator's session may also be read-only by default.
    let mut fixes = vec!["SET default_transaction_read_only = off".to_owned()];
    let sql = "SELECT 'ALTER ' || CASE WHEN s.setrole = 0 THEN format('DATABASE %I', d.datname) \
         WHEN s.setdatabase = 0 THEN format('ROLE %I', r.rolname) ELSE format('ROLE %I IN DATABASE \
         %I', r.rolname, d.datname) END || ' RESET default_transaction_read_only' FROM \
         pg_catalog.pg_db_role_setting s LEFT JOIN pg_catalog.pg_database d ON d.oid = \
         s.setdatabase LEFT JOIN pg_catalog.pg_roles r ON r.oid = s.setrole WHERE EXISTS (SELECT \
         FROM unnest(s.setconfig) c WHERE c ~ '^default_transaction_read_only=') AND (s.setdatabase \
         = 0 OR d.datname = current_database()) AND (s.setrole = 0 OR r.rolname = current_user)";
    let own: Vec<String> = checker
        .query_rows(sql)
        .await?
        .into_iter()
        .flatten()
        .collect();
    if own.is_empty() {
        fixes.extend(
            checker
                .hosting
                .set_and_reload("default_transaction_read_only", "off"),
        )
    } else {
        fixes.extend(own)
    }
    let found = "default_transaction_read_only is on";
    let check = checker
        .failed(name, Code::TargetReadOnly, found)
        .means("the target is configured as read-only, and Sterna does not override that setting");
    Ok(with_fixes(check, fixes))
}

/// Checks that the user has the privileges that the job needs on tables that already exist on the
/// target.
async fn check_existing_tables(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "existing-tables";
    let Some((need, action, privileges)) = required_access(checker) else {
        return Ok(checker.passed(name, "the job uses no existing tables"));
    };
    let Some(list) = checker.table_names_array() else {
        return Ok(checker.passed(name, "the job uses no existing tables"));
    };
    let sql = format!(
        "SELECT c.oid::regclass::text, pg_get_userbyid(c.relowner)::text FROM pg_catalog.pg_class c \
         WHERE c.oid = ANY (ARRAY(SELECT to_regclass(n) FROM unnest({list}) n)) AND NOT ({need}) \
         ORDER BY 1"
    );
    let rows = checker.query_rows(&sql).await?;
    if rows.is_empty() {
        if let Some(refusal) = check_counters_and_row_security(checker, name, &list).await? {
            return Ok(refusal);
        }
        return Ok(checker.passed(
            name,
            format!("the user has the privileges to {action} the existing tables"),
        ));
    }
    let cell = |row: &[String], at: usize| row.get(at).cloned().unwrap_or_default();
    let user = ident(&checker.host.options.user);
    let mut fixes = Vec::new();
    for row in &rows {
        fixes.push(match privileges {
            "" => format!("ALTER TABLE {} OWNER TO {user}", cell(row, 0)),
            some => format!("GRANT {some} ON {} TO {user}", cell(row, 0)),
        });
    }
    let tables: Vec<String> = rows
        .iter()
        .map(|row| format!("{} (owned by {})", cell(row, 0), cell(row, 1)))
        .collect();
    let found = format!(
        "role {user} lacks the privileges to {action} {}",
        format_name_list(&tables)
    );
    let check = checker
        .failed(name, Code::Privileges, found)
        .means("the job needs these privileges on each of the listed tables");
    Ok(with_fixes(check, fixes))
}

/// Fails if the job cannot advance the sequences of the existing tables, or give a truncated table the
/// source's row-level security. `list` is an SQL array of the tables' names.
async fn check_counters_and_row_security(
    checker: &mut PostgresChecker<'_>,
    name: &str,
    list: &str,
) -> Result<Option<Check>> {
    let (request, spec) = (checker.request, &checker.request.spec);
    let is_repair = !spec.moves_rows() && !spec.has_filters();
    if !request.fills() || !(is_repair || spec.loads_live_database()) {
        return Ok(None);
    }
    if spec.is_destructive() {
        let limits = AccessLimits::default().with_row_security(&request.objects, spec);
        let secured = request
            .tables
            .iter()
            .filter(|table| limits.has_row_security(table));
        let oids = sql_builder::oid_array(secured, &checker.host.schema);
        match truncate::tables_to_secure(&mut checker.session, &oids).await {
            Err(Error { failure, .. }) if failure.code == Code::Privileges => {
                let check = checker.failed(name, failure.code, failure.what);
                let check = check.means("the table's users would see all copied rows");
                return Ok(Some(with_fixes(check, failure.fixes)));
            }
            found => drop(found?),
        }
    }
    let columns = sequence_columns(&mut checker.session, list)
        .await?
        .into_iter();
    let denied = columns.filter(|column| !column.can_advance);
    let denied = Vec::from_iter(BTreeSet::from_iter(denied.map(|column| column.sequence)));
    let user = ident(&checker.host.options.user);
    Ok((!denied.is_empty()).then(|| {
        let found = format!(
            "role {user} may not advance sequence {}",
            format_name_list(&denied)
        );
        checker
            .failed(name, Code::Privileges, found)
            .means("the sequence could generate keys that the copied rows have")
            .fix(format!(
                "GRANT SELECT, UPDATE ON SEQUENCE {} TO {user}",
                denied.join(", ")
            ))
    }))
}

/// Checks for objects outside the job that prevent its tables from being dropped or truncated.
/// Returns `None` if the job does neither.
async fn check_dependents(checker: &mut PostgresChecker<'_>) -> Result<Option<Check>> {
    let (name, request) = ("dependents", checker.request);
    let spec = &request.spec;
    let Some(list) = checker.table_names_array().filter(|_| spec.moves_rows()) else {
        return Ok(None);
    };
    let tables =
        format!("array_remove(ARRAY(SELECT to_regclass(n)::oid FROM unnest({list}) n), NULL)");
    if let Some(refusal) = check_original_parents(checker, name, &tables).await? {
        return Ok(Some(refusal));
    }
    let session = &mut checker.session;
    let result = match spec.target_mode {
        TargetMode::Truncate => truncate::ensure_referencing_tables_empty(session, &tables).await,
        TargetMode::Recreate => {
            let to_drop = drop_existing::objects_to_drop(session, spec, &tables, &request.objects);
            to_drop.await.map(drop)
        }
        _ => return Ok(None),
    };
    Ok(Some(match result {
        Ok(()) => checker.passed(
            name,
            "no objects outside the job depend on the existing tables",
        ),
        Err(Error { failure, .. }) if failure.code == Code::TargetNotEmpty => {
            let check = checker.failed(name, failure.code, failure.what);
            let check = check.means(
                "dropping or truncating the job's tables would also drop or truncate these \
                 dependent objects",
            );
            with_fixes(check, failure.fixes)
        }
        Err(error) => return Err(error),
    }))
}

/// Fails if the job would drop or truncate a partition or child table whose parent is in a schema that
/// the job maps to another. Such a table belongs to the original parent, not to the job's copy of it.
/// `tables` is an SQL array of OIDs.
async fn check_original_parents(
    checker: &mut PostgresChecker<'_>,
    name: &str,
    tables: &str,
) -> Result<Option<Check>> {
    let request = checker.request;
    let spec = &request.spec;
    let mut renames = spec.schema_map.clone();
    renames.extend(naming::default_schema_rename(spec));
    let mut vacated = Vec::from_iter(renames.iter().map(|(from, _)| from.clone()));
    vacated.retain(|schema| renames.iter().all(|(_, to)| to != schema));
    if vacated.is_empty() || !spec.is_destructive() || spec.is_reload() {
        return Ok(None);
    }
    let sql = format!(
        "SELECT format('%s (of %I.%I)', i.inhrelid::regclass, n.nspname, p.relname) FROM \
         pg_catalog.pg_inherits i JOIN pg_catalog.pg_class p ON p.oid = i.inhparent JOIN \
         pg_catalog.pg_namespace n ON n.oid = p.relnamespace WHERE i.inhrelid = ANY ({tables}) AND \
         n.nspname::text = ANY ({}) ORDER BY 1",
        sql_builder::text_array(&vacated)
    );
    let children = checker.query_rows(&sql).await?.concat();
    if children.is_empty() {
        return Ok(None);
    }
    let found = format!(
        "the job would replace partitions or child tables of tables outside the job: {}",
        format_name_list(&children)
    );
    let check = checker
        .failed(name, Code::TargetNotEmpty, found)
        .means("their parents would lose these rows, because the job maps only the parents' schema")
        .fix("-- map the schemas of these tables too, with --map-schema SCHEMA=NEW_SCHEMA");
    Ok(Some(check))
}

/// Returns the access that the job needs to existing tables: an SQL condition that tests it, a verb
/// for messages, and the privileges to grant (empty if ownership is required). Returns `None` if
/// the job uses no existing tables.
fn required_access(
    checker: &PostgresChecker<'_>,
) -> Option<(&'static str, &'static str, &'static str)> {
    let read = "has_table_privilege(c.oid, 'SELECT')";
    let change = "has_table_privilege(c.oid, 'SELECT') AND has_table_privilege(c.oid, 'INSERT') AND \
         has_table_privilege(c.oid, 'UPDATE') AND has_table_privilege(c.oid, 'DELETE')";
    let change_privileges = "SELECT, INSERT, UPDATE, DELETE";
    let follows = checker.request.spec.follow == FollowMode::Live;
    match (
        &checker.request.spec.purpose,
        checker.request.spec.target_mode,
    ) {
        (JobPurpose::Verify(_) | JobPurpose::Assess, _) => Some((read, "read", "SELECT")),
        (JobPurpose::Repair(_), _) if !checker.request.writes() => Some((read, "read", "SELECT")),
        (JobPurpose::Repair(_), _) => Some((change, "repair", change_privileges)),
        (_, TargetMode::RequireEmpty) => None,
        (_, TargetMode::Append) if follows => Some((change, "replicate into", change_privileges)),
        (_, TargetMode::Append) => Some((
            "has_table_privilege(c.oid, 'INSERT') AND has_table_privilege(c.oid, 'SELECT')",
            "insert into",
            "INSERT, SELECT",
        )),
        (_, TargetMode::Truncate) => Some((
            "pg_has_role(c.relowner, 'USAGE') OR (has_table_privilege(c.oid, 'TRUNCATE') AND \
             has_table_privilege(c.oid, 'INSERT'))",
            "truncate and load",
            "",
        )),
        // The owner of a schema can drop the tables in it.
        (_, TargetMode::Recreate) => Some((
            "pg_has_role(c.relowner, 'USAGE') OR EXISTS (SELECT FROM pg_catalog.pg_namespace n \
             WHERE n.oid = c.relnamespace AND pg_has_role(n.nspowner, 'USAGE'))",
            "drop",
            "",
        )),
    }
}

const TWO_PHASE_QUERY: &str = "SELECT current_setting('max_prepared_transactions'), (SELECT count(*) FROM \
    pg_catalog.pg_prepared_xacts)::text";

async fn check_two_phase(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "two-phase";
    if !checker.request.writes() {
        return Ok(checker.passed(name, "the job does not write to the target"));
    }
    let line = checker.query_row(TWO_PHASE_QUERY).await?;
    let (max, used) = (line.number(0), line.number(1));
    let found = match used {
        0 => format!("max_prepared_transactions is {max}"),
        some => format!("max_prepared_transactions is {max}, {some} of them in use"),
    };
    if max - used >= PREPARED_MIN {
        return Ok(checker.passed(name, found));
    }
    let impact = match max {
        0 => {
            "without prepared transactions, each partition stays in an open transaction until \
             the commit decision, and is copied again if its worker fails before then"
        }
        _ => {
            "the number of free prepared transactions limits how many partitions can be \
             written concurrently"
        }
    };
    let more = (used + 64).max(64);
    Ok(checker
        .warning(name, Code::CheckFound, found)
        .means(impact)
        .fix(
            checker
                .hosting
                .set_parameter("max_prepared_transactions", more, Activation::Restart),
        ))
}

const WRITERS_QUERY: &str = "SELECT a.pid::text, coalesce(a.usename::text, ''), \
    coalesce(nullif(a.application_name, ''), 'no name'), min(c.oid::regclass::text) FROM \
    pg_catalog.pg_locks l JOIN pg_catalog.pg_class c ON c.oid = l.relation AND c.relkind IN \
    ('r', 'p') AND c.oid >= 16384 JOIN pg_catalog.pg_stat_activity a ON a.pid = l.pid WHERE \
    l.locktype = 'relation' AND l.granted AND l.database = (SELECT oid FROM \
    pg_catalog.pg_database WHERE datname = current_database()) AND l.pid <> pg_backend_pid() \
    AND coalesce(a.application_name, '') <> 'sterna' AND coalesce(a.backend_type, 'client \
    backend') = 'client backend' AND l.mode IN ('RowExclusiveLock', \
    'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock') GROUP BY 1, 2, 3 ORDER \
    BY 1";

/// Warns about sessions of other applications that hold a write lock on a user table.
async fn check_other_writers(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "foreign-writers";
    let rows = checker.query_rows(WRITERS_QUERY).await?;
    if rows.is_empty() {
        return Ok(checker.passed(name, "no other session is currently writing to the target"));
    }
    let cell = |row: &[String], at: usize| row.get(at).cloned().unwrap_or_default();
    let found: Vec<String> = rows
        .iter()
        .map(|row| {
            let (pid, user, app) = (cell(row, 0), cell(row, 1), cell(row, 2));
            format!(
                "session {pid} of user {user} ({app}) is writing to {}",
                cell(row, 3)
            )
        })
        .collect();
    let check = checker
        .warning(name, Code::CheckFound, format_name_list(&found))
        .means(
            "writes by other sessions make the target differ from the source, and their locks can \
         block the job",
        );
    let fixes = rows
        .iter()
        .map(|row| format!("SELECT pg_terminate_backend({})", cell(row, 0)));
    Ok(with_fixes(check, fixes))
}

async fn check_durability(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "durability";
    let mut off = Vec::new();
    for setting in ["fsync", "full_page_writes"] {
        if checker.setting(setting).await? == "off" {
            off.push(setting);
        }
    }
    if off.is_empty() || !checker.request.writes() {
        // `synchronous_commit` is not checked, because every writing session sets it explicitly.
        return Ok(checker.passed(name, "committed data survives a crash"));
    }
    let fixes = off
        .iter()
        .flat_map(|setting| checker.hosting.set_and_reload(setting, "on"));
    let check = checker
        .warning(
            name,
            Code::CheckFound,
            format!("disabled settings: {}", off.join(", ")),
        )
        .means(
            "an operating system crash or power failure can corrupt the whole target, \
             including committed data",
        );
    Ok(with_fixes(check, fixes))
}

/// Reports the current database size and the estimated growth. PostgreSQL does not expose free disk
/// space.
async fn check_space(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let needed: u64 = checker
        .request
        .tables
        .iter()
        .map(|table| table.bytes_estimate)
        .sum();
    let sql = "SELECT pg_size_pretty(pg_database_size(current_database()))";
    let used = checker.query_row(sql).await?.text(0).to_owned();
    let found = format!(
        "the database currently uses {used}; the copy adds about {} MiB, and as much again \
         for WAL and indexes. PostgreSQL does not report free disk space: run df on its data \
         directory",
        needed.div_ceil(1 << 20)
    );
    Ok(checker.passed("space", found))
}
