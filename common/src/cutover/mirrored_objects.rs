//! Computes the DDL that gives the inactive side the active side's views, routines and other
//! non-table objects, after an earlier cutover has created them on both sides.
//!
//! An object is altered in place where possible, which keeps its privileges and dependents. Objects
//! that only ever existed on the inactive side are left alone, and so are those that the active side
//! has not changed since the last switch.

use std::collections::{BTreeMap, BTreeSet};

use crate::cdc::refresh_planned_objects;
use crate::engine::type_name_parser::contains_word;
use crate::plan::Plan;
use crate::schema::{ExistingObjects, ObjectStage, SchemaObject};
use crate::verify::schema_diff;

/// The way in which an object with an outdated definition is updated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectUpdate {
    /// Alter it, if the engine can.
    InPlace,
    /// Drop it and create it again.
    Recreate,
}

/// Returns the objects to create on a side that has the objects `existing` and should have `wanted`.
pub fn object_changes(
    plan: &Plan,
    wanted: &[SchemaObject],
    existing: Vec<SchemaObject>,
    update: ObjectUpdate,
) -> Vec<SchemaObject> {
    let existing = ExistingObjects {
        tables: Vec::new(),
        objects: existing,
    };
    let (present, wanted_by_name) = (by_name(&existing.objects), by_name(wanted));
    let former = refresh_planned_objects::former_objects(plan);
    let mut changes = removals(former, wanted, &existing.objects);
    let differences = schema_diff::diff_schemas(&plan.target, true, &[], wanted, &existing);
    for difference in differences {
        let key = (difference.kind.as_str(), difference.name.as_str());
        let Some(object) = wanted_by_name.get(&key) else {
            continue;
        };
        let statements = match (present.get(&key), update) {
            (None, _) => Some(object.statements.clone()),
            (Some(_), _) if object.undo.is_empty() => Some(object.statements.clone()),
            (Some(before), ObjectUpdate::InPlace) => {
                plan.target.engine.dialect().change(before, object)
            }
            // These would lose their tables or passwords. The cutover reports the difference.
            (Some(before), ObjectUpdate::Recreate)
                if before.kind == "publication" || before.has_secret() =>
            {
                None
            }
            (Some(_), ObjectUpdate::Recreate) => {
                is_replaceable(object).then(|| [&object.undo[..], &object.statements].concat())
            }
        };
        changes.extend(statements.map(|statements| always_run(object, statements)));
    }
    changes
}

/// Returns whether [`object_changes`] only creates missing triggers and functions. One pass then
/// suffices, because no alteration can fail and no dependent object can be dropped.
pub fn needs_single_pass(plan: &Plan, wanted: &[SchemaObject], existing: &[SchemaObject]) -> bool {
    let present = by_name(existing);
    [ObjectUpdate::InPlace, ObjectUpdate::Recreate]
        .into_iter()
        .flat_map(|update| object_changes(plan, wanted, existing.to_vec(), update))
        .all(|change| {
            let kind = refresh_planned_objects::altered_kind(&change);
            // Another kind of object, such as an extension, may bring objects that need an update.
            ["trigger", "function"].contains(&kind)
                && !present.contains_key(&(kind, change.name.as_str()))
        })
}

/// Returns the statements that drop the `former` objects which exist but are not `wanted`.
pub fn removals(
    former: &[SchemaObject],
    wanted: &[SchemaObject],
    existing: &[SchemaObject],
) -> Vec<SchemaObject> {
    let (present, wanted) = (by_name(existing), by_name(wanted));
    let dropped = former.iter().rev().filter(|object| {
        let key = (object.kind.as_str(), object.name.as_str());
        !wanted.contains_key(&key) && present.contains_key(&key) && is_replaceable(object)
    });
    Vec::from_iter(dropped.map(|object| always_run(object, object.undo.clone())))
}

/// Updates the list of objects that mirroring has `created`, before it creates the missing `wanted`
/// ones. The plan dates from the last switch, and does not show them.
pub fn track_created(
    created: &mut Vec<SchemaObject>,
    wanted: &[SchemaObject],
    existing: &[SchemaObject],
) {
    let present = by_name(existing);
    let exists =
        |object: &SchemaObject| present.contains_key(&(object.kind.as_str(), object.name.as_str()));
    created.retain(exists);
    let missing = wanted
        .iter()
        .filter(|object| !exists(object) && is_replaceable(object));
    created.extend(missing.map(|object| SchemaObject {
        statements: Vec::new(),
        ..object.clone()
    }));
}

