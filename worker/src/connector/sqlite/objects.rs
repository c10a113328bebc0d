//! Reads and creates SQLite's non-table objects: views, triggers, and the `user_version` and
//! `application_id` pragmas. They are migrated to another SQLite database by running their original
//! statements.

use common::engine::spelling::mentions;
use common::fault::Fault;
use common::job::{JobSpec, TargetMode};
use common::schema::{ObjectStage, SchemaObject};

use super::clauses::undo;
use super::fence::{change, is_bookkeeping};
use super::session::{Session, args, cell};
use super::virtuals;
use crate::connector::replaced::{self, Namesake, refuse_namesakes};
use crate::connector::{DefineWork, Result};
use crate::faults;

/// Returns the schema objects in a valid creation order, and a note for each object that is not
/// migrated. `chosen` lists the tables that the job copies.
pub async fn objects(
    session: &mut Session,
    chosen: &[&str],
) -> Result<(Vec<SchemaObject>, Vec<String>)> {
    let (mut objects, mut notes) = virtuals::objects(session, chosen).await?;
    let mut owners: Vec<String> = chosen.iter().map(|name| (*name).to_owned()).collect();
    // List views before triggers, each in creation order, because a trigger can be defined on a
    // view.
    let sql = "SELECT type, name, tbl_name, sql FROM sqlite_master \
               WHERE type IN ('view', 'trigger') ORDER BY type = 'trigger', rowid";
    for row in session.rows(sql, args([])).await? {
        let (kind, name): (String, String) = (cell(&row, 0)?, cell(&row, 1)?);
        let (owner, statement): (String, String) = (cell(&row, 2)?, cell(&row, 3)?);
        if is_bookkeeping(&name) {
            continue;
        }
        let is_needed = |one: &&String| match kind.as_str() {
            "view" => mentions(&statement, one),
            _ => one.eq_ignore_ascii_case(&owner),
        };
        let needs: Vec<String> = owners.iter().filter(is_needed).cloned().collect();
        if kind == "view" {
            owners.push(name.clone());
        } else if needs.is_empty() {
            notes.push(format!(
                "trigger {name} is not migrated: its table {owner} is not copied"
            ));
            continue;
        }
        objects.push(SchemaObject {
            undo: vec![undo(&kind, &name)],
            name: match kind.as_str() {
                "trigger" => format!("{name} on {owner}"),
                _ => name,
            },
            kind,
            stage: ObjectStage::AfterData,
            statements: vec![statement],
            optional: false,
            needs,
        });
    }
    objects.extend(settings(session).await?);
    Ok((objects, notes))
}

/// Returns the nonzero `user_version` and `application_id` values from the database header as
/// schema objects.
pub async fn settings(session: &mut Session) -> Result<Vec<SchemaObject>> {
    let mut objects = Vec::new();
    for pragma in ["user_version", "application_id"] {
        let sql = format!("PRAGMA {pragma}");
        match session.number(&sql, args([])).await? {
            None | Some(0) => {}
            Some(value) => objects.push(SchemaObject {
                kind: "pragma".to_owned(),
                name: format!("{pragma} = {value}"),
                stage: ObjectStage::AfterData,
                statements: vec![format!("PRAGMA {pragma} = {value}")],
                undo: Vec::new(),
                optional: false,
                needs: Vec::new(),
            }),
        }
    }
    Ok(objects)
}

/// Creates the job's schema objects. An existing object with a different definition is replaced
/// only in `recreate` mode. The task is atomic, so such an object cannot come from an earlier
/// attempt.
pub async fn make(session: &mut Session, work: &DefineWork) -> Result<()> {
    let there = there(session).await?;
    let own = settings(session).await?;
    let is_set = |pragma: &SchemaObject| {
        let name = pragma.name.split(' ').next();
        pragma.kind == "pragma" && own.iter().any(|own| own.name.split(' ').next() == name)
    };
    for object in &work.objects {
        let replaces = work.spec.target_mode == TargetMode::Recreate;
        match stands(object, &there) {
            Stands::AsPlanned => continue,
            Stands::Otherwise if work.spec.leaves_alone(object) => continue,
            Stands::Otherwise if !replaces && object.optional => continue,
            Stands::Otherwise if !replaces => return Err(replaced::refusal(&[object])),
            Stands::Otherwise => {
                for statement in &object.undo {
                    change(session, work, statement).await?;
                }
            }
            Stands::Absent if work.spec.leaves_alone(object) && is_set(object) => continue,
            Stands::Absent => {}
        }
        for statement in &object.statements {
            change(session, work, statement).await?;
        }
        faults::point(Fault::ObjectsMidway).await?;
    }
    Ok(())
}

/// Fails with a list of the target objects that conflict with the job's objects. Runs before
/// anything is created.
pub async fn refuse_others(
    session: &mut Session,
    spec: &JobSpec,
    objects: &[SchemaObject],
) -> Result<()> {
    let there = there(session).await?;
    if spec.reload.is_none() {
        let found: Vec<_> = objects
            .iter()
            .filter_map(|object| namesake(object, &there))
            .collect();
        refuse_namesakes(&found)?;
    }
    if spec.target_mode == TargetMode::Recreate {
        return Ok(());
    }
    let is_other = |object: &&SchemaObject| {
        stands(object, &there) == Stands::Otherwise && !spec.leaves_alone(object)
    };
    let others: Vec<&SchemaObject> = objects.iter().filter(is_other).collect();
    if others.is_empty() {
        Ok(())
    } else {
        Err(replaced::refusal(&others))
    }
}

/// The state of a planned object on the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stands {
    Absent,
    AsPlanned,
    Otherwise,
}

/// One row of the target's `sqlite_master` table.
struct There {
    kind: String,
    name: String,
    sql: Option<String>,
}

async fn there(session: &mut Session) -> Result<Vec<There>> {
    let sql = "SELECT iif(type = 'table' AND rootpage = 0, ?, type), name, sql FROM sqlite_master";
    let rows = session.rows(sql, args([virtuals::KIND])).await?;
    let there = rows.iter().map(|row| {
        Ok(There {
            kind: cell(row, 0)?,
            name: cell(row, 1)?,
            sql: cell(row, 2)?,
        })
    });
    there.collect()
}

/// Finds the catalog entry that uses the name of `object`. Triggers have their own namespace; views
/// and virtual tables share one with tables and indexes.
fn find<'a>(object: &SchemaObject, there: &'a [There]) -> Option<&'a There> {
    there.iter().find(|found| {
        let shared =
            ["view", virtuals::KIND].contains(&object.kind.as_str()) && found.kind != "trigger";
        let undo = undo(&object.kind, &found.name);
        let same_name = { object.undo.iter() }.any(|own| own.eq_ignore_ascii_case(&undo));
        (found.kind == object.kind || shared) && same_name
    })
}

fn stands(object: &SchemaObject, there: &[There]) -> Stands {
    match find(object, there) {
        None => Stands::Absent,
        Some(found) if found.sql.as_ref() == object.statements.first() => Stands::AsPlanned,
        Some(_) => Stands::Otherwise,
    }
}

fn namesake<'a>(of: &'a SchemaObject, there: &[There]) -> Option<Namesake<'a>> {
    let found = find(of, there).filter(|found| found.kind != of.kind)?;
    Some(Namesake {
        of,
        kind: found.kind.clone(),
        removal: undo(&found.kind, &found.name),
    })
}
