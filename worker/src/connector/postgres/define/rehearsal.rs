//! Makes a plan's tables, keys and objects without rows, in one transaction that is rolled back.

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

/// The transaction keeps a lock on all that it makes, in memory that every session of the server needs.
const HAS_HALF_OF_ALL_LOCKS: &str = "SELECT (2 * count(*) > current_setting('max_locks_per_transaction')::int * \
     current_setting('max_connections')::int)::text FROM pg_catalog.pg_locks";
/// Statements between two such questions.
const ASKED_EVERY: usize = 40;

/// A statement to be tried.
struct Step {
    /// See [`Refused::name`].
    name: String,
    about: String,
    sql: String,
    /// The job goes on without it.
    optional: bool,
}

/// See [`crate::connector::Writable::rehearse`].
pub async fn run(host: &Host, plan: &Plan) -> Result<Option<Rehearsed>> {
    let mut session = host.open_new(Role::Target, Duty::Define).await?;
    // Tables that are there would be locked, and read for every index.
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
    // A function may fail for what wasn't made.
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
    // The value of a sequence isn't rolled back, and the query of a materialized view may do anything.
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
        // Who may not make it may use it all the same.
        optional: true,
    }));
    steps.extend(objects(ObjectStage::BeforeTables));
    let create = |table| of_table(table, "table", ddl::create(table, home));
    // A partition that came after an index of its table would get one by itself.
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

/// What fails in the end, and why not all was tried.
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

/// A job that would go well must not be refused: only what is certain counts.
fn judged(mut left: Vec<(Step, Failed)>, mut untried: Option<&'static str>) -> Rehearsed {
    left.retain(|(step, _)| !step.optional);
    let all = left.len();
    left.retain(|(_, failed)| is_about_words(&failed.sqlstate));
    if left.len() < all {
        untried = untried.or(Some("some statements failed for reasons unrelated to their definition"));
    }
    if untried.is_some() {
        // What they lack may be among the rest.
        left.retain(|(_, failed)| !is_early(&failed.sqlstate));
    }
    let lacks_table = |failed: &Failed| failed.sqlstate == UNDEFINED_TABLE;
    if !left.iter().all(|(_, failed)| lacks_table(failed)) {
        // These only follow from the others.
        left.retain(|(_, failed)| !lacks_table(failed));
    }
    let refused =
        |(step, failed): (Step, Failed)| Refused::new(step.name, &step.about, failed.error);
    Rehearsed {
        refused: left.into_iter().map(refused).collect(),
        untried,
    }
}

/// Not about rights, or names that are taken: other checks tell of these.
fn is_about_words(sqlstate: &str) -> bool {
    const OTHERS: [&str; 5] = ["42501", "42710", "42723", "42P06", "42P07"];
    let classes = ["0A", "22", "42", "54", "55000"];
    classes.iter().any(|class| sqlstate.starts_with(class)) && !OTHERS.contains(&sqlstate)
}
