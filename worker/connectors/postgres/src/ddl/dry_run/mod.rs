//! Tests a plan's DDL on the target by creating its tables, keys and objects, without rows, in one
//! transaction that is rolled back.

mod function_search_path;
pub(crate) mod restricted_objects;

use common::plan::foreign_keys::ParentSet;
use common::plan::{Plan, TablePlan};
use common::schema::table_hierarchy::TableHierarchy;
use common::schema::{Engine, ObjectStage, SchemaObject, TableSchema};
use connector_base::{DdlDryRunResult, LeaseCheck, RejectedDefinition, Result, Role};

use super::create_objects::{
    ExistingObjects, is_missing_dependency, object_key, read_existing_objects,
};
use super::{DDL_SETTINGS, DdlSession, schema_order, sql_builder};
use crate::connection::quote::ident;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::ddl::initial_privileges::InitialPrivileges;
use crate::error::{PgError, UNDEFINED_TABLE};

/// Query that tests whether the server's lock table is half full. The dry run holds a lock on every
/// object that it creates, and all sessions share that table.
const LOCK_TABLE_HALF_FULL: &str = "SELECT (2 * count(*) > current_setting('max_locks_per_transaction')::int * \
     current_setting('max_connections')::int)::text FROM pg_catalog.pg_locks";
/// Number of statements that are sent together, between checks of the lock table.
const LOCK_CHECK_INTERVAL: usize = 40;

/// One DDL statement of the dry run.
#[derive(Clone)]
struct DryRunStep {
    /// The table or object that the user can exclude if the statement is rejected.
    name: String,
    description: String,
    sql: String,
    /// True if the job can continue when this statement fails.
    optional: bool,
}

/// Runs the plan's DDL in a transaction that is rolled back, and returns the rejected definitions.
/// Returns `None` if the dry run would involve existing tables. Implements
/// `TargetSchema::rehearse`.
pub(crate) async fn dry_run_ddl(host: &PgEndpoint, plan: &Plan) -> Result<Option<DdlDryRunResult>> {
    let mut session = host.open_new(Role::Target, PgPurpose::Ddl).await?;
    // The dry run would lock existing tables and scan them for every index.
    if has_existing_table(&mut session, host, plan).await? {
        return Ok(None);
    }
    let same_engine = plan.source.engine == Engine::Postgres;
    if same_engine && has_unplanned_parents(plan) {
        return Ok(None);
    }
    let existing = read_existing_objects(&mut session, &plan.objects).await?;
    session.run(DDL_SETTINGS).await?;
    session.run("BEGIN READ WRITE; SAVEPOINT steps").await?;
    let mut ddl = DdlSession {
        session,
        privileges: InitialPrivileges::new(host),
        lease: LeaseCheck::always(),
        schema: host.schema.clone(),
        same_engine,
    };
    let (left, untried) =
        run_with_retries(&mut ddl, plan_steps(plan, &existing, &host.schema)).await?;
    let is_created = |object: &&SchemaObject| {
        object.kind == "function" && !existing.contains_key(&object_key(object))
    };
    let functions = plan.objects.iter().filter(is_created);
    let functions = Vec::from_iter(functions.map(|function| function.name.as_str()));
    let mut result = classify_failures(left, untried);
    // After an incomplete dry run, a function could fail only because an object is missing.
    if result.untried.is_none() && !functions.is_empty() {
        result.refused.extend(
            function_search_path::find_search_path_failures(&mut ddl, plan, &functions).await?,
        );
    }
    ddl.session.run("ROLLBACK").await?;
    Ok(Some(result))
}

