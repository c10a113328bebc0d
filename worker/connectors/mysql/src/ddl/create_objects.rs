//! Creates views, triggers, routines, events and sequences on the target, each with its original
//! session settings.
//!
//! An object that fails on a missing dependency is retried after the others. An existing object
//! with the same name is replaced in recreate mode. In other modes it is kept if its definition is
//! equal, and is an error otherwise.

use std::collections::BTreeSet;

use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::base::limits;
use common::cdc::refresh_planned_objects::{altered_kind, is_alteration};
use common::cutover::schema_changes::REMOVAL_PREFIX;
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::{Plan, TablePlan};
use common::schema::{Engine, ObjectStage, SchemaObject};
use common::spec::job::{JobSpec, TargetMode};
use common::sql::lexer::Syntax;
use connector_base::shared::fault_injection;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::shared::preflight::object_conflicts::{
    self, KindConflict, reject_kind_conflicts,
};
use connector_base::{DdlRequest, Result, Role};

use super::leased_session::MysqlDdlSession;
use super::pipeline::{DdlPipeline, OBJECTS_MAX};
use super::routine_grants::{is_replacement, read_grants};
use super::sql_builder::objects_database;
use crate::catalog::database_name_rewrite;
use crate::catalog::inspection::current_database;
use crate::catalog::schema_objects::{self, parse_definer};
use crate::catalog::selected_databases;
use crate::connection::quote::{parse_quoted, quote_ident, text_literal};
use crate::connection::session::database_selection::UNKNOWN_DATABASE;
use crate::connection::session::{MysqlHost, MysqlSession, SQL_MODE, SessionUse};
use crate::error::{MISSING_DEPENDENCY, MysqlError, SPECIFIC_ACCESS_DENIED};
use crate::load::metadata_tables::METADATA_TABLES;

/// Creates the objects of `stage` in `database`, unless they name their own. Existing objects are
/// replaced only in recreate mode.
pub(crate) async fn create_objects(
    ddl: &mut MysqlDdlSession,
    database: &str,
    work: &DdlRequest,
    stage: ObjectStage,
) -> Result<()> {
    let objects = work.objects.iter();
    let mut waiting: Vec<&SchemaObject> = objects.filter(|o| o.stage == stage).collect();
    if waiting.is_empty() {
        return Ok(());
    }
    let mut pipeline = match DdlPipeline::job_of(work).filter(|_| stage == ObjectStage::AfterData) {
        Some(job) => Box::pin(DdlPipeline::open(ddl, job, waiting.len())).await?,
        None => None,
    };
    let existing = existing_objects(&mut ddl.session, database, &work.spec).await?;
    ddl.session.use_database(database).await?;
    // A recreated sequence would reissue values that tables outside the job already use.
    let is_reusable = |item: &SchemaObject| {
        item.kind == "sequence"
            && find_existing(item, &existing).is_some_and(|found| is_same_definition(found, item))
    };
    if waiting.iter().any(|item| is_reusable(item))
        && has_unrelated_tables(&mut ddl.session, work).await?
    {
        waiting.retain(|item| !is_reusable(item));
    }
    loop {
        let mut left = Vec::new();
        let mut last: Option<(MysqlError, &SchemaObject)> = None;
        let mut pipelined = 0;
        for (position, object) in waiting.iter().enumerate() {
            if let Some(pipeline) = pipeline.as_mut().filter(|_| position >= pipelined) {
                let (database, next) =
                    in_one_database(ddl.session.host(), database, &waiting[position..]);
                let next = plain_definitions(next, &existing, work, ddl.is_retry);
                pipelined = position + run_pipelined(ddl, pipeline, &database, &next).await?;
            }
            let created = if position < pipelined {
                Ok(())
            } else {
                let statements = object_statements(object, &existing, work, ddl.is_retry)?;
                let created = Box::pin(create_object(ddl, database, object, statements)).await;
                restore_session_settings(&mut ddl.session).await?;
                created
            };
            match created {
                Ok(()) => fault_injection::point(Fault::ObjectsMidway).await?,
                Err(failed) if object.optional && failed.error.class == ErrorClass::Permanent => {
                    left.push(*object);
                }
                Err(failed) if MISSING_DEPENDENCY.contains(&failed.number) => {
                    left.push(*object);
                    last = Some((failed, object));
                }
                Err(failed) => return Err(with_object_context(failed, object).into()),
            }
        }
        if left.is_empty() || left.len() == waiting.len() {
            return last.map_or(Ok(()), |(failed, object)| {
                Err(with_object_context(failed, object).into())
            });
        }
        waiting = left;
    }
}

