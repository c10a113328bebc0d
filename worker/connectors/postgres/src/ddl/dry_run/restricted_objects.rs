//! Finds the objects that the account cannot create, by trying them without the job's tables in a
//! transaction that is rolled back. The server checks privileges before it looks for tables.

use std::collections::{BTreeMap, BTreeSet};

use common::schema::{ObjectStage, SchemaObject};
use common::spec::job::JobSpec;
use connector_base::api::object_editor::ObjectObstacle;
use connector_base::{LeaseCheck, Result, Role};

use super::{DryRunStep, run_with_retries};
use crate::connection::quote::ident;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::ddl::create_objects::{
    is_missing_dependency, is_same_definition, object_key, read_existing_objects,
};
use crate::ddl::initial_privileges::InitialPrivileges;
use crate::ddl::{DDL_SETTINGS, DdlSession, query_first_column, sql_builder};
use crate::error::PgError;

const INSUFFICIENT_PRIVILEGE: &str = "42501";

/// Implements `TargetSchema::object_obstacles`.
pub(crate) async fn find_obstacles(
    host: &PgEndpoint,
    spec: &JobSpec,
    objects: &[SchemaObject],
) -> Result<BTreeMap<String, ObjectObstacle>> {
    let mut session = host.open_new(Role::Target, PgPurpose::Ddl).await?;
    let existing = read_existing_objects(&mut session, objects).await?;
    let step = |name: String, sql: String| DryRunStep {
        name,
        description: String::new(),
        sql,
        optional: true,
    };
    let schema = format!("CREATE SCHEMA IF NOT EXISTS {}", ident(&host.schema));
    let (mut steps, mut obstacles) = (vec![step(String::new(), schema)], BTreeMap::new());
    for object in objects.iter().filter(|object| object.kind != "tablespace") {
        let script = sql_builder::object_script(object);
        match existing.get(&object_key(object)) {
            // There may be one for each table, which does not exist yet.
            None if object.kind == "publication table" && !script.ends_with(')') => {
                obstacles.insert(object.title(), ObjectObstacle::Unknown);
            }
            None if object.is_restricted()
                || (object.stage == ObjectStage::BeforeTables && object.kind != "sequence") =>
            {
                steps.push(step(object.title(), script));
            }
            Some(_) if object.is_administrative() && !spec.leaves_alone(object) => {
                steps.push(step(
                    object.title(),
                    format!("{} CASCADE; {script}", object.undo.join("; ")),
                ));
            }
            Some(found)
                if object.is_administrative() && !is_same_definition(found, &object.statements) =>
            {
                obstacles.insert(object.title(), ObjectObstacle::Exists);
            }
            _ => {}
        }
    }
    obstacles.extend(unusable_tablespaces(&mut session, objects).await?);
    session.run(DDL_SETTINGS).await?;
    session.run("BEGIN READ WRITE; SAVEPOINT steps").await?;
    let mut ddl = DdlSession {
        session,
        privileges: InitialPrivileges::new(host),
        lease: LeaseCheck::always(),
        schema: host.schema.clone(),
        same_engine: true,
    };
    let (left, _) = run_with_retries(&mut ddl, steps).await?;
    // An extension may have loaded a library into the session.
    ddl.session.run("ROLLBACK").await?;
    ddl.session.close();
    let mappings = objects
        .iter()
        .filter(|object| object.kind == "user mapping");
    let mappings = BTreeSet::from_iter(mappings.map(SchemaObject::title));
    for (step, failed) in left {
        // A mapping needs no table, so it lacks its server or role. `--grants` creates roles later.
        let is_final = mappings.contains(&step.name) && !spec.grants;
        obstacles.insert(step.name, classify(&failed, is_final));
    }
    Ok(obstacles)
}

/// Returns the obstacles of the relations whose tablespace is missing or closed to the account.
async fn unusable_tablespaces(
    session: &mut PgSession,
    objects: &[SchemaObject],
) -> Result<Vec<(String, ObjectObstacle)>> {
    let mut moves = Vec::from_iter(objects.iter().filter(|object| object.kind == "tablespace"));
    if !moves.is_empty() {
        let sql = "SELECT format('%I of ', spcname) FROM pg_tablespace WHERE has_tablespace_privilege(oid, 'CREATE')";
        let usable = query_first_column(session, sql).await?;
        moves.retain(|object| {
            !usable
                .iter()
                .any(|start| object.name.starts_with(start.as_str()))
        });
    }
    let why = "the target lacks the tablespace, or the account may not use it";
    Ok(Vec::from_iter(moves.iter().map(|object| {
        (object.title(), ObjectObstacle::Rejected(why.to_owned()))
    })))
}

fn classify(failed: &PgError, is_final: bool) -> ObjectObstacle {
    let message = failed.error.server_message().to_owned();
    if failed.sqlstate == INSUFFICIENT_PRIVILEGE {
        ObjectObstacle::Denied(message)
    } else if is_missing_dependency(&failed.sqlstate) && !is_final {
        ObjectObstacle::Unknown
    } else {
        ObjectObstacle::Rejected(message)
    }
}
