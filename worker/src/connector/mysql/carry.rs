//! Creates views, triggers, routines, events and sequences on the target, each with its original
//! session settings.
//!
//! An object that fails on a missing dependency is retried after the others. An existing object
//! with the same name is replaced in recreate mode. In other modes it is kept if its definition is
//! equal, and is an error otherwise.

use std::collections::BTreeSet;

use common::code::ErrorClass;
use common::fault::Fault;
use common::job::TargetMode;
use common::schema::{Engine, ObjectStage, SchemaObject};
use common::sql::lexer::Syntax;

use super::error::{Failed, LACKS_RIGHT, MISSING};
use super::fence::BESIDE;
use super::inspect::called;
use super::objects::{self, definer};
use super::own_name;
use super::quote::{ident, text, unquoted};
use super::session::{SQL_MODE, Session};
use super::target::Target;
use crate::connector::replaced::{self, Namesake, refuse_namesakes};
use crate::connector::{DefineWork, Result};
use crate::faults;

/// Creates the objects of `stage` in `database`. Existing objects are replaced only in recreate
/// mode.
pub async fn run(
    at: &mut Target,
    database: &str,
    work: &DefineWork,
    stage: ObjectStage,
) -> Result<()> {
    let objects = work.objects.iter();
    let mut waiting: Vec<&SchemaObject> = objects.filter(|o| o.stage == stage).collect();
    if waiting.is_empty() {
        return Ok(());
    }
    let there = objects_of(&mut at.session, database, work).await?;
    at.session.run(&format!("USE {}", ident(database))).await?;
    // A recreated sequence would reissue values that tables outside the job already use.
    let is_kept = |one: &SchemaObject| {
        one.kind == "sequence" && find(one, &there).is_some_and(|found| is_same(found, one))
    };
    if waiting.iter().any(|one| is_kept(one)) && has_others(&mut at.session, work).await? {
        waiting.retain(|one| !is_kept(one));
    }
    loop {
        let mut left = Vec::new();
        let mut last: Option<(Failed, &SchemaObject)> = None;
        for object in &waiting {
            let made = match stands(object, &there, work, at.again)? {
                Stands::Done => Ok(()),
                Stands::Absent => make(at, database, object, 0).await,
                Stands::Made => make(at, database, object, made_by(object)).await,
                Stands::Replaced => replace(at, database, object).await,
            };
            restore(&mut at.session).await?;
            match made {
                Ok(()) => faults::point(Fault::ObjectsMidway).await?,
                Err(failed) if object.optional && failed.error.class == ErrorClass::Permanent => {
                    left.push(*object);
                }
                Err(failed) if MISSING.contains(&failed.number) => {
                    left.push(*object);
                    last = Some((failed, object));
                }
                Err(failed) => return Err(named(failed, object).into()),
            }
        }
        if left.is_empty() || left.len() == waiting.len() {
            return last.map_or(Ok(()), |(failed, object)| Err(named(failed, object).into()));
        }
        waiting = left;
    }
}

/// Returns whether the current database contains tables outside the job.
async fn has_others(session: &mut Session, work: &DefineWork) -> Result<bool> {
    let sql = "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE() AND table_type \
               NOT IN ('VIEW', 'SEQUENCE')";
    let own = work.tables.iter().map(|table| table.target.name.as_str());
    let own: BTreeSet<&str> = own.chain(BESIDE).collect();
    let mut names = session.rows(sql).await?.into_iter().flatten().flatten();
    Ok(names.any(|name| !own.contains(name.as_str())))
}

/// Fails with a list of the existing target objects that conflict with the job's objects. Runs
/// before anything is created.
pub async fn refuse_others(session: &mut Session, database: &str, work: &DefineWork) -> Result<()> {
    if work.spec.reload.is_some() {
        return Ok(());
    }
    refuse_namesakes(&namesakes(session, database, &work.objects).await?)?;
    if work.objects.is_empty() || work.spec.target_mode == TargetMode::Recreate {
        return Ok(());
    }
    let there = objects_of(session, database, work).await?;
    let is_other =
        |object: &&SchemaObject| find(object, &there).is_some_and(|found| !is_same(found, object));
    // Sequence values cannot conflict: they are not definitions, and the server never lowers them.
    let is_made = |one: &&SchemaObject| !one.is_value() && !work.spec.leaves_alone(one);
    let made = work.objects.iter().filter(is_made);
    let others: Vec<&SchemaObject> = made.filter(is_other).collect();
    if others.is_empty() {
        Ok(())
    } else {
        Err(replaced::refusal(&others))
    }
}

