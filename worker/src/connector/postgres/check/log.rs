//! Preflight checks for CDC on a source: `wal_level`, replication slots, WAL retention, privileges,
//! unlogged tables and replica identities. The job tests the CDC prerequisites again itself and
//! reports all problems in one failure.

use common::check::Check;
use common::code::Code;

use super::super::quote::{ident, text};
use super::super::stream::slot::is_attended;
use super::super::stream::{facts, passage};
use super::ask::{Asker, Need};
use crate::connector::Result;
use crate::connector::answers::{listed, with_fixes};

/// Smallest `max_slot_wal_keep_size` that is accepted without a warning.
const KEEP_MIN_MB: i64 = 1024;
/// Number of replication slots, and of WAL senders, that a job needs.
const SLOTS_MIN: i64 = 1;

pub async fn run(ask: &mut Asker<'_>) -> Vec<Check> {
    let mut checks = Vec::new();
    // CDC does not run on a standby, which the `read-only` check reports. Most of these queries
    // would fail there.
    if ask.need() == Need::Nothing || ask.session.facts.in_recovery {
        let found = if ask.session.facts.in_recovery {
            "not applicable: CDC is not used on a standby"
        } else {
            "not applicable: the job does not use CDC"
        };
        let names = ["log", "log-slots", "log-retention", "log-privileges"];
        let names = names.into_iter().chain(["storage", "keyless-tables"]);
        return names.map(|name| ask.passed(name, found)).collect();
    }
    let answer = level(ask).await;
    checks.push(ask.settled("log", answer).await);
    let answer = slots(ask).await;
    checks.push(ask.settled("log-slots", answer).await);
    let answer = retention(ask).await;
    checks.push(ask.settled("log-retention", answer).await);
    let answer = privileges(ask).await;
    checks.push(ask.settled("log-privileges", answer).await);
    let answer = storage(ask).await;
    checks.push(ask.settled("storage", answer).await);
    let answer = keyless_tables(ask).await;
    checks.push(ask.settled("keyless-tables", answer).await);
    checks
}

async fn level(ask: &mut Asker<'_>) -> Result<Check> {
    let level = ask.setting("wal_level").await?;
    if level == "logical"
        && let Some(found) = passage::refusal(ask.host).await
    {
        let check = ask.unfollowable("log", found, "CDC reads the WAL through a replication connection");
        return Ok(check.fix(format!("-- {}", passage::FIX)));
    }
    let found = format!("wal_level is {level}");
    Ok(match level.as_str() {
        "logical" => ask.passed("log", found),
        _ => ask
            .unfollowable("log", found, "row changes can be decoded only with wal_level = logical")
            .fix("ALTER SYSTEM SET wal_level = logical; -- then restart the server"),
    })
}

async fn slots(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "log-slots";
    let sql = "SELECT (SELECT count(*) FROM pg_catalog.pg_replication_slots)::text, \
         current_setting('max_replication_slots'), (SELECT count(*) FROM \
         pg_catalog.pg_stat_replication)::text, current_setting('max_wal_senders')";
    let line = ask.line(sql).await?;
    let mut found = Vec::new();
    let mut fixes = Vec::new();
    for (at, setting) in [(0, "max_replication_slots"), (2, "max_wal_senders")] {
        let (used, max) = (line.number(at), line.number(at + 1));
        if used + SLOTS_MIN > max {
            found.push(format!("{setting} is {max} and {used} are in use; the job needs one more"));
            let more = max + 5;
            fixes.push(format!(
                "ALTER SYSTEM SET {setting} = {more}; -- then restart the server"
            ));
        }
    }
    if found.is_empty() {
        let (slots, senders) = (
            line.number(1) - line.number(0),
            line.number(3) - line.number(2),
        );
        let found = format!("{slots} replication slots and {senders} WAL senders are free");
        return Ok(ask.passed(name, found));
    }
    let check = ask.unfollowable(name, found.join("; "), "CDC needs a free replication slot and a free WAL sender");
    Ok(with_fixes(check, fixes))
}

