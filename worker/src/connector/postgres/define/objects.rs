//! Creates schema objects such as types, functions and views, together with the tables, in
//! dependency order. An object that fails on a missing dependency is retried after the others,
//! until a pass makes no progress. An existing object must match the plan.

use std::collections::{BTreeMap, BTreeSet};

use common::code::{Code, ErrorClass};
use common::fault::Fault;
use common::job::{JobSpec, TargetMode};
use common::plan::TablePlan;
use common::schema::{Engine, ObjectStage, SchemaObject};

use super::super::beside::{BOUNDS, bounds};
use super::super::ddl;
use super::super::labels;
use super::super::objects;
use super::super::quote::text;
use super::super::session::Session;
use super::{Made, Target, create_table, outdated, values};
use crate::connector::replaced::{self, Namesake, refuse_namesakes};
use crate::connector::{DefineWork, Error, Result, at_target};
use crate::faults;

/// A table or other schema object to create.
enum Item<'a> {
    Object(&'a SchemaObject),
    Table(&'a TablePlan),
}

/// The DDL of the objects that exist on the target, keyed by kind and name.
pub type There = BTreeMap<(String, String), Vec<String>>;

/// Creates the tables and the objects on which they depend.
pub async fn with_tables(at: &mut Target, work: &DefineWork) -> Result<()> {
    let mut there = there_for(&mut at.session, &work.spec, &work.objects).await?;
    if work.spec.reload.is_some() {
        follow_labels(at, work, &mut there).await?;
        take_as_they_are(at, work, &mut there).await?;
    }
    let before = of_stage(work, ObjectStage::BeforeTables).map(Item::Object);
    let items = before.chain(work.tables.iter().map(Item::Table)).collect();
    let mode = Some(work.spec.target_mode);
    let left = until_no_progress(at, mode, items, &there).await?;
    // Failed objects are retried only if an objects task follows. For a reload, the parent job
    // creates them.
    let has_later =
        of_stage(work, ObjectStage::AfterData).next().is_some() || work.spec.reload.is_some();
    for (item, error) in left {
        match item {
            // A routine may depend on a view, which is created after the copy.
            Item::Object(object) if object.optional || (has_later && may_come_later(object)) => {}
            _ => return Err(error),
        }
    }
    if work.spec.reload.is_some() {
        for copy in &work.tables {
            keep_bounds(at, copy).await;
        }
    }
    Ok(())
}

/// Accepts existing objects during a reload even if the source has changed them since the initial
/// copy. An outdated type is renamed so that the new one can be created; other objects are updated
/// or reported when the job ends.
async fn take_as_they_are(at: &mut Target, work: &DefineWork, there: &mut There) -> Result<()> {
    for object in of_stage(work, ObjectStage::BeforeTables) {
        let Some(found) = there.get_mut(&key(object)) else {
            continue;
        };
        let is_replaced = object.kind == "type" && found.first() != object.statements.first();
        found.clone_from(&object.statements);
        if is_replaced && outdated::make_way(at, object, &work.tables).await? {
            there.remove(&key(object));
        }
    }
    Ok(())
}

/// Updates existing enum types with the values that were added or renamed on the source since the
/// initial copy.
async fn follow_labels(at: &mut Target, work: &DefineWork, there: &mut There) -> Result<()> {
    for object in work.objects.iter().filter(|object| object.kind == "type") {
        let Some(found) = there.get_mut(&key(object)) else {
            continue;
        };
        let (Some(before), Some(now)) = (found.first(), object.statements.first()) else {
            continue;
        };
        if before == now {
            continue;
        }
        if let Some(statements) = labels::change(before, now) {
            for statement in &statements {
                at.change(statement).await?;
            }
            found[0].clone_from(now);
        }
    }
    Ok(())
}

/// Fails if a planned object conflicts with an existing one or needs a missing role, so that the
/// problem is found before the target is modified. Returns the existing objects.
pub async fn refuse_others(
    session: &mut Session,
    spec: &JobSpec,
    objects: &[SchemaObject],
) -> Result<There> {
    // With --grants, the job creates the roles itself.
    if !spec.grants {
        refuse_roles(session, objects).await?;
    }
    if spec.reload.is_none() {
        refuse_namesakes(&namesakes(session, objects).await?)?;
    }
    let there = there_for(session, spec, objects).await?;
    // During a reload, enum types may have gained values since the parent job created them.
    let is_asked =
        |object: &&SchemaObject| spec.reload.is_none() || object.stage == ObjectStage::AfterData;
    for object in objects.iter().filter(is_asked) {
        state_of(object, &there, Some(spec.target_mode))?;
    }
    Ok(there)
}

/// Returns the target relations that have the name of a planned object of a different kind. Tables,
/// views and sequences share one namespace.
async fn namesakes<'a>(
    session: &mut Session,
    objects: &'a [SchemaObject],
) -> Result<Vec<Namesake<'a>>> {
    let relations = replaced::relations(objects);
    if relations.is_empty() {
        return Ok(Vec::new());
    }
    let sql = "SELECT c.oid::regclass::text, o.type, o.identity FROM pg_catalog.pg_class c, \
               pg_catalog.pg_identify_object(c.tableoid, c.oid, 0) o WHERE c.relkind IN ('r', 'p', 'f', 'v', 'm', 'S')";
    let rows = session.rows(sql).await?;
    let removal = |kind: &str, name: &str| format!("DROP {kind} {name} CASCADE");
    Ok(replaced::namesakes(&relations, &rows, removal))
}