/// Returns the database of the first object, and the leading objects that share it.
fn in_one_database<'a>(
    host: &MysqlHost,
    default: &str,
    objects: &'a [&'a SchemaObject],
) -> (String, &'a [&'a SchemaObject]) {
    let mut databases = objects
        .iter()
        .take(OBJECTS_MAX)
        .map(|object| host.locate(default, &object.kind, &object.name).0);
    let first = databases.next().unwrap_or_default();
    let others = databases.take_while(|database| *database == first).count();
    (first, &objects[..=others])
}

/// Runs the result of [`object_statements`] in the object's database, and returns to `default`.
async fn create_object(
    ddl: &mut MysqlDdlSession,
    default: &str,
    object: &SchemaObject,
    statements: Option<Vec<String>>,
) -> std::result::Result<(), MysqlError> {
    let (database, name) = ddl
        .session
        .host()
        .locate(default, &object.kind, &object.name);
    if database != default {
        match ddl.session.use_database(&database).await {
            Err(failed)
                if failed.number == UNKNOWN_DATABASE && object.kind.starts_with(REMOVAL_PREFIX) =>
            {
                return Ok(());
            }
            used => used?,
        }
    }
    let created = match statements {
        Some(statements) => run_definition(ddl, &database, &statements).await,
        None => replace_routine(ddl, (&database, name), object).await,
    };
    if database != default && ddl.session.is_alive() {
        ddl.session.use_database(default).await?;
    }
    created
}

/// Returns whether the current database, or a selected one, contains tables outside the job.
async fn has_unrelated_tables(session: &mut MysqlSession, work: &DdlRequest) -> Result<bool> {
    let has_selection = session.host().selection.is_some();
    let sql = |database: &str| {
        format!(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = {} AND table_type \
             NOT IN ('VIEW', 'SEQUENCE')",
            if has_selection {
                database
            } else {
                "DATABASE()"
            }
        )
    };
    let found = session.query_tables(&sql).await?;
    let own = work.tables.iter().map(|plan| &plan.target);
    let own = BTreeSet::from_iter(
        own.map(|table| (table.schema.as_ref().filter(|_| has_selection), &table.name)),
    );
    Ok(found.iter().any(|(table, _)| {
        !METADATA_TABLES.contains(&table.name.as_str())
            && !own.contains(&(table.schema.as_ref(), &table.name))
    }))
}

/// Fails with a list of the existing target objects that conflict with the job's objects. Runs
/// before anything is created.
pub(crate) async fn reject_conflicting_objects(
    session: &mut MysqlSession,
    database: &str,
    work: &DdlRequest,
) -> Result<()> {
    if work.spec.is_reload() {
        return Ok(());
    }
    reject_kind_conflicts(&list_name_conflicts(session, database, &work.objects).await?)?;
    if work.objects.is_empty() || work.spec.target_mode == TargetMode::Recreate {
        return Ok(());
    }
    let existing = existing_objects(session, database, &work.spec).await?;
    let is_other = |object: &&SchemaObject| {
        find_existing(object, &existing).is_some_and(|found| !is_same_definition(found, object))
    };
    // Sequence values cannot conflict: they are not definitions, and the server never lowers them.
    let is_planned = |item: &&SchemaObject| {
        !item.is_value() && item.kind != SchemaObject::DATABASE && !work.spec.leaves_alone(item)
    };
    let planned = work.objects.iter().filter(is_planned);
    let conflicts: Vec<&SchemaObject> = planned.filter(is_other).collect();
    if conflicts.is_empty() {
        Ok(())
    } else {
        Err(object_conflicts::object_conflict_error(&conflicts))
    }
}

