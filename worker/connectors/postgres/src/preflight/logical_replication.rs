//! Preflight checks for CDC on a source: `wal_level`, replication slots, WAL retention, privileges,
//! unlogged tables and replica identities. The job tests the CDC prerequisites again itself and
//! reports all problems in one failure.

use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use connector_base::Result;
use connector_base::shared::preflight::cdc_problem_collector::CdcBlockers;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};

use super::check_context::{PostgresChecker, WalRequirement};
use super::failover::{self, check_failover};
use crate::cdc::failover_slots::IS_SYNCHRONIZED_COPY;
use crate::cdc::prerequisites::{self, CaptureOptions};
use crate::cdc::slot_and_publication::has_running_job_sql;
use crate::cdc::{ddl_log, output_plugin, standby};
use crate::connection::managed_services::Activation;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::replication;
use crate::connection::version::Feature;

/// Smallest `max_slot_wal_keep_size` that is accepted without a warning.
const WAL_KEEP_MIN_MB: i64 = 1024;
/// Number of replication slots, and of WAL senders, that a job needs.
const SLOTS_MIN: i64 = 1;

pub(crate) async fn run_cdc_checks(checker: &mut PostgresChecker<'_>) -> Vec<Check> {
    let mut checks = Vec::new();
    // The `read-only` check reports a standby on which CDC does not run.
    let options = CaptureOptions::from_spec(&checker.request.spec);
    let is_refused = prerequisites::standby_refusal(&checker.session, options).is_some();
    if checker.wal_requirement() == WalRequirement::Unused || is_refused {
        let found = if checker.session.server.in_recovery {
            "not applicable: CDC is not used on a standby"
        } else {
            "not applicable: the job does not use CDC"
        };
        let names = ["log", "log-slots", "log-retention", "log-privileges"];
        let names = names.into_iter().chain(["storage", "keyless-tables"]);
        return names.map(|name| checker.passed(name, found)).collect();
    }
    if let Err(failure) = checker
        .session
        .server
        .version_num
        .require(Feature::Publications, "for CDC")
    {
        let check = checker.cdc_unavailable("log", failure.what, "the server has no publications");
        return vec![check.fix(prerequisites::SNAPSHOT_REMEDY)];
    }
    let result = check_wal_level(checker).await;
    checks.push(checker.finish_check("log", result).await);
    let result = check_slots(checker).await;
    checks.push(checker.finish_check("log-slots", result).await);
    let result = check_retention(checker).await;
    checks.push(checker.finish_advisory_check("log-retention", result).await);
    let result = check_privileges(checker).await;
    checks.push(checker.finish_check("log-privileges", result).await);
    let result = check_unlogged_tables(checker).await;
    checks.push(checker.finish_check("storage", result).await);
    let result = check_replica_identities(checker).await;
    checks.push(checker.finish_check("keyless-tables", result).await);
    let result = check_failover(checker).await;
    checks.push(
        checker
            .finish_advisory_check(failover::CHECK_NAME, result)
            .await,
    );
    checks.extend(Box::pin(check_ddl_dating(checker)).await);
    checks
}

/// Tries the connection through which incremental backups date DDL.
async fn check_ddl_dating(checker: &mut PostgresChecker<'_>) -> Option<Check> {
    let spec = &checker.request.spec;
    let may_start_chain = spec.target.is_archive() && spec.since().is_none();
    if !may_start_chain || checker.wal_requirement() != WalRequirement::Required {
        return None;
    }
    let error = ddl_log::probe_wal_access(checker.host).await.err()?;
    let found = format!("the server does not send its WAL: {}", error.failure.what);
    let check = checker.warning("ddl-dating", Code::CheckFound, found);
    Some(
        check
            .means("a restore to a time near a schema change, such as just before a DROP, may be refused")
            .fix("-- add to pg_hba.conf: host replication USER ADDRESS METHOD"),
    )
}