/// Fails if a policy names a role that the target lacks. Roles belong to the cluster, so they are
/// not copied with the database.
async fn refuse_roles(session: &mut Session, objects: &[SchemaObject]) -> Result<()> {
    let policies = objects.iter().filter(|object| object.kind == "policy");
    let named: BTreeSet<&str> = policies.flat_map(roles).collect();
    let mut missing = Vec::new();
    for role in named {
        let there = format!("SELECT pg_catalog.to_regrole({})::text", text(role));
        if session.cell(&there).await?.is_none() {
            missing.push(role);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let what = format!(
        "row-level security policies refer to roles that do not exist on the target: {}",
        missing.join(", ")
    );
    let mut error = Error::permanent(Code::CheckFound, what);
    let fixes = missing.iter().map(|role| format!("CREATE ROLE {role}"));
    error.failure.fixes.extend(fixes);
    Err(error)
}

/// Extracts the role names from `CREATE POLICY … AS … FOR … TO a, "b" USING (…)`, the format that
/// catalog inspection generates.
fn roles(policy: &SchemaObject) -> Vec<&str> {
    let create = policy.statements.first().map_or("", String::as_str);
    let kinds = [" AS PERMISSIVE FOR ", " AS RESTRICTIVE FOR "];
    let rest = kinds.iter().find_map(|kind| create.split_once(kind));
    let Some((_, list)) = rest.and_then(|(_, rest)| rest.split_once(" TO ")) else {
        return Vec::new();
    };
    let ends = [" USING (", " WITH CHECK ("];
    let end = ends.iter().filter_map(|end| list.find(end)).min();
    let list = &list[..end.unwrap_or(list.len())];
    list.split(", ").filter(|role| *role != "PUBLIC").collect()
}

/// Creates the post-data objects, and any earlier objects that were postponed because they depend
/// on them.
pub async fn after_data(at: &mut Target, work: &DefineWork) -> Result<()> {
    let mut there = there(&mut at.session, &work.objects).await?;
    follow_labels(at, work, &mut there).await?;
    let late = of_stage(work, ObjectStage::BeforeTables).filter(|object| may_come_later(object));
    let suited = values::suited(at, work).await?;
    let all = late.chain(
        suited
            .iter()
            .filter(|object| object.stage == ObjectStage::AfterData),
    );
    let items = all.map(Item::Object).collect();
    let left = until_no_progress(at, None, items, &there).await?;
    let is_needed =
        |(item, _): &(Item<'_>, Error)| !matches!(item, Item::Object(object) if object.optional);
    match left.into_iter().find(is_needed) {
        Some((_, error)) => Err(error),
        None => Ok(()),
    }
}

/// Creates objects that an index may depend on, such as extensions, and that were added to the
/// source after the tables were created. Returns `false` if there are none.
pub async fn for_indexes(at: &mut Target, work: &DefineWork) -> Result<bool> {
    const NAMED: [&str; 10] = [
        "schema",
        "extension",
        "collation",
        "text search dictionary",
        "text search configuration",
        "type",
        "domain",
        "function",
        "operator",
        "cast",
    ];
    let came = |object: &&SchemaObject| object.optional && NAMED.contains(&object.kind.as_str());
    let items: Vec<Item<'_>> = work.objects.iter().filter(came).map(Item::Object).collect();
    if items.is_empty() {
        return Ok(false);
    }
    let there = there(&mut at.session, &work.objects).await?;
    until_no_progress(at, None, items, &there).await?;
    Ok(true)
}

fn of_stage(work: &DefineWork, stage: ObjectStage) -> impl Iterator<Item = &SchemaObject> {
    let objects = work.objects.iter();
    objects.filter(move |object| object.stage == stage)
}

fn may_come_later(object: &SchemaObject) -> bool {
    matches!(
        object.kind.as_str(),
        "function" | "procedure" | "aggregate" | "operator" | "cast"
    )
}

pub fn key(object: &SchemaObject) -> (String, String) {
    (object.kind.clone(), object.name.clone())
}

pub async fn there(session: &mut Session, wanted: &[SchemaObject]) -> Result<There> {
    if wanted.is_empty() {
        return Ok(There::new());
    }
    let found = objects::read(session).await?;
    let found = found.into_iter().map(|found| found.object);
    Ok(found.map(|o| (key(&o), o.statements)).collect())
}

/// Reads the existing objects, treating those that the job does not manage
/// ([`JobSpec::leaves_alone`]) as matching the plan.
async fn there_for(
    session: &mut Session,
    spec: &JobSpec,
    wanted: &[SchemaObject],
) -> Result<There> {
    let mut there = there(session, wanted).await?;
    for object in wanted.iter().filter(|object| spec.leaves_alone(object)) {
        if let Some(found) = there.get_mut(&key(object)) {
            found.clone_from(&object.statements);
        }
    }
    Ok(there)
}

/// The state of a planned object on the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stands {
    Absent,
    AsPlanned,
    /// The object exists with a different definition and must be replaced.
    Otherwise,
}

/// Compares a planned object with the target. If `mode` is `None`, any existing object counts as
/// matching: the create task checked it or an earlier attempt created it, and another server
/// version may format its DDL differently.
fn state_of(object: &SchemaObject, there: &There, mode: Option<TargetMode>) -> Result<Stands> {
    // An object without undo statements is a setting, and is always applied again.
    let found = there.get(&key(object)).filter(|_| !object.undo.is_empty());
    match (found, mode) {
        (None, _) => Ok(Stands::Absent),
        (Some(_), None) => Ok(Stands::AsPlanned),
        (Some(statements), _) if is_same(statements, &object.statements) => Ok(Stands::AsPlanned),
        (Some(_), Some(TargetMode::Recreate)) => Ok(Stands::Otherwise),
        (Some(_), Some(_)) => {
            let what = format!(
                "{} {} already exists on the target with a different definition",
                object.kind, object.name
            );
            let mut error = Error::permanent(Code::TargetDiffers, what);
            let drop = at_target(object.undo.join("; "));
            error.failure.fixes.push(drop);
            Err(error)
        }
    }
}

/// Returns whether two statement lists define the same object, ignoring formatting differences
/// between server versions.
pub fn is_same(one: &[String], two: &[String]) -> bool {
    let dialect = Engine::Postgres.dialect();
    one == two || dialect.is_respelled(&one.join(";"), &two.join(";"))
}

async fn until_no_progress<'a>(
    at: &mut Target,
    mode: Option<TargetMode>,
    items: Vec<Item<'a>>,
    there: &There,
) -> Result<Vec<(Item<'a>, Error)>> {
    // Select the fault point by task rather than by object, because functions are created in both
    // stages.
    let midway = match mode {
        Some(_) => Fault::CreateMidway,
        None => Fault::ObjectsMidway,
    };
    let mut pending = items;
    loop {
        let before = pending.len();
        let mut left = Vec::new();
        for item in pending {
            let made = match &item {
                Item::Table(table) => create_table(at, table, mode.unwrap_or_default()).await,
                Item::Object(object) => {
                    let stands = state_of(object, there, mode)?;
                    make(at, object, stands).await
                }
            };
            match made? {
                Made::Done => faults::point(midway).await?,
                Made::Later(error) => left.push((item, error)),
            }
        }
        if left.is_empty() || left.len() == before {
            return Ok(left);
        }
        pending = left.into_iter().map(|(item, _)| item).collect();
    }
}

async fn make(at: &mut Target, object: &SchemaObject, stands: Stands) -> Result<Made> {
    match stands {
        Stands::AsPlanned => return Ok(Made::Done),
        Stands::Otherwise => undo(at, object).await?,
        Stands::Absent => {}
    }
    let made = attempt(at, &ddl::together(object)).await;
    let named = |mut error: Error| {
        let what = &mut error.failure.what;
        *what = format!("{} {}: {what}", object.kind, object.name);
        error
    };
    match made {
        Ok(Made::Later(error)) => Ok(Made::Later(named(error))),
        Err(error) if object.optional && error.class == ErrorClass::Permanent => {
            Ok(Made::Later(named(error)))
        }
        Err(error) => Err(named(error)),
        done => done,
    }
}

async fn undo(at: &mut Target, object: &SchemaObject) -> Result<()> {
    for statement in &object.undo {
        at.change(statement).await?;
    }
    Ok(())
}

/// Runs DDL, reporting a missing dependency as a retryable outcome instead of an error.
pub async fn attempt(at: &mut Target, sql: &str) -> Result<Made> {
    match at.change(sql).await {
        Ok(()) => Ok(Made::Done),
        Err(failed) if is_early(&failed.sqlstate) => Ok(Made::Later(failed.error)),
        Err(failed) => Err(failed.into()),
    }
}

/// Returns whether a SQLSTATE indicates that a dependency is missing or not ready yet.
pub fn is_early(sqlstate: &str) -> bool {
    matches!(
        sqlstate,
        // Undefined schema, table, object, function or column; an unpopulated materialized view; a
        // shell type.
        "3F000" | "42P01" | "42704" | "42883" | "42703" | "55000" | "42P16" | "42809" | "42P17"
    )
}

/// Adds the partition bounds as a CHECK constraint to an empty staging table, so that ATTACH
/// PARTITION can skip its table scan during the swap. A failure is ignored, because it only brings
/// back that scan.
async fn keep_bounds(at: &mut Target, copy: &TablePlan) {
    let place = bounds(copy);
    // The bounds of a default partition depend on all other partitions.
    let Some((partition, bounds)) = place.filter(|(_, bounds)| *bounds != "DEFAULT") else {
        return;
    };
    let sql = format!(
        "SELECT pg_get_partition_constraintdef(oid) FROM pg_catalog.pg_class WHERE oid = to_regclass({}) AND \
         pg_get_expr(relpartbound, oid) = {}",
        text(partition),
        text(bounds)
    );
    if let Ok(Some(check)) = at.session.cell(&sql).await {
        let copy = ddl::name(&copy.target, &at.schema);
        let add = format!("ALTER TABLE {copy} ADD CONSTRAINT {BOUNDS} CHECK ({check})");
        if let Err(failed) = at.change(&add).await {
            tracing::debug!(%copy, error = %failed.error, "cannot add the bounds constraint to the staging table; ATTACH PARTITION will \
                 scan it instead");
        }
    }
}