/// Returns the statements of as many of the first `objects` as a pipeline can create at once.
fn plain_definitions(
    objects: &[&SchemaObject],
    existing: &[SchemaObject],
    work: &DdlRequest,
    is_retry: bool,
) -> Vec<Vec<String>> {
    let objects = objects.iter().take(OBJECTS_MAX);
    objects
        .map_while(|object| {
            object_statements(object, existing, work, is_retry)
                .ok()
                .flatten()
        })
        .collect()
}

/// Returns the statements that give the target a planned object, or `None` if [`replace_routine`]
/// must do that.
fn object_statements(
    object: &SchemaObject,
    existing: &[SchemaObject],
    work: &DdlRequest,
    is_retry: bool,
) -> Result<Option<Vec<String>>> {
    let recreate = work.spec.target_mode == TargetMode::Recreate;
    // A sequence value always exists and is always set again.
    let Some(found) = find_existing(object, existing).filter(|_| !object.is_value()) else {
        // Other tenants keep their series of keys.
        let is_kept = existing.iter().any(|other| {
            is_alteration(object)
                && (other.kind.as_str(), &other.name) == (altered_kind(object), &object.name)
                && (other.kind == "sequence" && work.spec.has_filters()
                    || work.spec.restores_some())
                && work.spec.leaves_alone(other)
        });
        let drops_namesake = object.kind.strip_prefix(REMOVAL_PREFIX) == Some("trigger")
            && existing.iter().any(|other| {
                other.name == object.name && is_unrelated_trigger(other, &work.tables)
            });
        return Ok(if is_kept || drops_namesake {
            Some(Vec::new())
        } else {
            (!is_replacement(object)).then(|| object.statements.clone())
        });
    };
    Ok(Some(match Engine::Mysql.dialect().change(found, object) {
        // A reload keeps the object from the initial copy, even if the source has changed it.
        _ if work.spec.is_reload() || work.spec.leaves_alone(object) => Vec::new(),
        _ if recreate => [&object.undo[..], &object.statements[..]].concat(),
        // Only state such as a sequence value remains to be set.
        _ if is_same_definition(found, object) => {
            let state = object.statements.get(definition_statement_count(object)..);
            state.unwrap_or_default().to_vec()
        }
        // CDC has created the sequence for a new column or table, and the source altered it later.
        Some(statements) if object.optional => statements,
        Some(statements) if object.kind == SchemaObject::DATABASE => statements,
        // An earlier attempt created the object, and this server formats its definition
        // differently.
        _ if is_retry && !is_unrelated_trigger(found, &work.tables) => Vec::new(),
        _ => return Err(object_conflicts::object_conflict_error(&[object])),
    }))
}

/// Implements `TargetSchema::check_namesakes`. Most namesakes only warn, because an aborted
/// cutover may have created them, and this server may format their definitions differently.
pub(crate) async fn check_namesakes(
    host: &MysqlHost,
    plan: &Plan,
    spec: &JobSpec,
) -> Result<Option<Check>> {
    const NAME: &str = "object-namesakes";
    let planned = Vec::from_iter(plan.objects.iter().filter(|object| {
        object.stage == ObjectStage::AfterData
            && !object.is_value()
            && object.kind != SchemaObject::DATABASE
            && spec.excluding(object).is_none()
    }));
    if planned.is_empty() {
        return Ok(None);
    }
    let mut session = host.open_new(Role::Target, SessionUse::Ddl).await?;
    let database = objects_database(&host.database, &plan.tables);
    let existing = existing_objects(&mut session, database, spec).await?;
    let (mut taken, mut kept) = (Vec::new(), Vec::new());
    for object in planned {
        let name = format!("{} {}", object.kind, object.name);
        match find_existing(object, &existing).filter(|found| !is_same_definition(found, object)) {
            Some(found) if is_unrelated_trigger(found, &plan.tables) => taken.push(name),
            Some(_) if spec.target_mode != TargetMode::Recreate => kept.push(name),
            _ => {}
        }
    }
    let check = if !taken.is_empty() {
        let found = format!("another table has {}", format_name_list(&taken));
        Check::failed(NAME, CheckScope::Target, Code::TargetDiffers, found)
            .means("the source's trigger of that name cannot be created")
    } else if !kept.is_empty() {
        let found = format!(
            "the target has its own definition of {}",
            format_name_list(&kept)
        );
        Check::warning(NAME, CheckScope::Target, Code::TargetDiffers, found)
            .means("the cutover keeps it instead of the source's")
    } else {
        return Ok(None);
    };
    Ok(Some(
        check.fix("-- drop or rename these objects on the target"),
    ))
}

