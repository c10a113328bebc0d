//! Blocks writes for a cutover with `SET PERSIST read_only` instead of triggers. The server waits
//! for commits in progress and rejects later ones. Privileged accounts, including Sterna's, can
//! still write.
//!
//! The variable is not transactional, so the control row records the desired state. A worker
//! rereads the row after setting the variable, so a delayed worker corrects its own stale change.
//!
//! The variable affects the whole server, so only one job may use it at a time. Otherwise the first
//! job to finish would allow writes that the other job would lose.

use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::plan::preflight_result::Check;
use connector_base::shared::fault_injection;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};
use connector_base::{Error, Probed, Result, WriteBlockRequest};

use super::{
    CONTROL_TABLE, OPEN, control_table, ensure_control_row, ensure_durable, set_block_state,
};
use crate::catalog::inspection::can_bypass_read_only;
use crate::connection::privileges::{Grants, needs_privilege};
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::replica_status::is_replica;
use crate::connection::server_variables::{current_account, global_variable};
use crate::connection::session::host_state::{OPENING, READ_ONLY};
use crate::connection::session::{MysqlHost, MysqlSession};
use crate::error::NO_SUCH_TABLE;

/// Control row state: the job intends to make the server read-only, but has not yet changed the
/// variable.
const CLAIMED: u8 = 5;