/// Joins the catalog by name, because `to_regclass` fails in a schema that the role cannot use.
async fn has_existing_table(
    session: &mut PgSession,
    host: &PgEndpoint,
    plan: &Plan,
) -> Result<bool> {
    let (mut schemas, mut names) = (Vec::new(), Vec::new());
    for TablePlan { target, .. } in &plan.tables {
        schemas.push(host.schema_of(target.schema.as_deref()).to_owned());
        names.push(target.name.clone());
    }
    let sql = format!(
        "SELECT 1::text FROM unnest({}, {}) u(nspname, relname) JOIN pg_catalog.pg_namespace n ON \
         n.nspname = u.nspname::name JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND \
         c.relname = u.relname::name WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') LIMIT 1",
        sql_builder::text_array(&schemas),
        sql_builder::text_array(&names)
    );
    Ok(session.scalar(&sql).await?.is_some())
}

fn has_unplanned_parents(plan: &Plan) -> bool {
    let tables: Vec<&TableSchema> = plan.tables.iter().map(|table| &table.source).collect();
    let hierarchy = TableHierarchy::new(Engine::Postgres, tables.iter().copied());
    tables.iter().enumerate().any(|(at, table)| {
        let lineage = Engine::Postgres.dialect().kin(table);
        lineage.is_some_and(|lineage| lineage.parents.len() > hierarchy.above(at).count())
    })
}

fn plan_steps(plan: &Plan, existing: &ExistingObjects, default_schema: &str) -> Vec<DryRunStep> {
    let same_engine = plan.source.engine == Engine::Postgres;
    // Skip data-changing statements: sequence values are not rolled back, and refreshing a
    // materialized view can have side effects.
    let is_tried =
        |object: &&SchemaObject| !object.is_state() && !existing.contains_key(&object_key(object));
    let mut ordered = plan.objects.clone();
    let schemas =
        schema_order::early_schemas(&plan.tables, &mut ordered, default_schema).into_iter();
    let objects = |stage: ObjectStage| {
        let objects = ordered.iter().filter(is_tried);
        let objects = objects.filter(move |object| object.stage == stage);
        objects.map(|object| DryRunStep {
            name: object.title(),
            description: object.title(),
            sql: sql_builder::object_script(object),
            optional: object.optional,
        })
    };
    let mut steps = Vec::from_iter(schemas.map(|schema| DryRunStep {
        name: format!("schema {schema}"),
        description: String::new(),
        sql: format!("CREATE SCHEMA IF NOT EXISTS {}", ident(&schema)),
        // A user who cannot create the schema may still be able to use it.
        optional: true,
    }));
    steps.extend(objects(ObjectStage::BeforeTables));
    let create = |table| {
        table_step(
            table,
            "table",
            super::required_types::preamble(table)
                + sql_builder::create_table_sql(table, default_schema).as_str(),
        )
    };
    // Create table partitions first: one attached after its parent is indexed would get an index
    // automatically.
    let members = plan
        .tables
        .iter()
        .filter(|planned| planned.target.member.is_some());
    steps.extend(members.map(create));
    for table in &plan.tables {
        steps.extend(table.target.member.is_none().then(|| create(table)));
        let key = sql_builder::add_primary_key_sql(table, default_schema);
        steps.extend(key.map(|sql| table_step(table, "primary key of", sql)));
        for ddl in sql_builder::index_statements(table, same_engine, default_schema) {
            let index = format!("index {} of", ddl.name);
            steps.push(table_step(table, &index, ddl.create));
        }
    }
    for table in &plan.tables {
        for ddl in sql_builder::index_statements(table, same_engine, default_schema) {
            let index = format!("index {} of", ddl.name);
            steps.extend(ddl.attach.map(|sql| table_step(table, &index, sql)));
        }
    }
    // Any other key would lock a table that applications may be using.
    let own = ParentSet::of(plan.tables.iter().map(|table| &table.target));
    for table in &plan.tables {
        let statements = sql_builder::foreign_key_statements(table, same_engine, default_schema);
        let keys = table.target.foreign_keys.iter().zip(statements);
        for (_, (name, sql)) in keys.filter(|(key, _)| own.has_parent_of(key)) {
            steps.push(table_step(table, &format!("foreign key {name} of"), sql));
        }
    }
    steps.extend(objects(ObjectStage::AfterData));
    steps
}

