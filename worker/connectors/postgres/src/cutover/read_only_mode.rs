//! Blocks writes without triggers, by setting `default_transaction_read_only` on the database. The
//! setting affects only new sessions, so existing sessions are terminated both when it is set and
//! when it is reset.
//!
//! The write block function is still created. Its first line records the fencing token and the
//! current step. From that line, a worker that resumes after a crash knows whether old sessions may
//! remain, and Sterna's own sessions know that they may override the setting.

use std::time::Duration;

use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::limits;
use common::plan::preflight_result::Check;
use connector_base::shared::fault_injection;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};
use connector_base::{Error, Result, WriteBlockRequest};
use tokio::time::{Instant, sleep};

use super::BlockFunction::{MayCreate, MustExist};
use super::{block_function_name, function_location, replace_function};
use crate::connection::lock_holders::DESCRIBE_SESSION;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession};

/// State: the job has announced that it will make the database read-only unless another job does.
/// No setting has changed yet.
const CLAIMED: &str = "about to be read-only,";
/// State: the database is read-only by default, and older sessions are being terminated.
const CLOSING: &str = "read-only, with sessions from before,";
const CLOSED: &str = "read-only";
const OPENING: &str = "writable, with sessions from before,";
const OPEN: &str = "open";

/// Time that open transactions have to finish before their sessions are terminated.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const IS_SUPERUSER: &str =
    "(SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user)";

/// Returns whether the write block function records one of `states`.
pub(super) async fn is_in_state(
    session: &mut PgSession,
    work: &WriteBlockRequest,
    states: &[&str],
) -> Result<bool> {
    let states = states
        .iter()
        .map(|state| quote_literal(&format!("-- {state} by turn%")));
    let like: Vec<String> = states.map(|state| format!("prosrc LIKE {state}")).collect();
    let sql = format!(
        "SELECT 1::text FROM pg_catalog.pg_proc WHERE proname = {} AND ({})",
        quote_literal(&block_function_name(work)),
        like.join(" OR ")
    );
    Ok(session.scalar(&sql).await?.is_some())
}

/// Makes the database read-only and terminates older sessions. Afterwards, a session can write only
/// by overriding the setting.
pub(crate) async fn enable_read_only(
    session: &mut PgSession,
    host: &PgEndpoint,
    work: &WriteBlockRequest,
) -> Result<()> {
    let function = function_location(session, host, work).await?;
    if !is_in_state(session, work, &[CLOSED]).await? {
        if !is_in_state(session, work, &[CLOSING, OPENING]).await? {
            claim(session, &function, work).await?;
        }
        let closed = alter_database_sql(host, "SET default_transaction_read_only = on");
        replace_function(session, MustExist(&function), work, (CLOSING, ""), &closed).await?;
        fault_injection::point(Fault::CutoverCloseMidway).await?;
        terminate_sessions(session, work).await?;
    }
    replace_function(session, MustExist(&function), work, (CLOSED, ""), "").await
}

/// Claims the database-wide read-only setting, which only one job can control at a time. Each job
/// records its claim before it checks for others, so at least one of two concurrent jobs detects
/// the conflict.
async fn claim(session: &mut PgSession, function: &str, work: &WriteBlockRequest) -> Result<()> {
    replace_function(session, MayCreate(function), work, (CLAIMED, ""), "").await?;
    let sql = format!(
        "SELECT oid::regproc::text FROM pg_catalog.pg_proc WHERE proname LIKE 'sterna\\_gate\\_%' AND proname <> {} \
         AND prosrc ~ '^-- (about to be |)(read-only|writable)' LIMIT 1",
        quote_literal(&block_function_name(work))
    );
    let Some(other) = session.scalar(&sql).await? else {
        return Ok(());
    };
    let what = format!(
        "another job is already using read-only mode on this database (recorded in function \
         {other}); the first job to finish would allow writes that the other job would lose"
    );
    let mut error = Error::permanent(Code::CheckFound, what);
    let fix = format!("DROP FUNCTION {other} CASCADE -- only if the other job no longer exists");
    error.failure.fixes.push(fix);
    Err(error)
}

/// Makes the database writable again. Returns `false` if this job did not make it read-only.
pub(crate) async fn disable_read_only(
    session: &mut PgSession,
    host: &PgEndpoint,
    work: &WriteBlockRequest,
    function: &str,
) -> Result<bool> {
    if !is_in_state(session, work, &[CLOSING, CLOSED, OPENING]).await? {
        return Ok(false);
    }
    let open = alter_database_sql(host, "RESET default_transaction_read_only");
    replace_function(session, MustExist(function), work, (OPENING, ""), &open).await?;
    terminate_sessions(session, work).await?;
    replace_function(session, MustExist(function), work, (OPEN, ""), "").await?;
    Ok(true)
}

fn alter_database_sql(host: &PgEndpoint, what: &str) -> String {
    format!("ALTER DATABASE {} {what}", ident(&host.database))
}

