//! Finds the objects that the target's account cannot create, and the passwords and large objects
//! that a job leaves behind.
//!
//! Such an object stays in the plan as optional, so it is still created if an administrator grants
//! the privilege before the job ends.

use std::collections::BTreeMap;

use common::engine::type_name_parser::contains_word;
use common::schema::inventory::{Consequence, Item, Reason};
use common::schema::{ExistingObjects, ObjectStage, SchemaObject, TableSchema};
use common::spec::job::{JobPurpose, JobSpec};
use common::transform::table_schema::rename_object_schemas;
use connector_base::api::object_editor::ObjectObstacle;
use connector_base::{Connector, Result};

use crate::task::copy::large_objects;

/// Returns the omissions among the source's `objects`, which it adapts for the plan. `existing` is
/// needed for a comparison.
pub(super) async fn review(
    (source, target): (&dyn Connector, &dyn Connector),
    spec: &JobSpec,
    (tables, objects): (&[TableSchema], &mut Vec<SchemaObject>),
    existing: Option<&ExistingObjects>,
) -> Result<Vec<Item>> {
    if spec.has_parent() {
        return Ok(Vec::new());
    }
    let existing = existing.map_or(&[][..], |existing| &existing.objects);
    if matches!(&spec.purpose, JobPurpose::Verify(options) if options.following.is_some()) {
        // The job that is verified updates these objects only when it ends, and lists its omissions.
        exempt_from_comparison(spec, objects, existing);
        objects.retain(|object| !object.is_database_wide());
        return Ok(Vec::new());
    }
    let mut items = Vec::from_iter(large_objects::find_referenced(spec, tables, objects));
    items.extend(large_objects::review(source, target, spec, objects).await?);
    if spec.source.engine() != spec.target.engine()
        || !objects.iter().any(SchemaObject::is_restricted)
    {
        return Ok(items);
    }
    if !spec.moves_rows() {
        items.extend(exempt_from_comparison(spec, objects, existing));
        return Ok(items);
    }
    let mut obstacles = BTreeMap::new();
    let planned = objects.iter().filter(|object| spec.selects_object(object));
    let planned = Vec::from_iter(planned.map(|object| on_target(spec, object)));
    if spec.creates_objects() {
        obstacles = target
            .writable()?
            .schema()
            .object_obstacles(spec, &planned)
            .await?;
    }
    items.extend(omit_refused(spec, objects, &obstacles));
    if planned.iter().any(SchemaObject::has_secret) {
        items.extend(omitted_secrets(source, spec, objects).await?);
    }
    Ok(items)
}

fn on_target(spec: &JobSpec, object: &SchemaObject) -> SchemaObject {
    let mut renamed = rename_object_schemas(vec![object.clone()], spec, &mut Default::default());
    renamed.pop().unwrap_or_else(|| object.clone())
}

fn omitted(object: &SchemaObject, reason: Reason, why: &str) -> Item {
    Item::omitted_definition(&object.kind, &object.name, reason)
        .with_note(format!("{} is not migrated: {why}", object.title()))
}

