//! Checks that views, triggers, routines and events can be created on the target. They are created
//! only after the copy and need additional privileges and settings.

use std::collections::BTreeSet;

use common::check::Check;
use common::code::{Code, ErrorClass};
use common::schema::SchemaObject;

use super::super::carry::namesakes;
use super::super::error::MAY_NOT_LOG;
use super::super::grants::{Grants, probed};
use super::super::objects::definer;
use super::super::quote::{ident, text};
use super::super::variables::{global, grantee};
use super::ask::{Asker, PROBE, cell, may_not};
use crate::connector::answers::{in_the_way, listed};
use crate::connector::replaced::refuse_namesakes;
use crate::connector::{Probed, Result};

/// The statement that allows accounts without `SUPER` to create triggers and functions while binary
/// logging is enabled.
pub const TRUST: &str = "SET GLOBAL log_bin_trust_function_creators = 1";
/// Characteristics that declare a stored function safe for replication.
const SAFE: [&str; 3] = ["DETERMINISTIC", "NO SQL", "READS SQL DATA"];

pub async fn check(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "objects";
    let found = namesakes(&mut ask.session, &ask.host.database, &ask.request.objects).await?;
    if let Err(error) = refuse_namesakes(&found) {
        return in_the_way(error);
    }
    let missing = missing(ask).await?;
    if missing.is_empty() {
        return Ok(ask.passed(name, "no objects other than tables need to be created"));
    }
    let grants = Grants::current(&mut ask.session).await?;
    let rights: BTreeSet<&str> = { missing.iter() }
        .filter_map(|object| right(&object.kind))
        .collect();
    let database = &ask.host.database;
    let lacks = |right: &&str| !grants.might_allow(right, database);
    let lacking: Vec<&str> = rights.into_iter().filter(lacks).collect();
    if !lacking.is_empty() {
        let (rights, database) = (lacking.join(", "), ident(database));
        let grantee = grantee(&mut ask.session).await?;
        return Ok(ask
            .failed(name, Code::Privileges, format!("the user lacks these privileges: {rights}"))
            .means("the job creates the source's views, triggers, routines and events after \
                 copying the data")
            .fix(format!("GRANT {rights} ON {database}.* TO {grantee}")));
    }
    let refused = refused(ask, &missing).await?;
    if refused.is_empty() {
        return definers(ask, name, &missing).await;
    }
    let found = format!(
        "log_bin_trust_function_creators is OFF, so the server will refuse to create {}",
        listed(&refused)
    );
    let means = "with binary logging enabled, creating triggers and functions requires SUPER, and \
         functions must be declared DETERMINISTIC, NO SQL or READS SQL DATA";
    let check = ask.failed(name, Code::CheckFound, found);
    Ok(check.means(means).fix(TRUST))
}

/// Warns about definers that exist on the target but cannot read the target database, as is common
/// when both databases share a server. This is not a failure, because the privileges can be granted
/// after the job.
async fn definers(ask: &mut Asker<'_>, name: &str, missing: &[SchemaObject]) -> Result<Check> {
    let made = missing.iter().filter(|_| !ask.request.spec.grants);
    let made = made.filter_map(|object| object.statements.last());
    let as_definer = made.filter(|sql| !sql.contains("SQL SECURITY INVOKER"));
    let accounts = BTreeSet::from_iter(as_definer.filter_map(|sql| Some(definer(sql)?.0)));
    let (database, mut powerless) = (&ask.host.database, Vec::new());
    let mut hidden = None;
    for account in accounts {
        let shown = match ask.texts(&format!("SHOW GRANTS FOR {account}")).await {
            // A definer that the target lacks is replaced.
            Err(failed) if failed.error.class == ErrorClass::Permanent && !may_not(&failed) => {
                continue;
            }
            shown => shown,
        };
        let subject = "the privileges of definers";
        match probed(&mut ask.session, shown, subject, "SELECT ON mysql.*").await? {
            Probed::Unknown(unknown) => hidden = Some(unknown),
            Probed::Known(rows) => {
                let grants = Grants::parse(&rows.concat(), ask.session.facts.mariadb);
                if !grants.might_allow("SELECT", database) {
                    powerless.push(account.to_owned());
                }
            }
        }
    }
    if powerless.is_empty() {
        let means = "views, triggers and routines that keep their definer may fail at the target";
        return Ok(match hidden {
            Some(unknown) => unknown.warning(name, ask.end, means),
            None => ask.passed(name, "views, triggers and routines can be created"),
        });
    }
    let (accounts, database) = (powerless.join(", "), ident(database));
    let found =
        format!("views, triggers or routines have definers without SELECT on {database}: {accounts}");
    Ok(ask
        .warning(name, Code::Privileges, found)
        .means("these objects will fail on the target, and a view that uses another view or a \
             function will stop the job after the copy")
        .fix(format!("GRANT SELECT, EXECUTE ON {database}.* TO {accounts}"))
        .fix("-- also grant the definers their other source privileges, such as TRIGGER, or \
             use --grants to migrate them"))
}