/// Terminates all existing client sessions: idle ones immediately, and the rest after a grace
/// period. Sterna's sessions are exempt, as are superuser sessions if the current role is not a
/// superuser.
async fn terminate_sessions(session: &mut PgSession, work: &WriteBlockRequest) -> Result<()> {
    let now = "SELECT extract(epoch FROM clock_timestamp())::text";
    let now = session.scalar(now).await?.unwrap_or_default();
    let started = Instant::now();
    let mut empty_polls = 0;
    // Require two consecutive empty results, because a starting session is listed with a short
    // delay.
    while empty_polls < 2 {
        let idle = if started.elapsed() < GRACE_PERIOD {
            "state = 'idle'"
        } else {
            "true"
        };
        let sql = format!(
            "SELECT {DESCRIBE_SESSION}, CASE WHEN {idle} THEN pg_catalog.pg_terminate_backend(pid)::text END FROM \
             pg_catalog.pg_stat_activity WHERE datname = current_database() AND backend_type = 'client \
             backend' AND application_name IS DISTINCT FROM 'sterna' AND extract(epoch FROM backend_start) \
             <= {now} AND ({IS_SUPERUSER} OR NOT (SELECT rolsuper FROM pg_catalog.pg_roles WHERE oid = usesysid))"
        );
        let left = session.rows(&sql).await?;
        empty_polls = if left.is_empty() { empty_polls + 1 } else { 0 };
        if started.elapsed() > Duration::from_millis(limits::WRITE_BLOCK_WAIT_MS) {
            let blockers = left.into_iter().filter_map(|row| row.into_iter().next()?);
            let blockers: Vec<String> = blockers.collect();
            return Err(work.in_the_way("terminating sessions", &blockers));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Checks the privileges that read-only mode needs, and that no role or database already sets
/// `default_transaction_read_only`.
pub(crate) async fn check_read_only_mode(
    session: &mut PgSession,
    host: &PgEndpoint,
    work: &WriteBlockRequest,
) -> Result<Check> {
    let name = "write-stop-rights";
    let (database, user) = (ident(&host.database), ident(&host.options.user));
    let sql = "SELECT pg_has_role(datdba, 'USAGE')::text, (pg_has_role('pg_signal_backend', 'USAGE') OR \
               (SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user))::text, \
               pg_get_userbyid(datdba), pg_has_role('pg_read_all_stats', 'USAGE')::text FROM \
               pg_catalog.pg_database WHERE datname = current_database()";
    let row = session.row(sql).await?.unwrap_or_default();
    let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    let mut fixes = Vec::new();
    if cell(0) != "true" {
        fixes.push(crate::error::ownership_remedy(&ident(&cell(2)), &user));
    }
    if cell(1) != "true" {
        fixes.push(format!("GRANT pg_signal_backend TO {user}"));
    }
    // Without `pg_read_all_stats`, sessions of other roles are hidden and would continue to write.
    if cell(3) != "true" {
        fixes.push(format!("GRANT pg_read_all_stats TO {user}"));
    }
    if !fixes.is_empty() {
        let found = format!(
            "role {user} lacks the privileges to make database {database} read-only and \
             terminate its sessions"
        );
        let check = Check::failed(name, work.end, Code::Privileges, found);
        return Ok(with_fixes(check, fixes));
    }
    let sql = "SELECT coalesce('role ' || r.rolname, 'the database'), CASE WHEN r.rolname IS NULL THEN \
               format('ALTER DATABASE %I', current_database()) ELSE format('ALTER ROLE %I', r.rolname) || CASE \
               WHEN s.setdatabase = 0 THEN '' ELSE format(' IN DATABASE %I', current_database()) END END || ' \
               RESET default_transaction_read_only' FROM pg_catalog.pg_db_role_setting s LEFT JOIN \
               pg_catalog.pg_roles r ON r.oid = s.setrole WHERE s.setdatabase IN (0, (SELECT oid FROM \
               pg_catalog.pg_database WHERE datname = current_database())) AND EXISTS (SELECT FROM \
               unnest(s.setconfig) c WHERE c LIKE 'default\\_transaction\\_read\\_only=%')";
    let rows = session.rows(sql).await?;
    let pair = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter().map(Option::unwrap_or_default);
        (
            cells.next().unwrap_or_default(),
            cells.next().unwrap_or_default(),
        )
    };
    let (scopes, fixes): (Vec<String>, Vec<String>) = rows.into_iter().map(pair).unzip();
    if scopes.is_empty() {
        let found = "the user can make the database read-only and terminate its sessions";
        return Ok(Check::passed(name, work.end, found));
    }
    let check = Check::failed(name, work.end, Code::CheckFound, format_name_list(&scopes)).means(
        "an existing default_transaction_read_only setting of a role or the database \
             conflicts with the write block; keep the database's setting if another job was \
             cut over from this database and still runs reverse replication",
    );
    Ok(with_fixes(check, fixes))
}
