//! Creates schema objects such as types, functions and views, together with the tables, in
//! dependency order. An object that fails on a missing dependency is retried after the others,
//! until a pass makes no progress. An existing object must match the plan.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::base::limits::{BATCH_TABLES_MAX, BATCH_TABLES_MIN};
use common::cdc::refresh_planned_objects::{altered_kind, is_alteration};
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::policies::{restricted_table, revealed_table};
use common::schema::{Engine, ObjectStage, SchemaObject};
use common::spec::job::{JobSpec, TargetMode};
use connector_base::shared::fault_injection;
use connector_base::shared::preflight::object_conflicts::{
    self, KindConflict, reject_kind_conflicts,
};
use connector_base::{DdlRequest, Error, Result};

use super::initial_privileges::Created;
use super::reload_staging_tables::{BOUNDS_CONSTRAINT, partition_bounds};
use super::{
    CreateOutcome, DdlSession, alter_enum, create_table, create_table_script, existing_relations,
    rename_replaced_types, sequences_after_copy, sql_builder,
};
use crate::catalog::objects;
use crate::connection::quote::quote_literal;
use crate::connection::session::PgSession;

/// A table or other schema object to create.
#[derive(Clone, Copy)]
enum CreateItem<'a> {
    Object(&'a SchemaObject),
    Table(&'a TablePlan),
}

/// The DDL of the objects that exist on the target, keyed by kind and name.
pub(crate) type ExistingObjects = BTreeMap<(String, String), Vec<String>>;

/// Creates `tables` and the objects on which the job's tables depend.
pub(crate) async fn create_tables_and_dependencies<'a>(
    ddl: &mut DdlSession,
    work: &'a DdlRequest,
    tables: Vec<&'a TablePlan>,
) -> Result<()> {
    let mut existing =
        existing_objects_for_job(&mut ddl.session, &work.spec, &work.objects).await?;
    if work.spec.is_reload() {
        sync_enum_values(ddl, work, &mut existing, true).await?;
        accept_changed_objects(ddl, work, &mut existing).await?;
    } else if work.spec.adopt {
        // A rename would change rows before the adoption's safeguards have passed.
        sync_enum_values(ddl, work, &mut existing, false).await?;
    }
    let before = objects_in_stage(work, ObjectStage::BeforeTables).map(CreateItem::Object);
    let items = before
        .chain(tables.into_iter().map(CreateItem::Table))
        .collect();
    let mode = Some(work.spec.target_mode);
    let left = create_with_retries(ddl, mode, items, &existing).await?;
    // Failed objects are retried only if an objects task follows. For a reload, the parent job
    // creates them.
    let has_later = objects_in_stage(work, ObjectStage::AfterData)
        .next()
        .is_some()
        || work.spec.is_reload();
    for (item, error) in left {
        match item {
            // A routine may depend on a view, which is created after the copy.
            CreateItem::Object(object)
                if object.optional || (has_later && can_be_postponed(object)) => {}
            _ => return Err(error),
        }
    }
    // Move the tables while they are empty. The objects task repeats a move that fails here.
    for object in &work.objects {
        if object.kind == "tablespace"
            && !object.optional
            && work.kind == TaskKind::Create
            && sql_builder::object_script(object).starts_with("ALTER TABLE ")
        {
            create_object(ddl, object, TargetObjectState::Absent).await?;
        }
    }
    if work.spec.is_reload() {
        for copy in &work.tables {
            add_bounds_constraint(ddl, copy).await;
        }
    }
    Ok(())
}

/// Accepts existing objects during a reload even if the source has changed them since the initial
/// copy. An outdated type is renamed so that the new one can be created; other objects are updated
/// or reported when the job ends.
async fn accept_changed_objects(
    ddl: &mut DdlSession,
    work: &DdlRequest,
    existing: &mut ExistingObjects,
) -> Result<()> {
    for object in objects_in_stage(work, ObjectStage::BeforeTables) {
        let Some(found) = existing.get_mut(&object_key(object)) else {
            continue;
        };
        let is_replaced = object.kind == "type" && found.first() != object.statements.first();
        found.clone_from(&object.statements);
        if is_replaced
            && rename_replaced_types::rename_outdated_type(ddl, object, &work.tables).await?
        {
            existing.remove(&object_key(object));
        }
    }
    Ok(())
}