/// Makes the objects with obstacles optional, and those that name a missing one. Returns the items
/// for those that the target will lack.
fn omit_refused(
    spec: &JobSpec,
    objects: &mut [SchemaObject],
    obstacles: &BTreeMap<String, ObjectObstacle>,
) -> Vec<Item> {
    let (mut items, mut missing, mut undecided) = (Vec::new(), Vec::new(), Vec::new());
    let has_foreign_tables = objects.iter().any(|object| object.kind == "foreign table");
    for object in objects.iter_mut() {
        if !spec.selects_object(object) {
            let may_exist = object.kind == "publication" && !spec.include.is_empty();
            missing.extend((object.is_administrative() && !may_exist).then(|| object.clone()));
            continue;
        }
        let obstacle = obstacles.get(&on_target(spec, object).title());
        object.optional |= obstacle.is_some() && object.is_restricted();
        // The foreign server that a refresh reads may not accept the target.
        object.optional |= has_foreign_tables && object.kind == "rows of materialized view";
        let (reason, why) = match obstacle.filter(|_| object.is_restricted()) {
            Some(ObjectObstacle::Denied(why)) => (Reason::MissingPrivilege, why),
            Some(ObjectObstacle::Rejected(why)) => (Reason::Rejected, why),
            Some(ObjectObstacle::Exists) => {
                items.push(omitted(
                    object,
                    Reason::Rejected,
                    "the target keeps its own definition",
                ));
                continue;
            }
            _ => {
                let is_untried = object.stage == ObjectStage::AfterData && !object.is_restricted();
                if obstacle.is_some() || (is_untried && !object.is_value()) {
                    undecided.push(object);
                }
                continue;
            }
        };
        items.push(omitted(object, reason, why));
        missing.push(object.clone());
    }
    while let Some(needed) = missing.pop() {
        for object in undecided.extract_if(.., |object| uses(object, &needed)) {
            object.optional = true;
            if !object.is_state() {
                let why = format!("it depends on {}", needed.title());
                items.push(omitted(object, Reason::MissingDependency, &why));
                missing.push(object.clone());
            }
        }
    }
    items
}

/// Returns whether the definition of `object` names `needed`. A backup has no other record of this.
fn uses(object: &SchemaObject, needed: &SchemaObject) -> bool {
    let name = needed.name.split(" USING ").next().unwrap_or_default();
    let name = name.split('(').next().unwrap_or_default();
    let phrase = match needed.kind.as_str() {
        "event trigger" | "subscription" | "tablespace" => return false,
        "foreign server" => format!("server {name}"),
        "foreign data wrapper" | "language" | "publication" => needed.title(),
        _ => name.to_owned(),
    };
    object
        .statements
        .iter()
        .any(|sql| contains_word(sql, &phrase))
}

async fn omitted_secrets(
    source: &dyn Connector,
    spec: &JobSpec,
    objects: &[SchemaObject],
) -> Result<Vec<Item>> {
    let mut known = BTreeMap::new();
    let (reason, why) = if spec.copies_secrets() {
        known = source.server_objects().object_secrets().await?;
        (
            Reason::MissingPrivilege,
            "the source's account may not read them",
        )
    } else {
        (
            Reason::Unsupported,
            "backups and transformed copies contain no passwords",
        )
    };
    let lacking = objects
        .iter()
        .filter(|object| object.has_secret() && spec.selects_object(object));
    let titles = lacking
        .map(SchemaObject::title)
        .filter(|title| !known.contains_key(title));
    Ok(Vec::from_iter(titles.map(|title| {
        Item::omitted("credentials of", &title, reason, Consequence::Behavior)
            .with_note(format!("credentials of {title} are not migrated: {why}"))
    })))
}

/// Lists what a copy also reports as omitted, and keeps it from failing a comparison: the restricted
/// objects that the target lacks, those that use them, and the target's own connection settings.
fn exempt_from_comparison(
    spec: &JobSpec,
    objects: &mut Vec<SchemaObject>,
    existing: &[SchemaObject],
) -> Vec<Item> {
    if spec.source.engine() != spec.target.engine()
        || !objects.iter().any(SchemaObject::is_restricted)
    {
        return Vec::new();
    }
    let existing = BTreeMap::from_iter(
        existing
            .iter()
            .map(|object| (object.title(), &object.statements)),
    );
    let mut obstacles = BTreeMap::new();
    for object in objects.iter() {
        let expected = on_target(spec, object);
        let connects =
            ["foreign server", "subscription", "user mapping"].contains(&object.kind.as_str());
        let obstacle = match existing.get(&expected.title()) {
            None if object.is_restricted() => {
                ObjectObstacle::Rejected("the target lacks it".to_owned())
            }
            None => ObjectObstacle::Unknown,
            Some(found) if connects && **found != expected.statements => ObjectObstacle::Exists,
            Some(_) => continue,
        };
        obstacles.insert(expected.title(), obstacle);
    }
    let items = omit_refused(spec, objects, &obstacles);
    objects.retain(|object| obstacles.get(&object.title()) != Some(&ObjectObstacle::Exists));
    items
}
