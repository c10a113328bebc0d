//! The objects of a job that follows are made when it ends or is cut over, and the source has others by then than when
//! it was planned: a view has lost a column, a new table has brought a sequence. So the plan is revised before they are
//! made. What was revised ends no job if it can't be made, and what the target has is never dropped for it: the proof
//! compares the target with the source wherever that isn't as it was first, and names what is left.

use std::collections::BTreeMap;

use crate::change::FollowMode;
use crate::job::JobSpec;
use crate::mapping::other_flavour;
use crate::plan::Plan;
use crate::schema::{ObjectStage, SchemaObject};
use crate::verify::SchemaDifference;

/// Whether the job's objects are made as the source has them in the end.
pub fn is_asked(plan: &Plan, spec: &JobSpec) -> bool {
    let (from, to) = (&plan.source, &plan.target);
    let is_own = from.engine == to.engine && !other_flavour(from, to) && to.archive.is_none();
    let is_first = spec.reload.is_none() && spec.reverse.is_none() && !spec.has_rows();
    plan.follow != FollowMode::Off && plan.surveyed && is_own && is_first
}

/// The objects of the first plan, then those that a revision has brought and another has replaced.
pub fn earlier(plan: &Plan) -> &[SchemaObject] {
    plan.former.as_ref().unwrap_or(&plan.objects)
}

/// What the plan's objects are to be where a plan made `now` has these; None = what they are.
pub fn of(plan: &Plan, now: Vec<SchemaObject>) -> Option<Vec<SchemaObject>> {
    // Of those that are called alike the first one stays.
    let first: BTreeMap<_, _> = { earlier(plan).iter().rev() }
        .map(|one| ((one.kind.as_str(), one.name.as_str()), one))
        .collect();
    let mut revised = Vec::new();
    for mut object in now {
        let first = first.get(&(object.kind.as_str(), object.name.as_str()));
        let first = first.map(|first| (*first).clone());
        let is_kept = first.as_ref().is_some_and(|first| is_same(first, &object));
        object.optional |= !is_kept || first.as_ref().is_some_and(|first| first.optional);
        // The tables are there.
        object.stage = { first.as_ref() }.map_or(ObjectStage::AfterData, |first| first.stage);
        let made = first.filter(|first| !is_kept && first.stage == ObjectStage::BeforeTables);
        let change = made.and_then(|made| plan.target.engine.dialect().change(&made, &object));
        // No target has one of this kind, so its statements are run.
        let change = change.map(|statements| SchemaObject {
            kind: changed(&object.kind),
            stage: ObjectStage::AfterData,
            statements,
            undo: Vec::new(),
            ..object.clone()
        });
        revised.extend([object].into_iter().chain(change));
    }
    let mut pairs = revised.iter().zip(&plan.objects);
    let is_as_it_was =
        revised.len() == plan.objects.len() && pairs.all(|(one, two)| is_same(one, two));
    (!is_as_it_was).then_some(revised)
}

fn changed(kind: &str) -> String {
    format!("change of {kind}")
}

/// Values are read when they are set.
fn is_same(one: &SchemaObject, two: &SchemaObject) -> bool {
    (&one.kind, &one.name) == (&two.kind, &two.name)
        && (one.is_value() || one.statements == two.statements)
}

/// Gives the plan the objects that [`of`] has found.
pub fn revise(plan: &mut Plan, objects: Vec<SchemaObject>) {
    let before = std::mem::replace(&mut plan.objects, objects);
    let Some(former) = &mut plan.former else {
        plan.former = Some(before);
        return;
    };
    // They may have been made, for a cutover that was given up.
    for object in before.into_iter().filter(|one| !one.undo.is_empty()) {
        if !former.iter().any(|known| is_same(known, &object)) {
            former.push(object);
        }
    }
}

/// Whether that is an object which the target gets when the job's objects are made.
pub fn makes(one: &SchemaDifference, plan: &Plan, spec: &JobSpec) -> bool {
    let mut tables = plan.tables.iter();
    let is_of_table = one.kind == "table" || tables.any(|of| of.source.full_name() == one.object);
    let kinds = [one.kind.clone(), changed(&one.kind)];
    let mut objects = plan.objects.iter();
    let planned = objects.rfind(|known| known.name == one.name && kinds.contains(&known.kind));
    let is_late = planned.is_none_or(|planned| planned.stage == ObjectStage::AfterData);
    is_asked(plan, spec) && !is_of_table && one.expected.is_some() && is_late
}
