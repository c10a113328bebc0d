//! Tests a plan's DDL on the target by creating its tables, keys and objects, without rows, in one
//! transaction that is rolled back.

use common::family::Family;
use common::plan::{Plan, TablePlan};
use common::schema::{Engine, ObjectStage, SchemaObject, TableSchema};

use super::super::ddl;
use super::super::error::{Failed, UNDEFINED_TABLE};
use super::super::quote::ident;
use super::super::session::{Duty, Host};
use super::objects::{There, is_early, key, there};
use super::{SETTINGS, Target, occupied, unqualified};
use crate::connector::{Current, Occupied, Refused, Rehearsed, Result, Role};

/// Query that tests whether the server's lock table is half full. The dry run holds a lock on every
/// object that it creates, and all sessions share that table.
const HAS_HALF_OF_ALL_LOCKS: &str = "SELECT (2 * count(*) > current_setting('max_locks_per_transaction')::int * \
     current_setting('max_connections')::int)::text FROM pg_catalog.pg_locks";
/// Number of statements between checks of the lock table.
const ASKED_EVERY: usize = 40;

/// One DDL statement of the dry run.
struct Step {
    /// The table or object that the user can exclude if the statement is rejected.
    name: String,
    about: String,
    sql: String,
    /// True if the job can continue when this statement fails.
    optional: bool,
}

/// Runs the plan's DDL in a transaction that is rolled back, and returns the rejected definitions.
/// Returns `None` if the dry run would involve existing tables. Implements `Writable::rehearse`.
pub async fn run(host: &Host, plan: &Plan) -> Result<Option<Rehearsed>> {
    let mut session = host.open_new(Role::Target, Duty::Define).await?;
    // The dry run would lock existing tables and scan them for every index.
    for table in &plan.tables {
        if occupied(&mut session, host, &table.target.place()).await? != Occupied::Absent {
            return Ok(None);
        }
    }
    let same_engine = plan.source.engine == Engine::Postgres;
    if same_engine && has_parents_there(plan) {
        return Ok(None);
    }
    let there = there(&mut session, &plan.objects).await?;
    session.run(SETTINGS).await?;
    session.run("BEGIN READ WRITE").await?;
    let mut at = Target {
        session,
        current: Current::always(),
        schema: host.schema.clone(),
        same_engine,
    };
    let (left, untried) = until_no_progress(&mut at, steps(plan, &there, &host.schema)).await?;
    let is_made = |one: &&SchemaObject| one.kind == "function" && !there.contains_key(&key(one));
    let made = plan.objects.iter().filter(is_made);
    let made = Vec::from_iter(made.map(|function| function.name.as_str()));
    let mut rehearsed = judged(left, untried);
    // After an incomplete dry run, a function could fail only because an object is missing.
    if rehearsed.untried.is_none() && !made.is_empty() {
        rehearsed
            .refused
            .extend(unqualified::refused(&mut at, plan, &made).await?);
    }
    at.session.run("ROLLBACK").await?;
    Ok(Some(rehearsed))
}

fn has_parents_there(plan: &Plan) -> bool {
    let tables: Vec<&TableSchema> = plan.tables.iter().map(|table| &table.source).collect();
    let family = Family::new(Engine::Postgres, tables.iter().copied());
    tables.iter().enumerate().any(|(at, table)| {
        let kin = Engine::Postgres.dialect().kin(table);
        kin.is_some_and(|kin| kin.parents.len() > family.above(at).count())
    })
}