/// The state of a planned object on the target.
enum Stands {
    Absent,
    /// The definition exists; only state such as a sequence value remains to be set.
    Made,
    Done,
    /// An object with this name exists and is to be replaced.
    Replaced,
}

fn stands(
    object: &SchemaObject,
    there: &[SchemaObject],
    work: &DefineWork,
    again: bool,
) -> Result<Stands> {
    let recreate = work.spec.target_mode == TargetMode::Recreate;
    // A sequence value always exists and is always set again.
    match find(object, there).filter(|_| !object.is_value()) {
        None => Ok(Stands::Absent),
        // A reload keeps the object from the initial copy, even if the source has changed it.
        Some(_) if work.spec.reload.is_some() => Ok(Stands::Done),
        Some(_) if work.spec.leaves_alone(object) => Ok(Stands::Done),
        Some(_) if recreate => Ok(Stands::Replaced),
        Some(found) if is_same(found, object) => Ok(Stands::Made),
        // An earlier attempt created the object, and this server formats its definition
        // differently.
        Some(_) if again => Ok(Stands::Done),
        Some(_) => Err(replaced::refusal(&[object])),
    }
}

async fn objects_of(
    session: &mut Session,
    database: &str,
    work: &DefineWork,
) -> Result<Vec<SchemaObject>> {
    let exists = format!(
        "SELECT 1 FROM information_schema.schemata WHERE schema_name = {}",
        text(database)
    );
    if session.row(&exists).await?.is_none() {
        return Ok(Vec::new());
    }
    // The server qualifies names outside the current database.
    session.run(&format!("USE {}", ident(database))).await?;
    let database = called(session, database).await?;
    Ok(objects::of(session, &database, &work.spec, &[])
        .await?
        .objects)
}

/// Finds target objects that have the name of a planned object but a different kind. Tables, views
/// and sequences share one namespace.
pub async fn namesakes<'a>(
    session: &mut Session,
    database: &str,
    objects: &'a [SchemaObject],
) -> Result<Vec<Namesake<'a>>> {
    let relations = replaced::relations(objects);
    if relations.is_empty() {
        return Ok(Vec::new());
    }
    let sql = format!(
        "SELECT table_name, IF(table_type IN ('VIEW', 'SEQUENCE'), LOWER(table_type), 'table'), table_name \
         FROM information_schema.tables WHERE table_schema = {}",
        text(database)
    );
    let rows = session.rows(&sql).await?;
    let removal = |kind: &str, name: &str| {
        let (database, name) = (ident(database), ident(name));
        format!("SET foreign_key_checks = 0; DROP {kind} {database}.{name}")
    };
    Ok(replaced::namesakes(&relations, &rows, removal))
}

fn find<'a>(object: &SchemaObject, there: &'a [SchemaObject]) -> Option<&'a SchemaObject> {
    let is_it = |found: &&SchemaObject| {
        let same_name = match object.kind.as_str() {
            "procedure" | "function" | "event" => found.name.eq_ignore_ascii_case(&object.name),
            _ => found.name == object.name,
        };
        found.kind == object.kind && same_name
    };
    there.iter().find(is_it)
}

/// Returns whether two definitions are equal apart from `DEFINER` and `SQL SECURITY`, which
/// [`with_known_definer`] may rewrite.
fn is_same(a: &SchemaObject, b: &SchemaObject) -> bool {
    let bare = |object: &SchemaObject| -> Vec<String> {
        let defining = object.statements.iter().take(made_by(object));
        defining.map(|sql| without_rights(sql)).collect()
    };
    bare(a) == bare(b)
}