/// Returns the `existing` objects that are `known` only under another name of their table. Each set
/// of `table_names` holds the full names that one table has had.
///
/// PostgreSQL's triggers, policies, rules, NOT VALID checks and publication entries are named
/// `NAME on TABLE`. MySQL's names omit the table, and an SQLite table is never renamed in place.
pub fn with_renamed_tables<'a>(
    known: impl Iterator<Item = &'a SchemaObject>,
    table_names: impl Iterator<Item = &'a BTreeSet<String>>,
    existing: &[SchemaObject],
) -> Vec<SchemaObject> {
    let key = |kind: &str, name: &str| (kind.to_owned(), name.replace('"', ""));
    let known = BTreeSet::from_iter(known.map(|object| key(&object.kind, &object.name)));
    let suffixes = Vec::from_iter(table_names.map(|names| {
        Vec::from_iter(
            names
                .iter()
                .map(|name| format!(" on {}", name.replace('"', ""))),
        )
    }));
    let is_renamed = |object: &&SchemaObject| {
        let current = key(&object.kind, &object.name);
        let was_known = |table: &[String]| {
            let mut own_names = table
                .iter()
                .filter_map(|suffix| current.1.strip_suffix(suffix.as_str()));
            own_names.any(|own| {
                table
                    .iter()
                    .any(|suffix| known.contains(&key(&object.kind, &format!("{own}{suffix}"))))
            })
        };
        !known.contains(&current) && suffixes.iter().any(|table| was_known(table))
    };
    let renamed = existing.iter().filter(is_renamed);
    Vec::from_iter(renamed.map(|object| SchemaObject {
        statements: Vec::new(),
        ..object.clone()
    }))
}

/// Makes the `existing` objects count as current if the active side has not changed them since the
/// last switch, when `plan` was created.
///
/// A reload mirrors definitions without recording them, and the active side may have reverted one
/// since. With `has_reloaded`, only differences in the definer are therefore accepted.
pub fn accept_unchanged(
    plan: &Plan,
    wanted: &[SchemaObject],
    existing: &mut [SchemaObject],
    has_reloaded: bool,
) {
    let (wanted, dialect) = (by_name(wanted), plan.target.engine.dialect());
    let text = |object: &SchemaObject| object.statements.join(";\n");
    let mut is_unchanged = BTreeMap::new();
    // The former objects include the definitions that aborted attempts have mirrored.
    for former in refresh_planned_objects::former_objects(plan) {
        let key = (former.kind.as_str(), former.name.as_str());
        let is_same = wanted.get(&key).is_some_and(|now| {
            now.statements == former.statements || dialect.is_respelled(&text(now), &text(former))
        });
        *is_unchanged.entry(key).or_insert(true) &= is_same;
    }
    let body = |object: &SchemaObject| dialect.without_definer(text(object));
    let converted = Vec::from_iter(plan.tables.iter().filter(|table| table.rule.is_some()));
    // A server prints an expression for its own column types, so the other side's text differs.
    let reads_converted = |sql: &str| {
        converted
            .iter()
            .any(|table| contains_word(sql, &table.target.name))
    };
    // The former objects omit the row-level security that an aborted attempt has lifted.
    for object in existing
        .iter_mut()
        .filter(|object| object.kind != SchemaObject::ROW_SECURITY)
    {
        let key = (object.kind.as_str(), object.name.as_str());
        let may_be_mirrored = has_reloaded
            && object.kind != "event"
            && !object.is_administrative()
            && !reads_converted(&text(object));
        if is_unchanged.get(&key) == Some(&true)
            && (!may_be_mirrored || dialect.is_respelled(&body(object), &body(wanted[&key])))
        {
            let statements = wanted[&key].statements.clone();
            object.statements = statements;
        }
    }
}

fn by_name(objects: &[SchemaObject]) -> BTreeMap<(&str, &str), &SchemaObject> {
    let keyed = objects.iter();
    keyed
        .map(|object| ((object.kind.as_str(), object.name.as_str()), object))
        .collect()
}

/// Returns whether dropping the object loses nothing but its definition.
fn is_replaceable(object: &SchemaObject) -> bool {
    let is_routine = ["function", "procedure"].contains(&object.kind.as_str());
    !object.undo.is_empty() && (is_routine || object.stage == ObjectStage::AfterData)
}

/// Returns an optional object of a kind that no target has, so that its statements always run.
fn always_run(object: &SchemaObject, statements: Vec<String>) -> SchemaObject {
    SchemaObject {
        kind: refresh_planned_objects::alteration_kind(&object.kind),
        stage: ObjectStage::AfterData,
        statements,
        undo: Vec::new(),
        optional: true,
        ..object.clone()
    }
}

/// Returns whether the object decides which rows an account sees. A cutover must not proceed while
/// such an object differs.
pub fn restricts_rows(kind: &str) -> bool {
    ["policy", SchemaObject::ROW_SECURITY].contains(&kind)
}