/// Returns the name and retained WAL size of each inactive replication slot that no running job
/// uses.
async fn idle(ask: &mut Asker<'_>) -> Result<Vec<Vec<String>>> {
    // Sterna's slots are expected to be inactive between incremental backups.
    let others = match ask.request.spec.chain {
        Some(_) => " AND slot_name !~ '^sterna_[0-9a-f]{32}$'",
        None => "",
    };
    let sql = format!(
        "SELECT slot_name::text, pg_size_pretty(pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn)) FROM \
         pg_catalog.pg_replication_slots WHERE NOT active AND NOT temporary AND restart_lsn IS NOT NULL \
         AND NOT {}{others} ORDER BY 1",
        is_attended("slot_name::text")
    );
    ask.texts(&sql).await
}

/// Warns about inactive replication slots, which retain WAL indefinitely, and about limits that
/// could invalidate the job's slot.
async fn retention(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "log-retention";
    let idle = idle(ask).await?;
    let keep = ask.setting("max_slot_wal_keep_size").await?;
    let keep_mb: i64 = keep.parse().unwrap_or(-1);
    let mut found = Vec::new();
    let mut fixes = Vec::new();
    let mut means = Vec::new();
    for slot in &idle {
        let (slot, held) = (
            slot.first().map_or("", String::as_str),
            slot.get(1).map_or("", String::as_str),
        );
        found.push(format!(
            "replication slot {slot} is inactive and retains {held} of WAL"
        ));
        fixes.push(if slot.starts_with("sterna_") { format!(
                "sterna operator slot drop {} {slot}  # only if no job or incremental backup \
                 will resume from this slot",
                common::shell::shell_quoted(&ask.request.spec.source.url)
            ) } else { format!(
                "SELECT pg_drop_replication_slot({})",
                text(slot).trim_start()
            ) });
    }
    if !idle.is_empty() {
        means.push("an inactive replication slot retains WAL and can fill the source's disk; drop it \
             only if no replica or other consumer will reconnect");
    }
    let bytes: u64 = ask
        .request
        .tables
        .iter()
        .map(|table| table.bytes_estimate)
        .sum();
    let wanted_mb = KEEP_MIN_MB.max(i64::try_from(bytes >> 22).unwrap_or(KEEP_MIN_MB));
    if (0..wanted_mb).contains(&keep_mb) {
        found.push(format!("max_slot_wal_keep_size is {keep_mb} MB"));
        means.push(
            "if the source writes more WAL than this limit during the copy, the server \
             removes WAL that the job still needs, and all tables must be copied again",
        );
        fixes.push(format!(
            "ALTER SYSTEM SET max_slot_wal_keep_size = '{wanted_mb}MB'"
        ));
        fixes.push("SELECT pg_reload_conf()".to_owned());
    }
    // New in PostgreSQL 18. The job's slot is inactive until the copy finishes.
    let timeout = ask.setting("idle_replication_slot_timeout").await?;
    if !["", "0"].contains(&timeout.as_str()) {
        found.push(format!("idle_replication_slot_timeout is {timeout} s"));
        means.push(
            "if the copy or a pause lasts longer than this timeout, the job loses its \
             replication slot, and all tables must be copied again",
        );
        fixes.push("ALTER SYSTEM SET idle_replication_slot_timeout = 0".to_owned());
        fixes.push("SELECT pg_reload_conf()".to_owned());
    }
    if found.is_empty() {
        let found = match keep_mb {
            -1 => "max_slot_wal_keep_size is -1: replication slots can retain unlimited WAL".to_owned(),
            some => format!("max_slot_wal_keep_size is {some} MB"),
        };
        return Ok(ask.passed(name, found));
    }
    let check = ask
        .warning(name, Code::LogLost, listed(&found))
        .means(means.join("; "));
    Ok(with_fixes(check, fixes))
}

