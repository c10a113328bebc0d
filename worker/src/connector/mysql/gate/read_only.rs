//! Blocks writes for a cutover with `SET PERSIST read_only` instead of triggers. The server waits
//! for commits in progress and rejects later ones. Privileged accounts, including Sterna's, can
//! still write.
//!
//! The variable is not transactional, so the control row records the desired state. A worker
//! rereads the row after setting the variable, so a delayed worker corrects its own stale change.
//!
//! The variable affects the whole server, so only one job may use it at a time. Otherwise the first
//! job to finish would allow writes that the other job would lose.

use common::check::Check;
use common::code::Code;
use common::fault::Fault;

use super::super::error::NO_SUCH_TABLE;
use super::super::grants::{Grants, needs};
use super::super::inspect::may_write_read_only;
use super::super::quote::{ident, text};
use super::super::session::{Host, Session};
use super::super::variables::{global, grantee};
use super::{GATES, OPEN, flush, gates, move_to, stand};
use crate::connector::answers::{listed, with_fixes};
use crate::connector::{Error, GuardWork, Result};
use crate::faults;

/// Control row state: this job has made the server read-only, and no other job may claim it. The
/// write-blocking triggers ignore this state.
const READ_ONLY: u8 = 3;
const OPENING: u8 = 4;
/// Control row state: the job intends to make the server read-only, but has not yet changed the
/// variable.
const CLAIMED: u8 = 5;

pub async fn begin(session: &mut Session, host: &Host, work: &GuardWork) -> Result<()> {
    let (_, stands) = gate(session, host, work).await?;
    if ![READ_ONLY, OPENING].contains(&stands) {
        claim(session, host, work).await?;
    }
    // Update the row even if the state is unchanged, to record this fencing token.
    move_to(session, host, work, READ_ONLY).await?;
    // The variable survives a crash, and only the control row records that this job must reset it.
    flush(session).await?;
    faults::point(Fault::CutoverCloseMidway).await?;
    set(session, host, work).await
}

/// Claims exclusive use of `read_only`. Each job records its claim before checking for others, so
/// at least one of two competing jobs sees the conflict.
async fn claim(session: &mut Session, host: &Host, work: &GuardWork) -> Result<()> {
    stand(session, host, work, CLAIMED).await?;
    move_to(session, host, work, CLAIMED).await?;
    let Some(taken) = taken(session, work).await? else {
        return Ok(());
    };
    let what = format!("{}: {}", taken.found, taken.means);
    let mut error = Error::permanent(Code::CheckFound, what);
    error.failure.fixes = taken.fixes;
    Err(error)
}

/// Returns a failed check if `read_only` is already on or another job that is visible to this user
/// has claimed it.
async fn taken(session: &mut Session, work: &GuardWork) -> Result<Option<Check>> {
    let check = |found: String, fix: String| {
        let means = "read_only applies to the whole server, so this job would later turn off a \
             setting that an administrator or another job's cutover still relies on";
        let check = Check::failed("write-stop-rights", work.end, Code::CheckFound, found);
        check.means(means).fix(fix)
    };
    let sql = format!(
        "SELECT table_schema FROM information_schema.tables WHERE table_name = {}",
        text(GATES)
    );
    let databases = session.rows(&sql).await?;
    for database in databases.into_iter().flatten().flatten() {
        let gates = format!("{}.{}", ident(&database), ident(GATES));
        let sql = format!(
            "SELECT job FROM {gates} WHERE job <> '{}' AND closed IN ({READ_ONLY}, {OPENING}, {CLAIMED}) LIMIT 1",
            work.job
        );
        let job = match session.cell(&sql).await {
            // The last job that used the table has just dropped it.
            Err(failed) if failed.number == NO_SUCH_TABLE => None,
            // The table is visible through a privilege other than SELECT.
            Err(failed) if failed.error.failure.code == Code::Privileges => None,
            job => job?,
        };
        if let Some(job) = job {
            let found = format!("job {job} already controls read_only on this server, according to {gates}");
            let fix =
                format!("DELETE FROM {gates} WHERE job = '{job}' -- only if that job no longer \
                     exists");
            return Ok(Some(check(found, fix)));
        }
    }
    let is_on = global(session, "read_only").await?.as_deref() == Some("ON");
    Ok(is_on.then(|| {
        let fix = "SET GLOBAL read_only = OFF -- only if nothing relies on it, such as another \
             job's reverse replication";
        check("read_only is already ON".to_owned(), fix.to_owned())
    }))
}

/// Turns `read_only` off. Returns false without changing anything if this job did not turn it on.
pub async fn end(session: &mut Session, host: &Host, work: &GuardWork) -> Result<bool> {
    let (_, stands) = gate(session, host, work).await?;
    if ![READ_ONLY, OPENING].contains(&stands) {
        return Ok(false);
    }
    move_to(session, host, work, OPENING).await?;
    set(session, host, work).await?;
    move_to(session, host, work, OPEN).await?;
    Ok(true)
}

/// Returns the fencing token and state of the job's control row. A deleted row counts as open with
/// token 0, so that a delayed worker does not leave the server read-only.
async fn gate(session: &mut Session, host: &Host, work: &GuardWork) -> Result<(u64, u8)> {
    let (gates, job) = (gates(host), &work.job);
    let sql = format!("SELECT turn, closed FROM {gates} WHERE job = '{job}'");
    let row = match session.row(&sql).await {
        Err(failed) if failed.number == NO_SUCH_TABLE => None,
        row => row?,
    };
    let row = row.unwrap_or_default();
    let cell = |at: usize| row.get(at).and_then(Option::as_deref).unwrap_or_default();
    let (turn, closed) = (cell(0).parse(), cell(1).parse());
    Ok((turn.unwrap_or(0), closed.unwrap_or(OPEN)))
}