async fn check_wal_level(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let level = checker.setting("wal_level").await?;
    if level == "logical"
        && let Some(found) = replication::detect_pooler_rejection(checker.host).await
    {
        let check = checker.cdc_unavailable(
            "log",
            found,
            "CDC reads the WAL through a replication connection",
        );
        return Ok(check.fix(format!("-- {}", replication::POOLER_REMEDY)));
    }
    if level == "logical"
        && let Some((found, fix)) = output_plugin::find_restriction(&mut checker.session).await?
    {
        let why = "the server refuses other output plugins";
        return Ok(checker.cdc_unavailable("log", found, why).fix(fix));
    }
    let found = format!("wal_level is {level}");
    Ok(match level.as_str() {
        "logical" => checker.passed("log", found),
        _ => checker
            .cdc_unavailable(
                "log",
                found,
                "row changes can be decoded only with wal_level = logical",
            )
            .fix(checker.hosting.enable_logical_decoding()),
    })
}

async fn check_slots(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "log-slots";
    let sql = "SELECT (SELECT count(*) FROM pg_catalog.pg_replication_slots)::text, \
         current_setting('max_replication_slots'), (SELECT count(*) FROM \
         pg_catalog.pg_stat_replication)::text, current_setting('max_wal_senders')";
    let line = checker.query_row(sql).await?;
    let mut found = Vec::new();
    let mut fixes = Vec::new();
    for (at, setting) in [(0, "max_replication_slots"), (2, "max_wal_senders")] {
        let (used, max) = (line.number(at), line.number(at + 1));
        if used + SLOTS_MIN > max {
            found.push(format!(
                "{setting} is {max}, with {used} in use; the job needs one more"
            ));
            let more = max + 5;
            fixes.push(
                checker
                    .hosting
                    .set_parameter(setting, more, Activation::Restart),
            );
        }
    }
    if found.is_empty() {
        let (slots, senders) = (
            line.number(1) - line.number(0),
            line.number(3) - line.number(2),
        );
        let found = format!("free replication slots: {slots}; free WAL senders: {senders}");
        return Ok(checker.passed(name, found));
    }
    let check = checker.cdc_unavailable(
        name,
        found.join("; "),
        "CDC needs a free replication slot and a free WAL sender",
    );
    Ok(with_fixes(check, fixes))
}

/// Returns the name and retained WAL size of each inactive replication slot that no running job
/// uses.
async fn inactive_slots(checker: &mut PostgresChecker<'_>) -> Result<Vec<Vec<String>>> {
    // Sterna's slots are expected to be inactive between incremental backups.
    let others = match checker.request.spec.chain {
        Some(_) => " AND slot_name !~ '^sterna_[0-9a-f]{32}$'",
        None => "",
    };
    let sql = format!(
        "SELECT slot_name::text, pg_size_pretty(pg_wal_lsn_diff({}, restart_lsn)) FROM \
         pg_catalog.pg_replication_slots s WHERE NOT active AND NOT temporary AND restart_lsn IS NOT NULL \
         AND NOT {IS_SYNCHRONIZED_COPY} AND NOT {}{others} ORDER BY 1",
        standby::wal_lsn_sql("pg_current_wal_lsn"),
        has_running_job_sql("slot_name::text")
    );
    checker.query_rows(&sql).await
}