/// Trigger names are unique in a database, so the namesake may belong to an unrelated table.
fn is_unrelated_trigger(found: &SchemaObject, tables: &[TablePlan]) -> bool {
    let owner = found.needs.first().filter(|_| found.kind == "trigger");
    owner.map(|name| name.to_lowercase()).is_some_and(|name| {
        tables.iter().all(|table| {
            table.target.name.to_lowercase() != name
                && table.target.full_name().to_lowercase() != name
        })
    })
}

async fn existing_objects(
    session: &mut MysqlSession,
    database: &str,
    spec: &JobSpec,
) -> Result<Vec<SchemaObject>> {
    if session.host().selection.is_some() {
        return Ok(
            Box::pin(selected_databases::read_objects(session, spec, &[]))
                .await?
                .objects,
        );
    }
    let exists = format!(
        "SELECT 1 FROM information_schema.schemata WHERE schema_name = {}",
        text_literal(database)
    );
    if session.query_row(&exists).await?.is_none() {
        return Ok(Vec::new());
    }
    // The server qualifies names outside the current database.
    session.use_database(database).await?;
    let database = current_database(session, database).await?;
    Ok(schema_objects::read_objects(session, &database, spec, &[])
        .await?
        .objects)
}

/// Finds target objects that have the name of a planned object but a different kind. Tables, views
/// and sequences share one namespace.
pub(crate) async fn list_name_conflicts<'a>(
    session: &mut MysqlSession,
    database: &str,
    objects: &'a [SchemaObject],
) -> Result<Vec<KindConflict<'a>>> {
    let relations = object_conflicts::relations_by_name(objects);
    if relations.is_empty() {
        return Ok(Vec::new());
    }
    let only = session.host().selection.is_none().then_some(database);
    let sql = |selected: &str| {
        format!(
            "SELECT table_name, IF(table_type IN ('VIEW', 'SEQUENCE'), LOWER(table_type), 'table') \
             FROM information_schema.tables WHERE table_schema = {}",
            only.map_or(selected.to_owned(), text_literal)
        )
    };
    let mut rows = Vec::new();
    for (selected, row) in session.query_databases(&sql).await? {
        let (database, name) = (
            only.unwrap_or(&selected),
            row[0].as_deref().unwrap_or_default(),
        );
        let quoted = format!("{}.{}", quote_ident(database), quote_ident(name));
        rows.push(vec![
            Some(session.host().object_name(database, name)),
            row[1].clone(),
            Some(quoted),
        ]);
    }
    let removal =
        |kind: &str, name: &str| format!("SET foreign_key_checks = 0; DROP {kind} {name}");
    Ok(object_conflicts::find_kind_conflicts(
        &relations, &rows, removal,
    ))
}

fn find_existing<'a>(
    object: &SchemaObject,
    existing: &'a [SchemaObject],
) -> Option<&'a SchemaObject> {
    let is_match = |found: &&SchemaObject| {
        let same_name = match object.kind.as_str() {
            "procedure" | "function" | "event" => found.name.eq_ignore_ascii_case(&object.name),
            _ => found.name == object.name,
        };
        found.kind == object.kind && same_name
    };
    existing.iter().find(is_match)
}

/// Returns whether two definitions are equal apart from `DEFINER` and `SQL SECURITY`, which
/// [`adapt_statement`] may rewrite.
fn is_same_definition(a: &SchemaObject, b: &SchemaObject) -> bool {
    let bare = |object: &SchemaObject| -> Vec<String> {
        let defining = object
            .statements
            .iter()
            .take(definition_statement_count(object));
        defining
            .map(|sql| without_security_clauses(&stopped_event(sql)))
            .collect()
    };
    bare(a) == bare(b)
}