pub(crate) async fn enable_read_only(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<()> {
    let (_, state) = read_control_row(session, host, work).await?;
    if ![READ_ONLY, OPENING].contains(&state) {
        claim_server(session, host, work).await?;
    }
    // Update the row even if the state is unchanged, to record this fencing token.
    set_block_state(session, host, work, READ_ONLY).await?;
    // The variable survives a crash, and only the control row records that this job must reset it.
    ensure_durable(session).await?;
    fault_injection::point(Fault::CutoverCloseMidway).await?;
    sync_read_only(session, host, work).await
}

/// Claims exclusive use of `read_only`. Each job records its claim before checking for others, so
/// at least one of two competing jobs sees the conflict.
async fn claim_server(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<()> {
    ensure_control_row(session, host, work, CLAIMED).await?;
    set_block_state(session, host, work, CLAIMED).await?;
    let Some(taken) = find_conflicting_claim(session, work).await? else {
        return Ok(());
    };
    let what = format!("{}: {}", taken.found, taken.means);
    let mut error = Error::permanent(Code::CheckFound, what);
    error.failure.fixes = taken.fixes;
    Err(error)
}

/// Returns a failed check if `read_only` is already on or another job that is visible to this user
/// has claimed it.
async fn find_conflicting_claim(
    session: &mut MysqlSession,
    work: &WriteBlockRequest,
) -> Result<Option<Check>> {
    let check = |found: String, fix: String| {
        let impact = "read_only applies to the whole server, so this job would later turn off a \
             setting that an administrator or another job's cutover still relies on";
        let check = Check::failed("write-stop-rights", work.end, Code::CheckFound, found);
        check.means(impact).fix(fix)
    };
    let sql = format!(
        "SELECT table_schema FROM information_schema.tables WHERE table_name = {}",
        text_literal(CONTROL_TABLE)
    );
    let databases = session.query_rows(&sql).await?;
    for database in databases.into_iter().flatten().flatten() {
        let control = format!("{}.{}", quote_ident(&database), quote_ident(CONTROL_TABLE));
        let sql = format!(
            "SELECT job FROM {control} WHERE job <> '{}' AND closed IN ({READ_ONLY}, {OPENING}, {CLAIMED}) LIMIT 1",
            work.job
        );
        let job = match session.query_value(&sql).await {
            // The last job that used the table has just dropped it.
            Err(failed) if failed.number == NO_SUCH_TABLE => None,
            // The table is visible through a privilege other than SELECT.
            Err(failed) if failed.error.failure.code == Code::Privileges => None,
            job => job?,
        };
        if let Some(job) = job {
            let found = format!(
                "job {job} already controls read_only on this server, according to {control}"
            );
            let fix = format!(
                "DELETE FROM {control} WHERE job = '{job}' -- only if that job no longer \
                     exists"
            );
            return Ok(Some(check(found, fix)));
        }
    }
    let is_on = global_variable(session, "read_only").await?.as_deref() == Some("ON");
    Ok(is_on.then(|| {
        let fix = "SET GLOBAL read_only = OFF -- only if nothing relies on it, such as another \
             job's reverse replication";
        check("read_only is already ON".to_owned(), fix.to_owned())
    }))
}

/// Turns `read_only` off. Returns false without changing anything if this job did not turn it on.
pub(crate) async fn disable_read_only(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<bool> {
    let (_, state) = read_control_row(session, host, work).await?;
    if ![READ_ONLY, OPENING].contains(&state) {
        return Ok(false);
    }
    set_block_state(session, host, work, OPENING).await?;
    sync_read_only(session, host, work).await?;
    set_block_state(session, host, work, OPEN).await?;
    Ok(true)
}

/// Returns the fencing token and state of the job's control row. A deleted row counts as open with
/// token 0, so that a delayed worker does not leave the server read-only.
async fn read_control_row(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<(u64, u8)> {
    let (control, job) = (control_table(host), &work.job);
    let sql = format!("SELECT turn, closed FROM {control} WHERE job = '{job}'");
    let row = match session.query_row(&sql).await {
        Err(failed) if failed.number == NO_SUCH_TABLE => None,
        row => row?,
    };
    let row = row.unwrap_or_default();
    let cell = |at: usize| row.get(at).and_then(Option::as_deref).unwrap_or_default();
    let (token, closed) = (cell(0).parse(), cell(1).parse());
    Ok((token.unwrap_or(0), closed.unwrap_or(OPEN)))
}

/// Sets `read_only` to match the control row, repeating if the row changes concurrently.
async fn sync_read_only(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<()> {
    work.current.still_ours().await?;
    let mut row = read_control_row(session, host, work).await?;
    if row.0 != work.turn {
        // This worker is stale and has changed nothing yet. Another job may control the server by
        // now.
        return Err(work.passed(&row.0.to_string()));
    }
    loop {
        if row.1 == READ_ONLY {
            session.run("SET PERSIST read_only = ON").await?;
        } else {
            session.run("SET GLOBAL read_only = OFF").await?;
            session.run("RESET PERSIST IF EXISTS read_only").await?;
        }
        let now = read_control_row(session, host, work).await?;
        if now == row {
            break;
        }
        row = now;
    }
    if row.0 == work.turn {
        Ok(())
    } else {
        Err(work.passed(&row.0.to_string()))
    }
}

/// Returns a failed check if `read_only` cannot serve as the write block on this server.
async fn find_unsuitable_server(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<Option<Check>> {
    let volatile = if session.info.mariadb {
        Some("MariaDB does not persist read_only across a restart")
    } else {
        let persists = global_variable(session, "persisted_globals_load").await?;
        let why = "persisted_globals_load is OFF, so read_only does not persist across a restart";
        (persists.as_deref() == Some("OFF")).then_some(why)
    };
    if let Some(why) = volatile {
        return Ok(Some(work.never_read_only(
            why,
            "applications could write to both sides after a restart",
        )));
    }
    if host.options.all().len() > 1 && !matches!(is_replica(session).await?, Probed::Known(false)) {
        return Ok(Some(work.never_read_only(
            "the URL lists several hosts, and the server has a replication channel or the account \
             cannot see its replication status",
            "once read-only, the server could not be told from its replicas",
        )));
    }
    Ok(None)
}

/// Checks that the user can persistently enable `read_only` and still write, and reports other
/// accounts that can bypass it.
pub(crate) async fn check_read_only_method(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<Check> {
    if let Some(unsuitable) = find_unsuitable_server(session, host, work).await? {
        return Ok(unsuitable);
    }
    if let Some(taken) = find_conflicting_claim(session, work).await? {
        return Ok(taken);
    }
    let name = "write-stop-rights";
    let failed = |code, found: String| Check::failed(name, work.end, code, found);
    let grants = session.query_rows("SHOW GRANTS").await?;
    let mut grants = grants.into_iter().flatten().flatten();
    let may_set = grants.any(|grant| {
        let privileges = ["SYSTEM_VARIABLES_ADMIN", " SUPER", "ALL PRIVILEGES"];
        grant.contains(" ON *.* ") && privileges.iter().any(|privilege| grant.contains(privilege))
    });
    if !may_set || !can_bypass_read_only(session).await? {
        let grantee = current_account(session).await?;
        let found = format!(
            "{grantee} lacks the privileges to enable read_only and to write while it is on"
        );
        let grant = "GRANT SYSTEM_VARIABLES_ADMIN, CONNECTION_ADMIN ON *.* TO";
        return Ok(failed(Code::Privileges, found).fix(format!("{grant} {grantee}")));
    }
    // Without this privilege, `user_privileges` lists only the session's own account.
    if !Grants::current(session)
        .await?
        .on_database("SELECT", "mysql")
    {
        let subject = "which accounts have SUPER or CONNECTION_ADMIN";
        let unknown = needs_privilege(session, subject, "SELECT ON mysql.*").await?;
        let impact = "such accounts can write to a read-only server, and their changes would not reach \
             the new side";
        return Ok(unknown.warning(name, work.end, impact));
    }
    let (mut accounts, fixes) = connected_exempt_accounts(session, host, work).await?;
    accounts.dedup();
    if !accounts.is_empty() {
        let check = failed(Code::CheckFound, format_name_list(&accounts)).means(
            "these accounts are connected to the database and can bypass read_only with SUPER \
             or CONNECTION_ADMIN",
        );
        return Ok(with_fixes(check, fixes));
    }
    let others = exempt_accounts(session).await?;
    if others.is_empty() {
        let found = "the user can enable read_only and write while it is on";
        return Ok(Check::passed(name, work.end, found));
    }
    let check = Check::warning(name, work.end, Code::CheckFound, format_name_list(&others));
    Ok(check.means(
        "these accounts are not using the database now but can bypass read_only; anything \
         they write after the cutover will not reach the new side",
    ))
}

/// Returns the visible accounts that can bypass `read_only`, except Sterna's user and system
/// accounts.
async fn exempt_accounts(session: &mut MysqlSession) -> Result<Vec<String>> {
    let sql = "SELECT DISTINCT grantee FROM information_schema.user_privileges WHERE privilege_type IN ('SUPER', \
               'CONNECTION_ADMIN') AND grantee NOT LIKE '''mysql.%' AND grantee NOT LIKE CONCAT('''', \
               SUBSTRING_INDEX(USER(), '@', 1), '''@%') ORDER BY 1";
    let rows = session.query_rows(sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// Returns the other accounts that are connected to the database and can bypass `read_only`, with
/// the `REVOKE` statements that prevent this.
async fn connected_exempt_accounts(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<(Vec<String>, Vec<String>)> {
    let sql = format!(
        "SELECT DISTINCT u.grantee, CONCAT('REVOKE ', u.privilege_type, ' ON *.* FROM ', u.grantee) FROM \
         information_schema.processlist p JOIN information_schema.user_privileges u ON u.grantee LIKE \
         CONCAT('''', p.user, '''@%') WHERE u.privilege_type IN ('SUPER', 'CONNECTION_ADMIN') AND p.db IN ({}) AND \
         p.user <> SUBSTRING_INDEX(USER(), '@', 1) ORDER BY 1",
        host.database_literals(&work.tables)
    );
    let rows = session.query_rows(&sql).await?;
    let pair = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter().map(Option::unwrap_or_default);
        let mut cell = || cells.next().unwrap_or_default();
        (cell(), cell())
    };
    Ok(rows.into_iter().map(pair).unzip())
}