/// Warns about inactive replication slots, which retain WAL indefinitely, and about limits that
/// could invalidate the job's slot.
async fn check_retention(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "log-retention";
    let idle = inactive_slots(checker).await?;
    let keep = checker.setting("max_slot_wal_keep_size").await?;
    let keep_mb: i64 = keep.parse().unwrap_or(-1);
    let mut found = Vec::new();
    let mut fixes = Vec::new();
    let mut impacts = Vec::new();
    for slot in &idle {
        let (slot, held) = (
            slot.first().map_or("", String::as_str),
            slot.get(1).map_or("", String::as_str),
        );
        found.push(format!(
            "replication slot {slot} is inactive and retains {held} of WAL"
        ));
        fixes.push(drop_slot_remedy(slot, &checker.request.spec.source.url));
    }

    if !idle.is_empty() {
        impacts.push(
            "an inactive replication slot retains WAL and can fill the source's disk; drop it \
             only if no replica or other consumer will reconnect",
        );
    }
    let bytes: u64 = checker
        .request
        .tables
        .iter()
        .map(|table| table.bytes_estimate)
        .sum();
    let hosting = checker.hosting;
    let needed_mb = WAL_KEEP_MIN_MB.max(i64::try_from(bytes >> 22).unwrap_or(WAL_KEEP_MIN_MB));
    if (0..needed_mb).contains(&keep_mb) {
        found.push(format!("max_slot_wal_keep_size is {keep_mb} MB"));
        impacts.push(
            "if the source writes more WAL than this limit during the copy, the server \
             removes WAL that the job still needs, and the job needs a resync",
        );
        let size = format!("'{needed_mb}MB'");
        fixes.extend(hosting.set_and_reload("max_slot_wal_keep_size", size));
    }
    // New in PostgreSQL 18. The job's slot is inactive until the copy finishes.
    let timeout = checker.setting("idle_replication_slot_timeout").await?;
    if !["", "0"].contains(&timeout.as_str()) {
        found.push(format!("idle_replication_slot_timeout is {timeout} s"));
        impacts.push(
            "if the copy or a pause lasts longer than this timeout, the job loses its \
             replication slot and needs a resync",
        );
        fixes.extend(hosting.set_and_reload("idle_replication_slot_timeout", 0));
    }
    if found.is_empty() {
        let found = match keep_mb {
            _ if keep.is_empty() => "replication slots can retain unlimited WAL".to_owned(),
            -1 => "max_slot_wal_keep_size is -1: replication slots can retain unlimited WAL"
                .to_owned(),
            some => format!("max_slot_wal_keep_size is {some} MB"),
        };
        return Ok(checker.passed(name, found));
    }
    let check = checker
        .warning(name, Code::LogLost, format_name_list(&found))
        .means(impacts.join("; "));
    Ok(with_fixes(check, fixes))
}

/// Returns the command that drops an inactive replication slot.
fn drop_slot_remedy(slot: &str, source_url: &str) -> String {
    if slot.starts_with("sterna_") {
        format!(
            "sterna operator slot drop {} {slot}  # only if no job or incremental backup \
             will resume from this slot",
            common::base::shell_quoting::shell_quoted(source_url)
        )
    } else {
        format!(
            "SELECT pg_drop_replication_slot({})",
            quote_literal(slot).trim_start()
        )
    }
}

async fn check_privileges(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "log-privileges";
    let sql = "SELECT (r.rolsuper OR r.rolreplication OR EXISTS (SELECT FROM pg_catalog.pg_roles x \
         WHERE x.rolname = 'rds_replication' AND pg_has_role(x.oid, 'MEMBER')))::text, \
         has_database_privilege(current_database(), 'CREATE')::text, r.rolname::text FROM \
         pg_catalog.pg_roles r WHERE r.rolname = current_user";
    let line = checker.query_row(sql).await?;
    let user = ident(line.text(2));
    let mut found = Vec::new();
    let mut fixes = Vec::new();
    if !line.is_true(0) {
        found.push(format!("role {user} lacks the REPLICATION attribute"));
        fixes.push(checker.hosting.allow_replication(&user));
    }
    let options = CaptureOptions::from_spec(&checker.request.spec);
    if let Some(publication) = options.publication {
        return check_external_publication(checker, publication, found, fixes).await;
    }
    if !line.is_true(1) {
        let database = ident(&checker.host.database);
        found.push(format!(
            "role {user} lacks the CREATE privilege on database {database}, which is needed \
             to create a publication"
        ));
        fixes.push(format!("GRANT CREATE ON DATABASE {database} TO {user}"));
    }
    for relation in checker.leaf_relations().await? {
        if relation.is_owner {
            continue;
        }
        let owner = ident(&relation.owner);
        found.push(format!("table {} is owned by {owner}", relation.name));
        let fix = crate::error::ownership_remedy(&owner, &user);
        if !fixes.contains(&fix) {
            fixes.push(fix);
        }
    }
    if found.is_empty() {
        let found = "the user can create a replication slot and a publication";
        return Ok(checker.passed(name, found));
    }
    let why = "creating a replication slot requires REPLICATION, and creating a publication \
         requires CREATE on the database and ownership of the tables";
    let why = if options.suggests_publication {
        format!("{why} ({})", prerequisites::PUBLICATION_HINT)
    } else {
        why.to_owned()
    };
    let check = checker.cdc_unavailable(name, format_name_list(&found), &why);
    Ok(with_fixes(check, fixes))
}