fn without_rights(sql: &str) -> String {
    let head = match definer(sql) {
        Some((_, clause)) => format!("{}{}", &sql[..clause.start], &sql[clause.end..]),
        None => sql.to_owned(),
    };
    let words = head.split_whitespace().collect::<Vec<_>>().join(" ");
    words
        .replacen(" SQL SECURITY DEFINER", "", 1)
        .replacen(" SQL SECURITY INVOKER", "", 1)
}

/// Returns how many leading statements define the object. The remaining statement of a sequence
/// sets its value.
fn made_by(object: &SchemaObject) -> usize {
    match object.kind.as_str() {
        "sequence" => 1,
        _ => object.statements.len(),
    }
}

/// Restores Sterna's session settings after an object's statements have changed them.
async fn restore(session: &mut Session) -> Result<()> {
    if !session.is_alive() {
        return Ok(());
    }
    session.run("SET NAMES utf8mb4").await?;
    let pinned = format!(
        "SET SESSION character_set_results = NULL, time_zone = '+00:00', sql_mode = '{SQL_MODE}'"
    );
    session.run(&pinned).await?;
    Ok(())
}

async fn replace(
    at: &mut Target,
    database: &str,
    object: &SchemaObject,
) -> std::result::Result<(), Failed> {
    for statement in &object.undo {
        at.change(statement).await?;
    }
    make(at, database, object, 0).await
}

/// Runs the statements of an object, skipping the first `done`.
async fn make(
    at: &mut Target,
    database: &str,
    object: &SchemaObject,
    done: usize,
) -> std::result::Result<(), Failed> {
    for statement in object.statements.iter().skip(done) {
        let statement = own_name::filled(statement, database);
        let statement = with_known_definer(&mut at.session, &statement).await?;
        match (at.change(&statement).await, definer(&statement)) {
            // Managed services do not grant the privilege to set another account as the definer.
            (Err(failed), Some((_, clause))) if failed.number == LACKS_RIGHT => {
                at.change(&without_definer(&statement, clause)).await?;
            }
            (made, _) => made?,
        }
    }
    Ok(())
}

/// Returns the statement unchanged if its definer exists on the target. Otherwise removes `DEFINER`
/// and uses `SQL SECURITY INVOKER`, because Sterna's account may have far more privileges than the
/// original definer.
async fn with_known_definer(
    session: &mut Session,
    statement: &str,
) -> std::result::Result<String, Failed> {
    let Some((account, clause)) = definer(statement) else {
        return Ok(statement.to_owned());
    };
    let (user, length) = unquoted(account.as_bytes());
    let (host, _) = unquoted(account[length..].trim_start_matches('@').as_bytes());
    let (user, host) = (
        String::from_utf8_lossy(&user),
        String::from_utf8_lossy(&host),
    );
    let sql = format!(
        "SELECT COUNT(*) FROM mysql.user WHERE user = {} AND host = {}",
        text(&user),
        text(&host)
    );
    let is_known = match session.cell(&sql).await {
        Ok(count) => count.as_deref() != Some("0"),
        // Without access to `mysql.user`, only the current account is known to exist.
        Err(failed) if failed.number != 0 => {
            let me = session.cell("SELECT CURRENT_USER()").await?;
            me == Some(format!("{user}@{host}"))
        }
        Err(failed) => return Err(failed),
    };
    Ok(if is_known {
        statement.to_owned()
    } else {
        without_definer(statement, clause)
    })
}

fn without_definer(statement: &str, clause: std::ops::Range<usize>) -> String {
    let (head, tail) = (&statement[..clause.start], &statement[clause.end..]);
    let tail = tail.trim_start();
    if let Some(tail) = tail.strip_prefix("SQL SECURITY DEFINER") {
        return format!("{head}SQL SECURITY INVOKER{tail}");
    }
    if tail.starts_with("PACKAGE ") {
        return format!("{head}{}", package_with_invoker(tail));
    }
    let routines = ["PROCEDURE ", "FUNCTION ", "AGGREGATE FUNCTION "];
    if !routines.iter().any(|start| tail.starts_with(start)) {
        return format!("{head}{tail}");
    }
    // The server prints each routine characteristic on its own line, after the parameters.
    if tail.contains("\n    SQL SECURITY INVOKER\n") {
        format!("{head}{tail}")
    } else {
        format!("{head}{}", with_invoker(tail))
    }
}