fn right(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "view" => "CREATE VIEW",
        "trigger" => "TRIGGER",
        "function" | "procedure" | "package" | "package body" | "library" => "CREATE ROUTINE",
        "event" => "EVENT",
        _ => return None,
    })
}

/// Returns the objects that the job must create: all of them in recreate mode, otherwise those
/// missing on the target.
async fn missing(ask: &mut Asker<'_>) -> Result<Vec<SchemaObject>> {
    let mut objects = ask.request.objects.clone();
    if objects.is_empty() || ask.request.replaces() {
        return Ok(objects);
    }
    let mut there = Vec::new();
    for (kind, catalogue, name, schema) in [
        ("'view'", "views", "table_name", "table_schema"),
        ("'trigger'", "triggers", "trigger_name", "trigger_schema"),
        (
            "LOWER(routine_type)",
            "routines",
            "routine_name",
            "routine_schema",
        ),
        ("'event'", "events", "event_name", "event_schema"),
    ] {
        let database = text(&ask.host.database);
        let sql = format!(
            "SELECT {kind}, {name} FROM information_schema.{catalogue} WHERE {schema} = {database}"
        );
        there.extend(ask.texts(&sql).await?);
    }
    let is_there = |object: &SchemaObject| {
        let mut there = there.iter();
        there.any(|row| cell(row, 0) == object.kind && cell(row, 1) == object.name)
    };
    objects.retain(|object| !is_there(object));
    Ok(objects)
}

/// Returns the triggers and functions that the server would reject because of its binary logging
/// restrictions.
async fn refused(ask: &mut Asker<'_>, missing: &[SchemaObject]) -> Result<Vec<String>> {
    let logged = missing
        .iter()
        .filter(|object| ["trigger", "function"].contains(&object.kind.as_str()));
    let logged: Vec<&SchemaObject> = logged.collect();
    let trusted = global(&mut ask.session, "log_bin_trust_function_creators").await?;
    let writes = global(&mut ask.session, "log_bin").await?;
    if logged.is_empty() || trusted.as_deref() != Some("OFF") || writes.as_deref() != Some("ON") {
        return Ok(Vec::new());
    }
    // Probe with a trigger on a nonexistent table, except on Galera, where every node would log the
    // error.
    let probe = format!("{}.{}", ident(&ask.host.database), ident(PROBE));
    let sql = format!("CREATE TRIGGER {probe} BEFORE INSERT ON {probe} FOR EACH ROW SET @x = 1");
    let takes_none = if ask.session.facts.galera {
        false
    } else {
        match ask.session.run(&sql).await {
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            Err(failed) => failed.number == MAY_NOT_LOG,
            Ok(_) => false,
        }
    };
    let refused = logged
        .into_iter()
        .filter(|object| takes_none || (object.kind == "function" && !is_safe(object)));
    Ok(refused
        .map(|object| format!("{} {}", object.kind, object.name))
        .collect())
}

/// Returns whether a function is declared safe for replication. The server prints each
/// characteristic on its own line.
fn is_safe(function: &SchemaObject) -> bool {
    let declared = function.statements.last();
    declared.is_some_and(|sql| sql.lines().any(|line| SAFE.contains(&line.trim())))
}