/// Updates existing enum types with the values that were added or renamed on the source since the
/// initial copy.
async fn sync_enum_values(
    ddl: &mut DdlSession,
    work: &DdlRequest,
    existing: &mut ExistingObjects,
    may_rename: bool,
) -> Result<()> {
    for object in work.objects.iter().filter(|object| object.kind == "type") {
        let Some(found) = existing.get_mut(&object_key(object)) else {
            continue;
        };
        let (Some(before), Some(now)) = (found.first(), object.statements.first()) else {
            continue;
        };
        if before == now {
            continue;
        }
        if let Some(statements) = alter_enum::alter_enum_statements(before, now)
            && (may_rename || !statements.iter().any(|sql| sql.contains(" RENAME VALUE ")))
        {
            for statement in &statements {
                ddl.execute(statement).await?;
            }
            found[0].clone_from(now);
        }
    }
    Ok(())
}

/// Fails if a planned object conflicts with an existing one or needs a missing role, so that the
/// problem is found before the target is modified. Returns the existing objects.
pub(crate) async fn ensure_no_conflicts(
    session: &mut PgSession,
    spec: &JobSpec,
    objects: &[SchemaObject],
) -> Result<ExistingObjects> {
    // With --grants, the job creates the roles itself.
    if !spec.grants {
        ensure_policy_roles_exist(session, objects).await?;
    }
    if !spec.is_reload() {
        reject_kind_conflicts(&find_name_conflicts(session, objects).await?)?;
    }
    let existing = existing_objects_for_job(session, spec, objects).await?;
    // In a reload or adoption, enum types may have gained values since they were created.
    let needs_check = |object: &&SchemaObject| {
        !(spec.is_reload() || (spec.adopt && object.kind == "type"))
            || object.stage == ObjectStage::AfterData
    };
    for object in objects.iter().filter(needs_check) {
        target_object_state(object, &existing, Some(spec.target_mode))?;
    }
    Ok(existing)
}

/// Returns the target relations that have the name of a planned object of a different kind. Tables,
/// views and sequences share one namespace.
async fn find_name_conflicts<'a>(
    session: &mut PgSession,
    objects: &'a [SchemaObject],
) -> Result<Vec<KindConflict<'a>>> {
    let relations = object_conflicts::relations_by_name(objects);
    if relations.is_empty() {
        return Ok(Vec::new());
    }
    let sql = "SELECT c.oid::regclass::text, o.type, o.identity FROM pg_catalog.pg_class c, \
               pg_catalog.pg_identify_object(c.tableoid, c.oid, 0) o WHERE c.relkind IN ('r', 'p', 'f', 'v', 'm', 'S')";
    let rows = session.rows(sql).await?;
    let removal = |kind: &str, name: &str| format!("DROP {kind} {name} CASCADE");
    Ok(object_conflicts::find_kind_conflicts(
        &relations, &rows, removal,
    ))
}