/// Inserts `SQL SECURITY INVOKER` after the name of a package.
fn package_with_invoker(package: &str) -> String {
    let open = package.find(['`', '"']).unwrap_or(package.len());
    let (_, length) = unquoted(&package.as_bytes()[open..]);
    let (name, rest) = package.split_at(open + length);
    if rest.trim_start().starts_with("SQL SECURITY INVOKER") {
        return package.to_owned();
    }
    format!("{name} SQL SECURITY INVOKER{rest}")
}

/// Inserts `SQL SECURITY INVOKER` after a routine's parameter list and, for a function, its return
/// type.
fn with_invoker(routine: &str) -> String {
    let Some(close) = closing(routine) else {
        return routine.to_owned();
    };
    let (head, tail) = routine.split_at(close + 1);
    // Matches RETURNS, and RETURN for functions created in ORACLE mode.
    let returns = tail.trim_start().starts_with("RETURN");
    // The return type extends to the end of the line.
    let end = if returns {
        tail.find('\n').unwrap_or(tail.len())
    } else {
        0
    };
    let (kind, body) = tail.split_at(end);
    format!(
        "{head}{kind}\n    SQL SECURITY INVOKER{}{body}",
        if body.starts_with('\n') { "" } else { "\n" }
    )
}

/// Returns the byte offset of the parenthesis that closes the parameter list.
fn closing(routine: &str) -> Option<usize> {
    let syntax = Syntax {
        backslash_escapes: false,
        ..Engine::Mysql.syntax()
    };
    Some(syntax.parenthesized(routine)?.end)
}

fn named(mut failed: Failed, object: &SchemaObject) -> Failed {
    let what = &mut failed.error.failure.what;
    *what = format!("{} {}: {what}", object.kind, object.name);
    failed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_its_definer_an_object_has_the_rights_of_its_user() {
        let bare = |sql: &str| without_definer(sql, definer(sql).expect("there").1);
        assert_eq!(
            bare(
                "CREATE ALGORITHM=MERGE DEFINER=`a`@`b` SQL SECURITY DEFINER VIEW `v` AS select 1"
            ),
            "CREATE ALGORITHM=MERGE SQL SECURITY INVOKER VIEW `v` AS select 1"
        );
        assert_eq!(
            bare(
                "CREATE DEFINER=`a`@`b` FUNCTION `f`(a DECIMAL(3,1)) RETURNS int(11)\n    DETERMINISTIC\nRETURN a"
            ),
            "CREATE FUNCTION `f`(a DECIMAL(3,1)) RETURNS int(11)\n    SQL SECURITY INVOKER\n    DETERMINISTIC\nRETURN a"
        );
        assert_eq!(
            bare("CREATE DEFINER=`a`@`b` PROCEDURE `p`()\nBEGIN SELECT 1; END"),
            "CREATE PROCEDURE `p`()\n    SQL SECURITY INVOKER\nBEGIN SELECT 1; END"
        );
        assert_eq!(
            bare(
                "CREATE DEFINER=\"a\"@\"b\" FUNCTION \"f\"() RETURN int(11)\nAS BEGIN RETURN 1; END"
            ),
            "CREATE FUNCTION \"f\"() RETURN int(11)\n    SQL SECURITY INVOKER\nAS BEGIN RETURN 1; END"
        );
        assert_eq!(
            bare(
                "CREATE DEFINER=\"a\"@\"b\" PACKAGE BODY \"p\" AS PROCEDURE q AS BEGIN NULL; END; END"
            ),
            "CREATE PACKAGE BODY \"p\" SQL SECURITY INVOKER AS PROCEDURE q AS BEGIN NULL; END; END"
        );
        // The form stored for a session with ANSI_QUOTES.
        assert_eq!(
            bare(
                "CREATE DEFINER=\"a\"@\"b\" TRIGGER \"t\" BEFORE INSERT ON \"x\" FOR EACH ROW SET @a = 1"
            ),
            "CREATE TRIGGER \"t\" BEFORE INSERT ON \"x\" FOR EACH ROW SET @a = 1"
        );
    }
}
