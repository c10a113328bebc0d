//! Reads and creates SQLite's non-table objects: views, triggers, and the `user_version` and
//! `application_id` pragmas. They are migrated to another SQLite database by running their original
//! statements.

use common::base::fault_injection::Fault;
use common::engine::type_name_parser::contains_word;
use common::schema::inventory::Notes;
use common::schema::object_dependencies::unselected_table_item;
use common::schema::{ObjectStage, SchemaObject};
use common::spec::job::{JobSpec, TargetMode};
use connector_base::shared::fault_injection;
use connector_base::shared::preflight::object_conflicts::{
    self, KindConflict, reject_kind_conflicts,
};
use connector_base::{DdlRequest, Result};

use super::virtual_tables;
use crate::connection::session::{SqliteSession, args, cell};
use crate::ddl::column_and_key_clauses::drop_statement;
use crate::load::metadata_tables::{is_internal_name, run_leased};

/// Returns the schema objects in a valid creation order, and a note for each object that is not
/// migrated. `chosen` lists the tables that the job copies.
pub(crate) async fn read_objects(
    session: &mut SqliteSession,
    chosen: &[&str],
) -> Result<(Vec<SchemaObject>, Notes)> {
    let (mut objects, mut notes) = virtual_tables::read_virtual_objects(session, chosen).await?;
    let mut owners: Vec<String> = chosen.iter().map(|name| (*name).to_owned()).collect();
    // List views before triggers, each in creation order, because a trigger can be defined on a
    // view.
    let sql = "SELECT type, name, tbl_name, sql FROM sqlite_master \
               WHERE type IN ('view', 'trigger') ORDER BY type = 'trigger', rowid";
    for row in session.query(sql, args([])).await? {
        let (kind, name): (String, String) = (cell(&row, 0)?, cell(&row, 1)?);
        let (owner, statement): (String, String) = (cell(&row, 2)?, cell(&row, 3)?);
        if is_internal_name(&name) {
            continue;
        }
        let is_needed = |candidate: &&String| match kind.as_str() {
            "view" => contains_word(&statement, candidate),
            _ => candidate.eq_ignore_ascii_case(&owner),
        };
        let needs: Vec<String> = owners.iter().filter(is_needed).cloned().collect();
        if kind == "view" {
            owners.push(name.clone());
        } else if needs.is_empty() {
            let mut item = unselected_table_item("trigger", &name);
            item.name = format!("{name} on {owner}");
            notes.list(item);
            continue;
        }
        objects.push(SchemaObject {
            undo: vec![drop_statement(&kind, &name)],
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
    objects.extend(read_header_pragmas(session).await?);
    Ok((objects, notes))
}

/// Returns the nonzero `user_version` and `application_id` values from the database header as
/// schema objects.
pub(crate) async fn read_header_pragmas(session: &mut SqliteSession) -> Result<Vec<SchemaObject>> {
    let mut objects = Vec::new();
    for pragma in ["user_version", "application_id"] {
        let sql = format!("PRAGMA {pragma}");
        match session.query_i64(&sql, args([])).await? {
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
pub(crate) async fn create_objects(session: &mut SqliteSession, work: &DdlRequest) -> Result<()> {
    let existing = read_catalog_entries(session).await?;
    let own = read_header_pragmas(session).await?;
    let is_set = |pragma: &SchemaObject| {
        let name = pragma.name.split(' ').next();
        pragma.kind == "pragma" && own.iter().any(|own| own.name.split(' ').next() == name)
    };
    let is_unrelated = |object: &SchemaObject| {
        let (sql, mut tables) = (object.statements.concat(), work.tables.iter());
        work.spec.recreates_some() && !tables.any(|table| contains_word(&sql, &table.target.name))
    };
    for object in &work.objects {
        let replaces = work.spec.target_mode == TargetMode::Recreate;
        match object_state(object, &existing) {
            SqliteObjectState::Identical => continue,
            SqliteObjectState::Different if work.spec.leaves_alone(object) => continue,
            SqliteObjectState::Different if is_unrelated(object) => continue,
            SqliteObjectState::Different if !replaces && object.optional => continue,
            SqliteObjectState::Different if !replaces => {
                return Err(object_conflicts::object_conflict_error(&[object]));
            }
            SqliteObjectState::Different => {
                for statement in &object.undo {
                    run_leased(session, work, statement).await?;
                }
            }
            SqliteObjectState::Absent if work.spec.leaves_alone(object) && is_set(object) => {
                continue;
            }
            SqliteObjectState::Absent => {}
        }
        for statement in &object.statements {
            run_leased(session, work, statement).await?;
        }
        fault_injection::point(Fault::ObjectsMidway).await?;
    }
    Ok(())
}

/// Fails with a list of the target objects that conflict with the job's objects. Runs before
/// anything is created.
pub(crate) async fn check_object_conflicts(
    session: &mut SqliteSession,
    spec: &JobSpec,
    objects: &[SchemaObject],
) -> Result<()> {
    let existing = read_catalog_entries(session).await?;
    if !spec.is_reload() {
        let found: Vec<_> = objects
            .iter()
            .filter_map(|object| name_conflict(object, &existing))
            .collect();
        reject_kind_conflicts(&found)?;
    }
    if spec.target_mode == TargetMode::Recreate {
        return Ok(());
    }
    let is_other = |object: &&SchemaObject| {
        object_state(object, &existing) == SqliteObjectState::Different
            && !spec.leaves_alone(object)
    };
    let others: Vec<&SchemaObject> = objects.iter().filter(is_other).collect();
    if others.is_empty() {
        Ok(())
    } else {
        Err(object_conflicts::object_conflict_error(&others))
    }
}

/// The state of a planned object on the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SqliteObjectState {
    Absent,
    Identical,
    Different,
}

/// One row of the target's `sqlite_master` table.
struct SqliteCatalogEntry {
    kind: String,
    name: String,
    sql: Option<String>,
}

async fn read_catalog_entries(session: &mut SqliteSession) -> Result<Vec<SqliteCatalogEntry>> {
    let sql = "SELECT iif(type = 'table' AND rootpage = 0, ?, type), name, sql FROM sqlite_master";
    let rows = session
        .query(sql, args([virtual_tables::VIRTUAL_TABLE_KIND]))
        .await?;
    let entries = rows.iter().map(|row| {
        Ok(SqliteCatalogEntry {
            kind: cell(row, 0)?,
            name: cell(row, 1)?,
            sql: cell(row, 2)?,
        })
    });
    entries.collect()
}

/// Finds the catalog entry that uses the name of `object`. Triggers have their own namespace; views
/// and virtual tables share one with tables and indexes.
fn find_entry<'a>(
    object: &SchemaObject,
    existing: &'a [SqliteCatalogEntry],
) -> Option<&'a SqliteCatalogEntry> {
    existing.iter().find(|found| {
        let shared = ["view", virtual_tables::VIRTUAL_TABLE_KIND].contains(&object.kind.as_str())
            && found.kind != "trigger";
        let undo = drop_statement(&object.kind, &found.name);
        let same_name = { object.undo.iter() }.any(|own| own.eq_ignore_ascii_case(&undo));
        (found.kind == object.kind || shared) && same_name
    })
}

fn object_state(object: &SchemaObject, existing: &[SqliteCatalogEntry]) -> SqliteObjectState {
    match find_entry(object, existing) {
        None => SqliteObjectState::Absent,
        Some(found) if found.sql.as_ref() == object.statements.first() => {
            SqliteObjectState::Identical
        }
        Some(_) => SqliteObjectState::Different,
    }
}

fn name_conflict<'a>(
    object: &'a SchemaObject,
    existing: &[SqliteCatalogEntry],
) -> Option<KindConflict<'a>> {
    let found = find_entry(object, existing).filter(|found| found.kind != object.kind)?;
    Some(KindConflict {
        source_object: object,
        kind: found.kind.clone(),
        drop_sql: drop_statement(&found.kind, &found.name),
    })
}