fn table_step(table: &TablePlan, part: &str, sql: String) -> DryRunStep {
    let name = table.source.full_name();
    DryRunStep {
        description: format!("{part} {name}"),
        name,
        sql,
        optional: false,
    }
}

/// Runs the steps, retrying failures until a pass makes no progress. Returns the remaining failures
/// and, if the run stopped early, the reason.
async fn run_with_retries(
    ddl: &mut DdlSession,
    mut pending: Vec<DryRunStep>,
) -> Result<(Vec<(DryRunStep, PgError)>, Option<&'static str>)> {
    loop {
        let (before, mut left) = (pending.len(), Vec::new());
        for (index, steps) in pending.chunks(LOCK_CHECK_INTERVAL).enumerate() {
            if index > 0
                && ddl.session.scalar(LOCK_TABLE_HALF_FULL).await?.as_deref() == Some("true")
            {
                let why = "max_locks_per_transaction is too low to create all objects in one \
                     transaction";
                return Ok((left, Some(why)));
            }
            if try_steps(ddl, steps).await?.is_none() {
                continue;
            }
            for step in steps {
                let failed = try_steps(ddl, std::slice::from_ref(step)).await?;
                left.extend(failed.map(|failed| (step.clone(), failed)));
            }
        }
        if left.is_empty() || left.len() == before {
            return Ok((left, None));
        }
        pending = left.into_iter().map(|(step, _)| step).collect();
    }
}

/// Runs steps in one round trip. If the server rejects one, undoes all and returns the error.
async fn try_steps(ddl: &mut DdlSession, steps: &[DryRunStep]) -> Result<Option<PgError>> {
    let script = Vec::from_iter(steps.iter().map(|step| step.sql.as_str())).join(";\n");
    // The savepoint for the next call is set here, because a syntax error rejects a whole script.
    match ddl
        .execute(&format!("{script};\nRELEASE steps; SAVEPOINT steps"))
        .await
    {
        Ok(()) => Ok(None),
        Err(failed) if failed.is_fatal() => Err(failed.into()),
        Err(failed) => {
            ddl.session.run("ROLLBACK TO steps").await?;
            Ok(Some(failed))
        }
    }
}

/// Keeps only the failures that would certainly recur in the real job, so that a valid job is never
/// rejected.
fn classify_failures(
    mut left: Vec<(DryRunStep, PgError)>,
    mut untried: Option<&'static str>,
) -> DdlDryRunResult {
    left.retain(|(step, _)| !step.optional);
    let all = left.len();
    left.retain(|(_, failed)| is_definition_error(&failed.sqlstate));
    if left.len() < all {
        untried = untried.or(Some(
            "some statements failed for reasons unrelated to their definition",
        ));
    }
    if untried.is_some() {
        // The missing dependency may be one of the untested objects.
        left.retain(|(_, failed)| !is_missing_dependency(&failed.sqlstate));
    }
    let lacks_table = |failed: &PgError| failed.sqlstate == UNDEFINED_TABLE;
    if !left.iter().all(|(_, failed)| lacks_table(failed)) {
        // Missing-table errors are only a consequence of the other failures.
        left.retain(|(_, failed)| !lacks_table(failed));
    }
    let refused = |(step, failed): (DryRunStep, PgError)| {
        RejectedDefinition::new(step.name, &step.description, failed.error)
    };
    DdlDryRunResult {
        refused: left.into_iter().map(refused).collect(),
        untried,
    }
}

/// Returns whether a SQLSTATE indicates an invalid or unsupported definition. Missing privileges
/// and duplicate names are left to other checks.
fn is_definition_error(sqlstate: &str) -> bool {
    const REPORTED_ELSEWHERE: [&str; 5] = ["42501", "42710", "42723", "42P06", "42P07"];
    let classes = ["0A", "22", "42", "54", "55000"];
    classes.iter().any(|class| sqlstate.starts_with(class))
        && !REPORTED_ELSEWHERE.contains(&sqlstate)
}