async fn privileges(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "log-privileges";
    let sql = "SELECT (r.rolsuper OR r.rolreplication OR EXISTS (SELECT FROM pg_catalog.pg_roles x \
         WHERE x.rolname = 'rds_replication' AND pg_has_role(x.oid, 'MEMBER')))::text, \
         has_database_privilege(current_database(), 'CREATE')::text, r.rolname::text FROM \
         pg_catalog.pg_roles r WHERE r.rolname = current_user";
    let line = ask.line(sql).await?;
    let user = ident(line.text(2));
    let mut found = Vec::new();
    let mut fixes = Vec::new();
    if !line.is(0) {
        found.push(format!("role {user} lacks the REPLICATION attribute"));
        fixes.push(format!("ALTER ROLE {user} REPLICATION"));
    }
    if !line.is(1) {
        let database = ident(&ask.host.database);
        found.push(format!("role {user} lacks the CREATE privilege on database {database}, which is needed \
             to create a publication"));
        fixes.push(format!("GRANT CREATE ON DATABASE {database} TO {user}"));
    }
    let (host, tables) = (ask.host, &ask.request.tables);
    for relation in facts::relations(&mut ask.session, host, tables).await? {
        if relation.is_owner {
            continue;
        }
        let owner = ident(&relation.owner);
        found.push(format!("table {} is owned by {owner}", relation.name));
        let fix = format!("GRANT {owner} TO {user}");
        if !fixes.contains(&fix) {
            fixes.push(fix);
        }
    }
    if found.is_empty() {
        let found = "the user can create a replication slot and a publication";
        return Ok(ask.passed(name, found));
    }
    let why =
        "creating a replication slot requires REPLICATION, and creating a publication \
         requires CREATE on the database and ownership of the tables";
    let check = ask.unfollowable(name, listed(&found), why);
    Ok(with_fixes(check, fixes))
}

async fn storage(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "storage";
    let (host, tables) = (ask.host, &ask.request.tables);
    let relations = facts::relations(&mut ask.session, host, tables).await?;
    let unlogged = relations.iter().filter(|one| one.persistence != "p");
    let unlogged: Vec<String> = unlogged.map(|one| one.name.clone()).collect();
    if unlogged.is_empty() {
        return Ok(ask.passed(name, "no table is unlogged"));
    }
    let found = format!("unlogged tables: {}", listed(&unlogged));
    let check = ask.unfollowable(name, found, "changes to unlogged tables are not written to the WAL");
    let fixes = unlogged
        .iter()
        .map(|table| format!("ALTER TABLE {table} SET LOGGED"));
    Ok(with_fixes(check, fixes))
}

/// Checks that each table has a replica identity that identifies the rows of updates and deletes in
/// the WAL.
async fn keyless_tables(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "keyless-tables";
    let (host, tables) = (ask.host, &ask.request.tables);
    let mut found = Vec::new();
    let mut fixes = Vec::new();
    for relation in facts::relations(&mut ask.session, host, tables).await? {
        let Some(table) = tables.get(relation.at) else {
            continue;
        };
        // Unlogged tables write no WAL regardless of their replica identity; a separate check
        // reports them.
        if relation.persistence == "p"
            && let Some(lacks) = facts::identity_lacks(table, &relation)
        {
            found.push(lacks);
            fixes.push(facts::identity_fix(&relation));
        }
    }
    if !found.is_empty() {
        let why = "CDC needs a replica identity to identify updated and deleted rows";
        let check = ask.unfollowable(name, listed(&found), why);
        return Ok(with_fixes(check, fixes));
    }
    let keyless = tables.iter().filter(|table| table.primary_key.is_empty());
    let found = match keyless.count() {
        0 => "every table has a primary key and a usable replica identity".to_owned(),
        some => format!("all tables without a primary key ({some}) have a usable replica identity"),
    };
    Ok(ask.passed(name, found))
}
