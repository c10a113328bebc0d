//! Ports views, triggers and routines to another engine or flavor.
//!
//! A plan stores only the source's definitions and their states ([`Plan::ported`]). The target's
//! definitions are derived when they are needed, so that they fit tables that have changed during
//! CDC. The state machine never translates, because a later version may translate differently.

mod acceptance;
mod inventory;
mod on_update;

use std::collections::BTreeMap;

use super::Plan;
use crate::engine::flavors_differ;
use crate::schema::ported_object::{ObjectStatus, PortState, PortedObject};
use crate::schema::{EndpointFacts, SchemaObject};

const PROCEDURAL_KINDS: [&str; 3] = ["function", "procedure", "trigger"];

/// Returns whether objects must be ported rather than copied.
pub fn is_other_product(source: &EndpointFacts, target: &EndpointFacts) -> bool {
    source.engine != target.engine || flavors_differ(source, target)
}

/// Replaces the plan's objects with the result of [`changed_objects`].
pub(crate) fn revise(plan: &mut Plan, sources: Vec<SchemaObject>) {
    let before = std::mem::take(&mut plan.ported);
    let before = BTreeMap::from_iter(before.iter().map(|object| (key(&object.source), object)));
    for source in sources {
        let unchanged = before
            .get(&key(&source))
            .filter(|known| known.source == source);
        let unchanged = unchanged.map(|known| PortedObject::clone(known));
        plan.ported
            .push(unchanged.unwrap_or_else(|| PortedObject::planned(source)));
    }
}

fn key(object: &SchemaObject) -> (&str, &str) {
    (&object.kind, &object.name)
}

/// Updates the states of the plan's objects. The last status of an object counts.
pub(crate) fn record_states(plan: &mut Plan, statuses: Vec<ObjectStatus>) {
    let by_key = BTreeMap::from_iter(
        statuses
            .iter()
            .map(|status| ((&*status.kind, &*status.name), status)),
    );
    for object in &mut plan.ported {
        if let Some(status) = by_key.get(&key(&object.source)) {
            (object.state, object.detail) = (status.state, status.detail.clone());
        }
    }
}

/// Returns whether the job has objects that it may be able to create, or has yet to report.
pub(crate) fn has_pending_objects(plan: &Plan) -> bool {
    let is_pending = |object: &PortedObject| {
        object.state != PortState::Omitted
            || unsupported_kind_reason(plan, &object.source).is_none()
    };
    plan.strategy.ports_objects && plan.ported.iter().any(is_pending)
}

/// Returns the ported objects whose definitions are carried to the other flavor of one engine.
pub(crate) fn carried_objects(plan: &Plan) -> impl Iterator<Item = &SchemaObject> {
    let sources = plan
        .ported
        .iter()
        .filter(|object| object.state != PortState::Kept)
        .map(|object| &object.source);
    sources.filter(|source| {
        plan.source.engine == plan.target.engine && unsupported_kind_reason(plan, source).is_none()
    })
}

fn unsupported_kind_reason(plan: &Plan, object: &SchemaObject) -> Option<&'static str> {
    let same_engine = plan.source.engine == plan.target.engine;
    match object.kind.as_str() {
        "view" | on_update::KIND => None,
        SchemaObject::DATABASE if same_engine => None,
        kind if PROCEDURAL_KINDS.contains(&kind) => {
            (!same_engine).then_some("procedural code is not translated to a different engine")
        }
        _ if same_engine => {
            Some("objects of this kind are not carried to a different database product")
        }
        _ => Some("objects of this kind are not translated to a different engine"),
    }
}