/// Completes the privilege check, which has `found` these problems so far, for a job that reads a
/// DBA's publication.
async fn check_external_publication(
    checker: &mut PostgresChecker<'_>,
    publication: &str,
    mut found: Vec<String>,
    mut fixes: Vec<String>,
) -> Result<Check> {
    let name = "log-privileges";
    let relations = checker.leaf_relations().await?;
    let (tables, mut blockers) = (&checker.request.tables[..], CdcBlockers::default());
    let (session, host) = (&mut checker.session, checker.host);
    prerequisites::check_publication(
        session,
        host,
        publication,
        (tables, &relations),
        &mut blockers,
    )
    .await?;
    if let Some(failure) = blockers.into_failure() {
        // Replica identities come first, because a published table without one rejects updates.
        let lacking = relations.iter().filter(|relation| {
            let table = tables.get(relation.at);
            table.is_some_and(|table| prerequisites::identity_problem(table, relation).is_some())
        });
        fixes.extend(lacking.map(prerequisites::identity_remedy));
        fixes.extend(failure.fixes);
        found.push(failure.what);
    }
    if found.is_empty() {
        let mut found = format!(
            "the user can create a replication slot, and publication {publication} includes all changes"
        );
        if tables.iter().any(|table| table.member.is_some()) {
            found
                .push_str("; a brief row filter on an unlisted table partition cannot be detected");
        }
        return Ok(checker.passed(name, found));
    }
    let why = "CDC needs REPLICATION and a publication with every change of the job's tables (if \
         other subscribers use this publication, create another one instead of altering it)";
    Ok(with_fixes(
        checker.cdc_unavailable(name, found.join("; "), why),
        fixes,
    ))
}

async fn check_unlogged_tables(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "storage";
    let relations = checker.leaf_relations().await?;
    let unlogged = relations
        .iter()
        .filter(|relation| relation.persistence != "p");
    let unlogged: Vec<String> = unlogged.map(|relation| relation.name.clone()).collect();
    if unlogged.is_empty() {
        return Ok(checker.passed(name, "no replicated table is unlogged"));
    }
    let found = format!("unlogged tables: {}", format_name_list(&unlogged));
    let check = checker.cdc_unavailable(
        name,
        found,
        "changes to unlogged tables are not written to the WAL",
    );
    let fixes = unlogged
        .iter()
        .map(|table| format!("ALTER TABLE {table} SET LOGGED"));
    Ok(with_fixes(check, fixes))
}

/// Checks that each table has a replica identity that identifies the rows of updates and deletes in
/// the WAL.
async fn check_replica_identities(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "keyless-tables";
    let spec = &checker.request.spec;
    let (sets_identity, is_reverse) = (spec.set_replica_identity, spec.is_reverse());
    let tables = &checker.request.tables;
    let mut found = Vec::new();
    let mut fixes = Vec::new();
    for relation in checker.leaf_relations().await? {
        let Some(table) = tables.get(relation.at) else {
            continue;
        };
        // Unlogged tables write no WAL regardless of their replica identity; a separate check
        // reports them.
        if relation.persistence == "p"
            && !(sets_identity && relation.can_set_full_identity())
            && let Some(problem) = prerequisites::identity_problem(table, &relation)
        {
            found.push(problem);
            fixes.push(prerequisites::identity_remedy(&relation));
        }
    }
    if !found.is_empty() {
        let why = "CDC needs a replica identity to identify updated and deleted rows";
        let check = checker.cdc_unavailable(name, format_name_list(&found), why);
        let option =
            "-- or let Sterna set the identities: add `set_replica_identity = true` under [follow]";
        let check = with_fixes(check, fixes);
        return Ok(if is_reverse && !sets_identity {
            check.fix(option)
        } else {
            check
        });
    }
    let keyless = tables.iter().filter(|table| table.primary_key.is_empty());
    let found = match keyless.count() {
        _ if sets_identity => "the job sets a replica identity where one is missing".to_owned(),
        0 => "every table has a primary key and a usable replica identity".to_owned(),
        some => format!("all tables without a primary key ({some}) have a usable replica identity"),
    };
    Ok(checker.passed(name, found))
}
