//! Stopping this server's writers without a trigger on any table: the whole server is read-only, by a setting
//! that MySQL keeps when it restarts. Nobody who may write to such a server is stopped by it, and so we aren't
//! either. The server waits for commits that are under way, and refuses those that come later.
//!
//! The setting is no part of a transaction. So the gate says how it is to be, and whoever has set it looks
//! whether the gate still says so: one that slept before its statement sets right what it has undone.
//!
//! It is one for the whole server, so one job at a time has it: of two, the one that ended first would let
//! writers go on whose rows the other one loses.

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

/// What the gate says of itself, beside what guards look at. As long as it does, no other job gets the server.
const READ_ONLY: u8 = 3;
const OPENING: u8 = 4;
/// The server is to be read-only, if nobody else has it. Nothing was set.
const CLAIMED: u8 = 5;

pub async fn begin(session: &mut Session, host: &Host, work: &GuardWork) -> Result<()> {
    let (_, stands) = gate(session, host, work).await?;
    if ![READ_ONLY, OPENING].contains(&stands) {
        claim(session, host, work).await?;
    }
    // Also where it stands so: by this turn from now on.
    move_to(session, host, work, READ_ONLY).await?;
    // The setting outlives a crash, and only the gate says that it is ours to take back.
    flush(session).await?;
    faults::point(Fault::CutoverCloseMidway).await?;
    set(session, host, work).await
}

/// Each job says that it wants the server before it looks who else does: of two at least one sees the other.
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

/// What says that somebody else has the server; None = nothing that this user may see.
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
            // Its last job has just been completed.
            Err(failed) if failed.number == NO_SUCH_TABLE => None,
            // Shown for another right than to read it.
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

/// Lets the server be written to; false = it isn't read-only by us.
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

/// By which turn it was moved, and how it stands. One that a later turn has removed meanwhile is open, by none:
/// whoever slept until then mustn't leave the server closed.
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

/// Has the server be as its gate says.
async fn set(session: &mut Session, host: &Host, work: &GuardWork) -> Result<()> {
    work.current.still_ours().await?;
    let mut stands = gate(session, host, work).await?;
    if stands.0 != work.turn {
        // It slept before it set anything: the server may be another job's by now.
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

/// The rights to do it and to write all the same, and whoever else has the second.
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

/// Every account with that right but ours and the server's own, as far as we may see them.
async fn may_come(session: &mut Session) -> Result<Vec<String>> {
    let sql = "SELECT DISTINCT grantee FROM information_schema.user_privileges WHERE privilege_type IN ('SUPER', \
               'CONNECTION_ADMIN') AND grantee NOT LIKE '''mysql.%' AND grantee NOT LIKE CONCAT('''', \
               SUBSTRING_INDEX(USER(), '@', 1), '''@%') ORDER BY 1";
    let rows = session.rows(sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// Users of the database, beside us, who may write to a server that is read-only, and what takes that from them.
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