fn without_security_clauses(sql: &str) -> String {
    let head = match parse_definer(sql) {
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
fn definition_statement_count(object: &SchemaObject) -> usize {
    match object.kind.as_str() {
        "sequence" => 1,
        _ => object.statements.len(),
    }
}

/// Restores Sterna's session settings after an object's statements have changed them.
pub(crate) async fn restore_session_settings(session: &mut MysqlSession) -> Result<()> {
    if !session.is_alive() {
        return Ok(());
    }
    session
        .run_all(&restore_settings_sql(), limits::STATEMENT_DEADLINE_MS)
        .await?;
    Ok(())
}

fn restore_settings_sql() -> String {
    format!(
        "SET NAMES utf8mb4; SET SESSION character_set_results = NULL, time_zone = '+00:00', \
         sql_mode = '{SQL_MODE}'"
    )
}

/// Replaces a routine without losing its grants. MariaDB keeps them in `CREATE OR REPLACE`, which
/// MySQL lacks.
async fn replace_routine(
    ddl: &mut MysqlDdlSession,
    (database, name): (&str, &str),
    object: &SchemaObject,
) -> std::result::Result<(), MysqlError> {
    if ddl.session.info.mariadb {
        let statements = object
            .statements
            .iter()
            .filter(|sql| !sql.starts_with("DROP "));
        let statements = statements.map(|sql| match sql.strip_prefix("CREATE ") {
            Some(rest) => format!("CREATE OR REPLACE {rest}"),
            None => sql.clone(),
        });
        let statements = Vec::from_iter(statements);
        return run_definition(ddl, database, &statements).await;
    }
    let grants = read_grants(&mut ddl.session, database, altered_kind(object), name).await?;
    let grants = grants.unwrap_or_default();
    // Repeating the grants proves that they can be restored, before anything is dropped.
    ddl.run_ddl_together(&grants).await?;
    tracing::info!(routine = %object.name, ?grants, "replacing a routine");
    let replacement = async {
        run_definition(ddl, database, &object.statements).await?;
        let restored = restore_session_settings(&mut ddl.session).await;
        restored.map_err(|error| MysqlError { number: 0, error })?;
        ddl.run_ddl_together(&grants).await
    };
    replacement.await.map_err(|mut failed: MysqlError| {
        failed.error.failure.fixes.extend_from_slice(&grants);
        failed
    })
}

/// Makes a `CREATE EVENT` statement create an enabled event in the stopped state, from which a cutover
/// or the job's completion may start it. Returns other statements unchanged.
fn stopped_event(sql: &str) -> String {
    let is_event = parse_definer(sql)
        .is_some_and(|(_, clause)| sql[clause.end..].trim_start().starts_with("EVENT "));
    let stopped = sql
        .split_once(" PRESERVE ")
        .filter(|_| is_event)
        .and_then(|(head, rest)| {
            let rest = rest
                .strip_prefix("ENABLE ")
                .or(rest.strip_prefix("DISABLE ON REPLICA "))?;
            Some(format!("{head} PRESERVE DISABLE ON SLAVE {rest}"))
        });
    stopped.unwrap_or_else(|| sql.to_owned())
}

/// Runs the statements of an object in `database`, with a definer that the target accepts.
pub(super) async fn run_definition(
    ddl: &mut MysqlDdlSession,
    database: &str,
    statements: &[String],
) -> std::result::Result<(), MysqlError> {
    for statement in statements {
        let statement = adapt_statement(ddl, database, statement).await?;
        match (ddl.run_ddl(&statement).await, parse_definer(&statement)) {
            // Managed services do not grant the privilege to set another account as the definer.
            (Err(failed), Some((account, clause))) if failed.number == SPECIFIC_ACCESS_DENIED => {
                ddl.run_ddl(&without_definer(&statement, clause)).await?;
                ddl.definers.insert(account.to_owned(), false);
            }
            (created, _) => created?,
        }
    }
    Ok(())
}

/// Runs the statements of several objects, and returns how many of the first objects are complete.
/// [`run_definition`] corrects or reports the next one.
pub(super) async fn run_pipelined(
    ddl: &mut MysqlDdlSession,
    pipeline: &mut DdlPipeline,
    database: &str,
    definitions: &[Vec<String>],
) -> Result<usize> {
    let setup = format!("{}; USE {}", restore_settings_sql(), quote_ident(database));
    let mut adapted = Vec::new();
    for statements in definitions {
        let mut definition = vec![setup.clone()];
        for statement in statements {
            definition.push(adapt_statement(ddl, database, statement).await?);
        }
        adapted.push(definition);
    }
    pipeline.run(ddl, &adapted).await
}

/// Adapts a statement to the target. If the target does not accept its definer, removes `DEFINER` and
/// uses `SQL SECURITY INVOKER`, because Sterna's account may have far more privileges than the
/// original definer.
async fn adapt_statement(
    ddl: &mut MysqlDdlSession,
    database: &str,
    statement: &str,
) -> std::result::Result<String, MysqlError> {
    let statement = database_name_rewrite::fill_placeholder(&stopped_event(statement), database);
    let Some((account, clause)) = parse_definer(&statement) else {
        return Ok(statement);
    };
    let is_accepted = match ddl.definers.get(account).copied() {
        Some(is_accepted) => is_accepted,
        None => account_exists(&mut ddl.session, account).await?,
    };
    ddl.definers.insert(account.to_owned(), is_accepted);
    Ok(if is_accepted {
        statement
    } else {
        without_definer(&statement, clause)
    })
}

/// Returns whether the server is known to have `account`, which is quoted as in a `DEFINER` clause.
pub(crate) async fn account_exists(
    session: &mut MysqlSession,
    account: &str,
) -> std::result::Result<bool, MysqlError> {
    let (user, length) = parse_quoted(account.as_bytes());
    let (host, _) = parse_quoted(account[length..].trim_start_matches('@').as_bytes());
    let (user, host) = (
        String::from_utf8_lossy(&user),
        String::from_utf8_lossy(&host),
    );
    let sql = format!(
        "SELECT COUNT(*) FROM mysql.user WHERE user = {} AND host = {}",
        text_literal(&user),
        text_literal(&host)
    );
    Ok(match session.query_value(&sql).await {
        Ok(count) => count.as_deref() != Some("0"),
        // Without access to `mysql.user`, only the current account is known to exist.
        Err(failed) if failed.number != 0 => {
            let me = session.query_value("SELECT CURRENT_USER()").await?;
            me == Some(format!("{user}@{host}"))
        }
        Err(failed) => return Err(failed),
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
        format!("{head}{}", routine_with_invoker(tail))
    }
}

/// Inserts `SQL SECURITY INVOKER` after the name of a package.
fn package_with_invoker(package: &str) -> String {
    let open = package.find(['`', '"']).unwrap_or(package.len());
    let (_, length) = parse_quoted(&package.as_bytes()[open..]);
    let (name, rest) = package.split_at(open + length);
    if rest.trim_start().starts_with("SQL SECURITY INVOKER") {
        return package.to_owned();
    }
    format!("{name} SQL SECURITY INVOKER{rest}")
}

/// Inserts `SQL SECURITY INVOKER` after a routine's parameter list and, for a function, its return
/// type.
fn routine_with_invoker(routine: &str) -> String {
    let Some(close) = parameter_list_end(routine) else {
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
fn parameter_list_end(routine: &str) -> Option<usize> {
    let syntax = Syntax {
        backslash_escapes: false,
        ..Engine::Mysql.syntax()
    };
    Some(syntax.parenthesized(routine)?.end)
}

fn with_object_context(mut failed: MysqlError, object: &SchemaObject) -> MysqlError {
    let what = &mut failed.error.failure.what;
    *what = format!("{} {}: {what}", object.kind, object.name);
    failed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_definer_sets_invoker_security() {
        let bare = |sql: &str| without_definer(sql, parse_definer(sql).expect("there").1);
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
