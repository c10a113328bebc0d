//! Updates the non-table objects in a CDC job's plan before they are created at completion or
//! cutover, because views, sequences and routines may have changed on the source since planning.
//!
//! Failure to create a revised object never stops the job, and no existing target object is dropped
//! for one. The final verification reports any remaining differences.

use std::collections::BTreeMap;

use super::FollowMode;
use crate::plan::Plan;
use crate::plan::mapping::flavors_differ;
use crate::schema::difference::{are_same_objects, is_same_object};
use crate::schema::{ObjectStage, SchemaObject};
use crate::spec::job::JobSpec;
use crate::verify::SchemaDifference;

/// Returns whether the job's objects are updated from the source before they are created.
pub fn revises_objects(plan: &Plan, spec: &JobSpec) -> bool {
    let (from, to) = (&plan.source, &plan.target);
    let is_own = from.engine == to.engine && !flavors_differ(from, to) && to.archive.is_none();
    let creates = !spec.is_reload() && spec.creates_objects();
    plan.follow != FollowMode::Off && plan.surveyed && is_own && creates
}

/// Returns the objects of the original plan, followed by those that one revision added and a later
/// one replaced.
pub fn former_objects(plan: &Plan) -> &[SchemaObject] {
    plan.former.as_ref().unwrap_or(&plan.objects)
}

/// Computes the plan's revised object list from the source's current objects, `now`. Returns `None`
/// if nothing changed.
pub fn revised_objects(plan: &Plan, now: Vec<SchemaObject>) -> Option<Vec<SchemaObject>> {
    // Iterate in reverse, so that the earliest object of a name wins.
    let first: BTreeMap<_, _> = { former_objects(plan).iter().rev() }
        .map(|left| ((left.kind.as_str(), left.name.as_str()), left))
        .collect();
    let mut revised = Vec::new();
    for mut object in now {
        let first = first.get(&(object.kind.as_str(), object.name.as_str()));
        let first = first.map(|first| (*first).clone());
        let is_unchanged = first
            .as_ref()
            .is_some_and(|first| is_same_object(first, &object));
        object.optional |= !is_unchanged || first.as_ref().is_some_and(|first| first.optional);
        // The tables already exist, so a new object is created after the data.
        object.stage = { first.as_ref() }.map_or(ObjectStage::AfterData, |first| first.stage);
        let created =
            first.filter(|first| !is_unchanged && first.stage == ObjectStage::BeforeTables);
        let change =
            created.and_then(|created| plan.target.engine.dialect().change(&created, &object));
        // No target object has this pseudo kind, so its statements always run.
        let change = change.map(|statements| SchemaObject {
            kind: alteration_kind(&object.kind),
            stage: ObjectStage::AfterData,
            statements,
            undo: Vec::new(),
            ..object.clone()
        });
        revised.extend([object].into_iter().chain(change));
    }
    (!are_same_objects(&revised, &plan.objects)).then_some(revised)
}

/// Returns the pseudo kind of the statements that alter an object of `kind`.
pub(crate) fn alteration_kind(kind: &str) -> String {
    format!("change of {kind}")
}

/// Returns whether the entry alters another object of the plan instead of defining one.
pub fn is_alteration(object: &SchemaObject) -> bool {
    object.kind.starts_with(&alteration_kind(""))
}

/// Returns the kind of the object that the entry defines or alters.
pub fn altered_kind(object: &SchemaObject) -> &str {
    let kind = object.kind.strip_prefix(alteration_kind("").as_str());
    kind.unwrap_or(&object.kind)
}

/// Replaces the plan's objects with a revised list and records the former ones.
pub fn apply_revision(plan: &mut Plan, objects: Vec<SchemaObject>) {
    if plan.strategy.ports_objects {
        return crate::plan::objects::revise(plan, objects);
    }
    let before = std::mem::replace(&mut plan.objects, objects);
    let Some(former) = &mut plan.former else {
        plan.former = Some(before);
        return;
    };
    // An aborted cutover may already have created these objects.
    for object in before.into_iter().filter(|one| !one.undo.is_empty()) {
        if !former.iter().any(|known| is_same_object(known, &object)) {
            former.push(object);
        }
    }
}

/// Returns whether a schema difference concerns an object that the job will still create or update
/// on the target.
pub fn is_fixed_by_revision(difference: &SchemaDifference, plan: &Plan, spec: &JobSpec) -> bool {
    let mut tables = plan.tables.iter();
    let is_of_table = difference.kind == "table"
        || (difference.kind != SchemaObject::ROW_SECURITY
            && tables.any(|table| table.source.full_name() == difference.object));
    let kinds = [difference.kind.clone(), alteration_kind(&difference.kind)];
    let mut objects = plan.objects.iter();
    let planned =
        objects.rfind(|known| known.name == difference.name && kinds.contains(&known.kind));
    let is_altered = ["sequence", SchemaObject::DATABASE].contains(&difference.kind.as_str())
        && difference.expected.is_some()
        && difference.found.is_some();
    let is_late =
        is_altered || planned.is_none_or(|planned| planned.stage == ObjectStage::AfterData);
    let is_applied = difference.expected.is_some()
        || spec.mirrors_schema()
        || (difference.kind == SchemaObject::ROW_SECURITY && spec.lifts_row_security());
    revises_objects(plan, spec) && !is_of_table && is_late && is_applied
}