/// Fails if a policy names a role that the target lacks. Roles belong to the cluster, so they are
/// not copied with the database.
async fn ensure_policy_roles_exist(
    session: &mut PgSession,
    objects: &[SchemaObject],
) -> Result<()> {
    let policies = objects.iter().filter(|object| object.kind == "policy");
    let named: BTreeSet<&str> = policies.flat_map(policy_roles).collect();
    let mut missing = Vec::new();
    for role in named {
        let exists_sql = format!(
            "SELECT pg_catalog.to_regrole({})::text",
            quote_literal(role)
        );
        if session.scalar(&exists_sql).await?.is_none() {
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
fn policy_roles(policy: &SchemaObject) -> Vec<&str> {
    let create = policy.statements.first().map_or("", String::as_str);
    let kinds = [" AS PERMISSIVE FOR ", " AS RESTRICTIVE FOR "];
    let rest = kinds.iter().find_map(|kind| create.split_once(kind));
    let Some((_, list)) = rest.and_then(|(_, rest)| rest.split_once(" TO ")) else {
        return Vec::new();
    };
    let terminators = [" USING (", " WITH CHECK ("];
    let end = terminators.iter().filter_map(|end| list.find(end)).min();
    let list = &list[..end.unwrap_or(list.len())];
    list.split(", ").filter(|role| *role != "PUBLIC").collect()
}

/// Creates the post-data objects, and any earlier objects that were postponed because they depend
/// on them.
pub(crate) async fn create_post_data_objects(
    ddl: &mut DdlSession,
    work: &DdlRequest,
) -> Result<()> {
    let mut existing = read_existing_objects(&mut ddl.session, &work.objects).await?;
    sync_enum_values(ddl, work, &mut existing, true).await?;
    let late =
        objects_in_stage(work, ObjectStage::BeforeTables).filter(|object| can_be_postponed(object));
    let adjusted = sequences_after_copy::with_safe_sequence_values(ddl, work).await?;
    let all = late.chain(
        adjusted
            .iter()
            .filter(|object| object.stage == ObjectStage::AfterData),
    );
    // Event triggers come last, so that they do not fire for the other objects.
    let (event_triggers, all): (Vec<_>, Vec<_>) =
        all.partition(|object| altered_kind(object) == "event trigger");
    // A permissive policy reveals rows, so it needs all restrictive ones of its table.
    let (mut permissive, others): (Vec<_>, Vec<_>) = all
        .into_iter()
        .partition(|object| revealed_table(object).is_some());
    let items = others.into_iter().map(CreateItem::Object).collect();
    let mut left = create_with_retries(ddl, None, items, &existing).await?;
    for (item, _) in &left {
        if let CreateItem::Object(missing) = item {
            permissive.retain(|policy| revealed_table(policy) != restricted_table(missing));
        }
    }
    let items = permissive.into_iter().map(CreateItem::Object).collect();
    left.extend(create_with_retries(ddl, None, items, &existing).await?);
    complete_adopted_views(ddl, work, &existing).await?;
    let items = event_triggers.into_iter().map(CreateItem::Object).collect();
    left.extend(create_with_retries(ddl, None, items, &existing).await?);
    let is_needed = |(item, _): &(CreateItem<'_>, Error)| !matches!(item, CreateItem::Object(object) if object.optional);
    match left.into_iter().find(is_needed) {
        Some((_, error)) => Err(error),
        None => Ok(()),
    }
}

/// Creates objects that an index may depend on, such as extensions, and that were added to the
/// source after the tables were created. Returns `false` if there are none.
pub(crate) async fn create_index_dependencies(
    ddl: &mut DdlSession,
    work: &DdlRequest,
) -> Result<bool> {
    const INDEX_DEPENDENCY_KINDS: [&str; 13] = [
        "access method",
        "operator family",
        "operator class",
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
    let is_dependency = |object: &&SchemaObject| {
        object.optional && INDEX_DEPENDENCY_KINDS.contains(&object.kind.as_str())
    };
    let items: Vec<CreateItem<'_>> = work
        .objects
        .iter()
        .filter(is_dependency)
        .map(CreateItem::Object)
        .collect();
    if items.is_empty() {
        return Ok(false);
    }
    let existing = read_existing_objects(&mut ddl.session, &work.objects).await?;
    create_with_retries(ddl, None, items, &existing).await?;
    Ok(true)
}

fn objects_in_stage(work: &DdlRequest, stage: ObjectStage) -> impl Iterator<Item = &SchemaObject> {
    let objects = work.objects.iter();
    objects.filter(move |object| object.stage == stage)
}

fn can_be_postponed(object: &SchemaObject) -> bool {
    matches!(
        object.kind.as_str(),
        "function" | "procedure" | "aggregate" | "operator" | "cast"
    ) || object.is_administrative()
}

pub(crate) fn object_key(object: &SchemaObject) -> (String, String) {
    (object.kind.clone(), object.name.clone())
}

pub(crate) async fn read_existing_objects(
    session: &mut PgSession,
    planned: &[SchemaObject],
) -> Result<ExistingObjects> {
    if planned.is_empty() {
        return Ok(ExistingObjects::new());
    }
    let found = objects::read_objects(session).await?;
    let found = found.into_iter().map(|found| found.object);
    Ok(found.map(|o| (object_key(&o), o.statements)).collect())
}

/// Reads the existing objects, treating those that the job does not manage
/// ([`JobSpec::leaves_alone`]) as matching the plan.
async fn existing_objects_for_job(
    session: &mut PgSession,
    spec: &JobSpec,
    planned: &[SchemaObject],
) -> Result<ExistingObjects> {
    let mut existing = read_existing_objects(session, planned).await?;
    for object in planned {
        if let Some(found) = existing.get_mut(&object_key(object))
            && (spec.leaves_alone(object) || is_adopted_view(spec, object, found))
        {
            found.clone_from(&object.statements);
        }
    }
    Ok(existing)
}

/// Returns whether an adoption has `found` a view with the planned query. Its indexes and comments may
/// differ, because a dump creates them separately.
fn is_adopted_view(spec: &JobSpec, object: &SchemaObject, found: &[String]) -> bool {
    let definitions = found.get(..1).zip(object.statements.get(..1));
    spec.adopt
        && ["view", "materialized view"].contains(&object.kind.as_str())
        && definitions.is_some_and(|(found, planned)| is_same_definition(found, planned))
}

/// Creates the indexes and other parts that adopted views lack.
async fn complete_adopted_views(
    ddl: &mut DdlSession,
    work: &DdlRequest,
    existing: &ExistingObjects,
) -> Result<()> {
    const DUPLICATE_RELATION: &str = "42P07";
    for object in &work.objects {
        let found = existing.get(&object_key(object));
        let Some(found) = found.filter(|found| is_adopted_view(&work.spec, object, found)) else {
            continue;
        };
        for sql in object.statements[1..]
            .iter()
            .filter(|sql| !found.contains(sql))
        {
            match ddl.execute(sql).await {
                Err(failed) if failed.sqlstate == DUPLICATE_RELATION => {}
                result => result?,
            }
        }
    }
    Ok(())
}

/// The state of a planned object on the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetObjectState {
    Absent,
    AsPlanned,
    /// The object exists with a different definition and must be replaced.
    Different,
}

/// Compares a planned object with the target. If `mode` is `None`, any existing object counts as
/// matching: the create task checked it or an earlier attempt created it, and another server
/// version may format its DDL differently.
fn target_object_state(
    object: &SchemaObject,
    existing: &ExistingObjects,
    mode: Option<TargetMode>,
) -> Result<TargetObjectState> {
    // An object without undo statements is a setting, and is applied again. Equal row-level security
    // is not, because that takes ownership of a table that may be a provider's.
    let is_in_effect = |found: &[String]| {
        object.kind == SchemaObject::ROW_SECURITY && found == object.statements.as_slice()
    };
    let found = existing.get(&object_key(object)).filter(|found| {
        !object.undo.is_empty() || object.is_administrative() || is_in_effect(found.as_slice())
    });
    match (found, mode) {
        (None, _) => Ok(TargetObjectState::Absent),
        (Some(_), None) => Ok(TargetObjectState::AsPlanned),
        (Some(statements), _) if is_same_definition(statements, &object.statements) => {
            Ok(TargetObjectState::AsPlanned)
        }
        (Some(_), Some(TargetMode::Recreate)) => Ok(TargetObjectState::Different),
        (Some(_), Some(_)) => {
            let what = format!(
                "{} {} already exists on the target with a different definition",
                object.kind, object.name
            );
            let mut error = Error::permanent(Code::TargetDiffers, what);
            let drop = format!("{} -- on the target", object.undo.join("; "));
            error.failure.fixes.push(drop);
            Err(error)
        }
    }
}

/// Returns whether two statement lists define the same object, ignoring formatting differences
/// between server versions.
pub(crate) fn is_same_definition(one: &[String], two: &[String]) -> bool {
    let dialect = Engine::Postgres.dialect();
    one == two || dialect.is_respelled(&one.join(";"), &two.join(";"))
}

async fn create_with_retries<'a>(
    ddl: &mut DdlSession,
    mode: Option<TargetMode>,
    items: Vec<CreateItem<'a>>,
    existing: &ExistingObjects,
) -> Result<Vec<(CreateItem<'a>, Error)>> {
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
        for items in split_into_batches(&pending, existing) {
            let is_created = items.len() >= BATCH_TABLES_MIN
                && create_together(ddl, items, mode.unwrap_or_default()).await?;
            for &item in items {
                let outcome = match item {
                    _ if is_created => CreateOutcome::Done,
                    CreateItem::Table(table) => {
                        create_table(ddl, table, mode.unwrap_or_default()).await?
                    }
                    CreateItem::Object(object) => {
                        let state = target_object_state(object, existing, mode)?;
                        create_object(ddl, object, state).await?
                    }
                };
                match outcome {
                    CreateOutcome::Done => fault_injection::point(midway).await?,
                    CreateOutcome::MissingDependency(error) => left.push((item, error)),
                }
            }
        }
        if left.is_empty() || left.len() == before {
            return Ok(left);
        }
        pending = left.into_iter().map(|(item, _)| item).collect();
    }
}

/// Divides items into runs that can share a transaction: tables, and the objects of which a schema
/// may have one per table. Every other item is a run of its own.
fn split_into_batches<'a, 'b>(
    items: &'b [CreateItem<'a>],
    existing: &ExistingObjects,
) -> Vec<&'b [CreateItem<'a>]> {
    let can_share = |item: &CreateItem<'_>| match item {
        CreateItem::Table(_) => true,
        CreateItem::Object(object) => {
            let state = target_object_state(object, existing, None);
            // Mirroring creates these as alterations, possibly while writes are blocked.
            let is_mirrored =
                is_alteration(object) && ["trigger", "function"].contains(&altered_kind(object));
            let is_numerous = object.is_value()
                || is_mirrored
                || [
                    "sequence",
                    "trigger",
                    "policy",
                    "view",
                    "foreign table",
                    "publication table",
                ]
                .contains(&object.kind.as_str());
            is_numerous && matches!(state, Ok(TargetObjectState::Absent))
        }
    };
    let runs = items.chunk_by(|left, right| can_share(left) && can_share(right));
    // Equal sizes avoid a remainder that is too short to be batched.
    let size = |count: usize| count.div_ceil(count.div_ceil(BATCH_TABLES_MAX));
    runs.flat_map(|run| run.chunks(size(run.len()))).collect()
}

