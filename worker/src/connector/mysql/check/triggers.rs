//! Detects triggers on target tables. MySQL cannot disable triggers, so Sterna refuses to write to
//! a table on which one would fire.

use std::collections::BTreeSet;

use common::check::Check;
use common::code::Code;
use common::plan::TablePlan;

use super::super::grants::Grants;
use super::super::quote::{ident, text};
use super::super::session::{Host, Session};
use super::super::variables::grantee;
use super::ask::{Asker, cell};
use crate::connector::answers::{at_target, listed, with_fixes};
use crate::connector::guard::GUARDS;
use crate::connector::{Error, Result};

/// A (database, table) pair.
type Name<'a> = (&'a str, &'a str);

/// The triggers that would fire on writes to the target tables, and the remedies.
struct Acting {
    triggers: Vec<String>,
    fixes: Vec<String>,
}

pub(super) async fn check(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "triggers";
    if !ask.request.writes() || ask.request.replaces() {
        return Ok(ask.passed(name, "no trigger fires on the job's writes"));
    }
    let (host, tables) = (ask.host, &ask.request.tables);
    let names = tables.iter().map(|table| {
        let database = table.schema.as_deref().unwrap_or(&host.database);
        (database, table.name.as_str())
    });
    let names: Vec<Name<'_>> = names.collect();
    let Some(acting) = possibly_acting(&mut ask.session, &names).await? else {
        return Ok(ask.passed(name, "no trigger fires on the job's writes"));
    };
    let found = format!("{} would fire on the job's writes", listed(&acting.triggers));
    let check = if ask.request.fills() {
        ask.failed(name, Code::CheckFound, found)
    } else {
        ask.warning(name, Code::CheckFound, found)
    };
    let means = "copied rows already include the effects of the source's triggers, so target triggers \
         would apply those effects twice";
    Ok(with_fixes(check.means(means), acting.fixes))
}

/// Fails if a visible trigger exists on any of `tables`. Writing sessions call this because a
/// trigger may have been created after preflight. Hidden triggers are ignored, so tables that the
/// job created need no `TRIGGER` privilege.
pub async fn refuse(session: &mut Session, host: &Host, tables: &[TablePlan]) -> Result<()> {
    let names = tables.iter().map(|plan| {
        let database = plan.target.schema.as_deref().unwrap_or(&host.database);
        (database, plan.target.name.as_str())
    });
    let Some(acting) = acting(session, &names.collect::<Vec<_>>()).await? else {
        return Ok(());
    };
    let named = listed(&acting.triggers);
    let what = format!("{named} would fire on the job's writes to the target");
    let mut error = Error::permanent(Code::CheckFound, what);
    error.failure.fixes = acting.fixes.into_iter().map(at_target).collect();
    Err(error)
}

/// Returns descriptions of the triggers that may fire on `tables` and the remedies, or `None` if
/// there are no such triggers.
pub async fn named(
    session: &mut Session,
    tables: &[Name<'_>],
) -> Result<Option<(Vec<String>, Vec<String>)>> {
    let acting = possibly_acting(session, tables).await?;
    Ok(acting.map(|acting| (acting.triggers, acting.fixes)))
}

/// Returns the visible triggers on `tables`. If there are none, reports whether the account could
/// have missed hidden ones.
async fn possibly_acting(session: &mut Session, tables: &[Name<'_>]) -> Result<Option<Acting>> {
    match acting(session, tables).await? {
        None => unseen(session, tables).await,
        listed => Ok(listed),
    }
}

async fn acting(session: &mut Session, tables: &[Name<'_>]) -> Result<Option<Acting>> {
    let databases: BTreeSet<&str> = tables.iter().map(|(database, _)| *database).collect();
    if databases.is_empty() {
        return Ok(None);
    }
    let list: Vec<String> = databases.iter().map(|database| text(database)).collect();
    let sql = format!(
        "SELECT event_object_schema, event_object_table, trigger_name FROM \
         information_schema.triggers WHERE event_object_schema IN ({}) ORDER BY 1, 2, 3",
        list.join(", ")
    );
    let same = |one: &str, two: &str| one.to_lowercase() == two.to_lowercase();
    let mut triggers = Vec::new();
    let mut fixes = Vec::new();
    let mut dumped = BTreeSet::new();
    for row in session.rows(&sql).await? {
        let row: Vec<String> = row.into_iter().map(Option::unwrap_or_default).collect();
        let (database, table, trigger) = (cell(&row, 0), cell(&row, 1), cell(&row, 2));
        if trigger.starts_with(GUARDS) {
            continue;
        }
        if !{ tables.iter() }.any(|(home, name)| same(home, database) && same(name, table)) {
            continue;
        }
        triggers.push(format!("trigger {trigger} on {table}"));
        dumped.insert(common::shell::as_typed(database));
        fixes.push(format!(
            "DROP TRIGGER {}.{}",
            ident(database),
            ident(trigger)
        ));
    }
    let keep = dumped.iter().map(|database| {
        format!(
            "-- first save the triggers so that you can recreate them after the job: \
             mariadb-dump (or mysqldump) --triggers --no-data --no-create-info {database} > \
             triggers.sql"
        )
    });
    let found = !fixes.is_empty();
    let fixes = keep.chain(fixes).collect();
    Ok(found.then_some(Acting { triggers, fixes }))
}

/// Reports an existing table on which the account lacks the `TRIGGER` privilege. Its triggers are
/// hidden but still fire.
async fn unseen(session: &mut Session, tables: &[Name<'_>]) -> Result<Option<Acting>> {
    let grants = Grants::current(session).await?;
    let mut hidden = tables.to_vec();
    hidden.retain(|(database, table)| !grants.on_table("TRIGGER", database, table));
    let lacking = BTreeSet::from_iter(hidden.iter().map(|(database, _)| *database));
    let mut there = Vec::new();
    for (database, table) in hidden {
        let asked = format!(
            "SELECT 1 FROM information_schema.tables WHERE table_schema = {} AND table_name = {}",
            text(database),
            text(table)
        );
        if session.row(&asked).await?.is_some() {
            there.push(format!("any triggers on {table}, which the user lacks the privilege to see,"));
            break;
        }
    }
    if there.is_empty() {
        return Ok(None);
    }
    let grantee = grantee(session).await?;
    let fix = |database: &&str| format!("GRANT TRIGGER ON {}.* TO {grantee}", ident(database));
    Ok(Some(Acting {
        triggers: there,
        fixes: lacking.iter().map(fix).collect(),
    }))
}