/// Sets `read_only` to match the control row, repeating if the row changes concurrently.
async fn set(session: &mut Session, host: &Host, work: &GuardWork) -> Result<()> {
    work.current.still_ours().await?;
    let mut stands = gate(session, host, work).await?;
    if stands.0 != work.turn {
        // This worker is stale and has changed nothing yet. Another job may control the server by
        // now.
        return Err(work.passed(&stands.0.to_string()));
    }
    loop {
        if stands.1 == READ_ONLY {
            session.run("SET PERSIST read_only = ON").await?;
        } else {
            session.run("SET GLOBAL read_only = OFF").await?;
            session.run("RESET PERSIST IF EXISTS read_only").await?;
        }
        let now = gate(session, host, work).await?;
        if now == stands {
            break;
        }
        stands = now;
    }
    if stands.0 == work.turn {
        Ok(())
    } else {
        Err(work.passed(&stands.0.to_string()))
    }
}

/// Checks that the user can persistently enable `read_only` and still write, and reports other
/// accounts that can bypass it.
pub async fn rights(session: &mut Session, host: &Host, work: &GuardWork) -> Result<Check> {
    let forgets = if session.facts.mariadb {
        Some("MariaDB does not persist read_only across a restart")
    } else {
        let keeps = global(session, "persisted_globals_load").await?;
        let why = "persisted_globals_load is OFF, so read_only does not persist across a restart";
        (keeps.as_deref() == Some("OFF")).then_some(why)
    };
    if let Some(why) = forgets {
        return Ok(work.never_read_only(why, "applications could write to both sides after a restart"));
    }
    if let Some(taken) = taken(session, work).await? {
        return Ok(taken);
    }
    let name = "write-stop-rights";
    let failed = |code, found: String| Check::failed(name, work.end, code, found);
    let grants = session.rows("SHOW GRANTS").await?;
    let mut grants = grants.into_iter().flatten().flatten();
    let may_set = grants.any(|grant| {
        let rights = ["SYSTEM_VARIABLES_ADMIN", " SUPER", "ALL PRIVILEGES"];
        grant.contains(" ON *.* ") && rights.iter().any(|right| grant.contains(right))
    });
    if !may_set || !may_write_read_only(session).await? {
        let grantee = grantee(session).await?;
        let found = format!("{grantee} lacks the privileges to enable read_only and to write while it is on");
        let grant = "GRANT SYSTEM_VARIABLES_ADMIN, CONNECTION_ADMIN ON *.* TO";
        return Ok(failed(Code::Privileges, found).fix(format!("{grant} {grantee}")));
    }
    // Without this privilege, `user_privileges` lists only the session's own account.
    if !Grants::current(session)
        .await?
        .on_database("SELECT", "mysql")
    {
        let subject = "which accounts have SUPER or CONNECTION_ADMIN";
        let unknown = needs(session, subject, "SELECT ON mysql.*").await?;
        let means =
            "such accounts can write to a read-only server, and their changes would not reach \
             the new side";
        return Ok(unknown.warning(name, work.end, means));
    }
    let (mut who, fixes) = exempt(session, host).await?;
    who.dedup();
    if !who.is_empty() {
        let check = failed(Code::CheckFound, listed(&who)).means(
            "these accounts are connected to the database and can bypass read_only with SUPER \
             or CONNECTION_ADMIN",
        );
        return Ok(with_fixes(check, fixes));
    }
    let others = may_come(session).await?;
    if others.is_empty() {
        let found = "the user can enable read_only and write while it is on";
        return Ok(Check::passed(name, work.end, found));
    }
    let check = Check::warning(name, work.end, Code::CheckFound, listed(&others));
    Ok(check.means(
        "these accounts are not using the database now but can bypass read_only; anything \
         they write after the cutover will not reach the new side",
    ))
}

/// Returns the visible accounts that can bypass `read_only`, except Sterna's user and system
/// accounts.
async fn may_come(session: &mut Session) -> Result<Vec<String>> {
    let sql = "SELECT DISTINCT grantee FROM information_schema.user_privileges WHERE privilege_type IN ('SUPER', \
               'CONNECTION_ADMIN') AND grantee NOT LIKE '''mysql.%' AND grantee NOT LIKE CONCAT('''', \
               SUBSTRING_INDEX(USER(), '@', 1), '''@%') ORDER BY 1";
    let rows = session.rows(sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// Returns the other accounts that are connected to the database and can bypass `read_only`, with
/// the `REVOKE` statements that prevent this.
async fn exempt(session: &mut Session, host: &Host) -> Result<(Vec<String>, Vec<String>)> {
    let sql = format!(
        "SELECT DISTINCT u.grantee, CONCAT('REVOKE ', u.privilege_type, ' ON *.* FROM ', u.grantee) FROM \
         information_schema.processlist p JOIN information_schema.user_privileges u ON u.grantee LIKE \
         CONCAT('''', p.user, '''@%') WHERE u.privilege_type IN ('SUPER', 'CONNECTION_ADMIN') AND p.db = {} AND \
         p.user <> SUBSTRING_INDEX(USER(), '@', 1) ORDER BY 1",
        text(&host.database)
    );
    let rows = session.rows(&sql).await?;
    let pair = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter().map(Option::unwrap_or_default);
        let mut cell = || cells.next().unwrap_or_default();
        (cell(), cell())
    };
    Ok(rows.into_iter().map(pair).unzip())
}