/// Creates items in one transaction. Returns false, with nothing created, if a table exists or the
/// server rejects a statement.
async fn create_together(
    ddl: &mut DdlSession,
    items: &[CreateItem<'_>],
    mode: TargetMode,
) -> Result<bool> {
    let (mut names, mut scripts) = (Vec::new(), Vec::new());
    for item in items {
        scripts.push(match item {
            CreateItem::Table(table) => {
                names.push(sql_builder::qualified_table_name(
                    &table.target,
                    &ddl.schema,
                ));
                create_table_script(table, &ddl.schema, mode)
            }
            CreateItem::Object(object) => sql_builder::object_script(object),
        });
    }
    if !existing_relations(&mut ddl.session, names)
        .await?
        .is_empty()
    {
        return Ok(false);
    }
    let created = Vec::from_iter(items.iter().map(|item| match *item {
        CreateItem::Table(table) => Created::Table(table),
        CreateItem::Object(object) => Created::Object(object),
    }));
    match ddl.create_restricted(scripts.join(";\n"), &created).await {
        Err(failed) if failed.is_fatal() => Err(failed.into()),
        result => Ok(result.is_ok()),
    }
}

async fn create_object(
    ddl: &mut DdlSession,
    object: &SchemaObject,
    state: TargetObjectState,
) -> Result<CreateOutcome> {
    match state {
        TargetObjectState::AsPlanned => return Ok(CreateOutcome::Done),
        TargetObjectState::Different => drop_object(ddl, object).await?,
        TargetObjectState::Absent => {}
    }
    let mut script = sql_builder::object_script(object);
    if script.starts_with("REFRESH ") {
        // The query runs as the view's owner, to whom forced row-level security applies.
        script.insert_str(0, "SET LOCAL row_security = on; ");
    }
    let outcome = try_create(ddl, script, Created::Object(object)).await;
    if object.kind == "schema"
        && outcome
            .as_ref()
            .is_err_and(|error| error.failure.code == Code::Privileges)
    {
        // Only the owner of an existing schema, such as an extension's, can set its comment.
        let sql = format!(
            "SELECT to_regnamespace({})::text",
            quote_literal(&object.name)
        );
        if ddl.session.scalar(&sql).await?.is_some() {
            return Ok(CreateOutcome::Done);
        }
    }
    let named = |mut error: Error| {
        let what = &mut error.failure.what;
        *what = format!("{} {}: {what}", object.kind, object.name);
        error
    };
    match outcome {
        Ok(CreateOutcome::MissingDependency(error)) => {
            Ok(CreateOutcome::MissingDependency(named(error)))
        }
        // A refresh reports an unreachable foreign server as a connection error.
        Err(error)
            if object.optional
                && (error.class == ErrorClass::Permanent
                    || (error.failure.code == Code::Unreachable && ddl.session.is_alive())) =>
        {
            Ok(CreateOutcome::MissingDependency(named(error)))
        }
        Err(error) => Err(named(error)),
        done => done,
    }
}

async fn drop_object(at: &mut DdlSession, object: &SchemaObject) -> Result<()> {
    for statement in &object.undo {
        at.execute(statement).await?;
    }
    Ok(())
}

/// Runs DDL, reporting a missing dependency as a retryable outcome instead of an error.
pub(crate) async fn try_create(
    at: &mut DdlSession,
    sql: String,
    created: Created<'_>,
) -> Result<CreateOutcome> {
    match at.create_restricted(sql, &[created]).await {
        Ok(()) => Ok(CreateOutcome::Done),
        Err(failed) if is_missing_dependency(&failed.sqlstate) => {
            Ok(CreateOutcome::MissingDependency(failed.error))
        }
        Err(failed) => Err(failed.into()),
    }
}

/// Returns whether a SQLSTATE indicates that a dependency is missing or not ready yet.
pub(crate) fn is_missing_dependency(sqlstate: &str) -> bool {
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
async fn add_bounds_constraint(ddl: &mut DdlSession, copy: &TablePlan) {
    let attachment = partition_bounds(copy);
    // The bounds of a default partition depend on all other partitions.
    let Some((partition, bounds)) = attachment.filter(|(_, bounds)| *bounds != "DEFAULT") else {
        return;
    };
    let sql = format!(
        "SELECT pg_get_partition_constraintdef(oid) FROM pg_catalog.pg_class WHERE oid = to_regclass({}) AND \
         pg_get_expr(relpartbound, oid) = {}",
        quote_literal(partition),
        quote_literal(bounds)
    );
    if let Ok(Some(check)) = ddl.session.scalar(&sql).await {
        let copy = sql_builder::qualified_table_name(&copy.target, &ddl.schema);
        let add = format!("ALTER TABLE {copy} ADD CONSTRAINT {BOUNDS_CONSTRAINT} CHECK ({check})");
        if let Err(failed) = ddl.execute(&add).await {
            tracing::debug!(%copy, error = %failed.error, "cannot add the bounds constraint to the staging table; ATTACH PARTITION will \
                 scan it instead");
        }
    }
}