fn steps(plan: &Plan, there: &There, home: &str) -> Vec<Step> {
    let same_engine = plan.source.engine == Engine::Postgres;
    // Skip data-changing statements: sequence values are not rolled back, and refreshing a
    // materialized view can have side effects.
    let is_tried = |object: &&SchemaObject| !object.is_state() && !there.contains_key(&key(object));
    let objects = |stage: ObjectStage| {
        let objects = plan.objects.iter().filter(is_tried);
        let objects = objects.filter(move |object| object.stage == stage);
        objects.map(|object| Step {
            name: object.title(),
            about: object.title(),
            sql: ddl::together(object),
            optional: object.optional,
        })
    };
    let schemas = ddl::schemas(&plan.tables, home).into_iter();
    let mut steps = Vec::from_iter(schemas.map(|schema| Step {
        name: format!("schema {schema}"),
        about: String::new(),
        sql: format!("CREATE SCHEMA IF NOT EXISTS {}", ident(&schema)),
        // A user who cannot create the schema may still be able to use it.
        optional: true,
    }));
    steps.extend(objects(ObjectStage::BeforeTables));
    let create = |table| of_table(table, "table", ddl::create(table, home));
    // Create table partitions first: one attached after its parent is indexed would get an index
    // automatically.
    let members = plan.tables.iter().filter(|one| one.target.member.is_some());
    steps.extend(members.map(create));
    for table in &plan.tables {
        steps.extend(table.target.member.is_none().then(|| create(table)));
        let key = ddl::key(table, home);
        steps.extend(key.map(|sql| of_table(table, "primary key of", sql)));
        for made in ddl::indexes(table, same_engine, home) {
            let index = format!("index {} of", made.name);
            steps.push(of_table(table, &index, made.create));
        }
    }
    for table in &plan.tables {
        for made in ddl::indexes(table, same_engine, home) {
            let index = format!("index {} of", made.name);
            steps.extend(made.attach.map(|sql| of_table(table, &index, sql)));
        }
    }
    for table in &plan.tables {
        for (name, sql) in ddl::foreign_keys(table, same_engine, home) {
            steps.push(of_table(table, &format!("foreign key {name} of"), sql));
        }
    }
    steps.extend(objects(ObjectStage::AfterData));
    steps
}

fn of_table(table: &TablePlan, part: &str, sql: String) -> Step {
    let name = table.source.full_name();
    Step {
        about: format!("{part} {name}"),
        name,
        sql,
        optional: false,
    }
}

/// Runs the steps, retrying failures until a pass makes no progress. Returns the remaining failures
/// and, if the run stopped early, the reason.
async fn until_no_progress(
    at: &mut Target,
    mut pending: Vec<Step>,
) -> Result<(Vec<(Step, Failed)>, Option<&'static str>)> {
    loop {
        let (before, mut left) = (pending.len(), Vec::new());
        for (place, step) in pending.into_iter().enumerate() {
            let is_asked = (place + 1).is_multiple_of(ASKED_EVERY);
            if is_asked && at.session.cell(HAS_HALF_OF_ALL_LOCKS).await?.as_deref() == Some("true")
            {
                let why = "max_locks_per_transaction is too low to create all objects in one \
                     transaction";
                return Ok((left, Some(why)));
            }
            at.session.run("SAVEPOINT tried").await?;
            match at.change(&step.sql).await {
                Ok(()) => at.session.run("RELEASE tried").await?,
                Err(failed) if failed.is_fatal() => return Err(failed.into()),
                Err(failed) => {
                    left.push((step, failed));
                    at.session.run("ROLLBACK TO tried; RELEASE tried").await?
                }
            };
        }
        if left.is_empty() || left.len() == before {
            return Ok((left, None));
        }
        pending = left.into_iter().map(|(step, _)| step).collect();
    }
}

/// Keeps only the failures that would certainly recur in the real job, so that a valid job is never
/// rejected.
fn judged(mut left: Vec<(Step, Failed)>, mut untried: Option<&'static str>) -> Rehearsed {
    left.retain(|(step, _)| !step.optional);
    let all = left.len();
    left.retain(|(_, failed)| is_about_words(&failed.sqlstate));
    if left.len() < all {
        untried = untried.or(Some("some statements failed for reasons unrelated to their definition"));
    }
    if untried.is_some() {
        // The missing dependency may be one of the untested objects.
        left.retain(|(_, failed)| !is_early(&failed.sqlstate));
    }
    let lacks_table = |failed: &Failed| failed.sqlstate == UNDEFINED_TABLE;
    if !left.iter().all(|(_, failed)| lacks_table(failed)) {
        // Missing-table errors are only a consequence of the other failures.
        left.retain(|(_, failed)| !lacks_table(failed));
    }
    let refused =
        |(step, failed): (Step, Failed)| Refused::new(step.name, &step.about, failed.error);
    Rehearsed {
        refused: left.into_iter().map(refused).collect(),
        untried,
    }
}

/// Returns whether a SQLSTATE indicates an invalid or unsupported definition. Missing privileges
/// and duplicate names are left to other checks.
fn is_about_words(sqlstate: &str) -> bool {
    const OTHERS: [&str; 5] = ["42501", "42710", "42723", "42P06", "42P07"];
    let classes = ["0A", "22", "42", "54", "55000"];
    classes.iter().any(|class| sqlstate.starts_with(class)) && !OTHERS.contains(&sqlstate)
}
