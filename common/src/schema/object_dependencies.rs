//! Dependencies of schema objects on tables. An archive must record them, so that a restore of
//! selected tables skips the views and triggers of the others.

use std::collections::{BTreeMap, BTreeSet};

use super::inventory::Item;
use super::{SchemaObject, TableSchema};

/// Reduces each object's [dependencies](SchemaObject::needs) to tables, by replacing views with the
/// tables that they read.
pub(crate) fn resolve_table_dependencies<'a>(
    objects: &mut [SchemaObject],
    tables: impl Iterator<Item = &'a TableSchema>,
) {
    let tables: BTreeSet<String> = tables.map(TableSchema::full_name).collect();
    let views = objects
        .iter()
        .filter(|item| item.owner_kind().ends_with("view") && !item.is_state());
    let views: BTreeMap<String, Vec<String>> = views
        .map(|view| (view.name.clone(), view.needs.clone()))
        .collect();
    for object in objects {
        let (mut next, mut seen) = (std::mem::take(&mut object.needs), BTreeSet::new());
        while let Some(name) = next.pop() {
            if let (Some(read), false) = (views.get(&name), seen.contains(&name)) {
                next.extend_from_slice(read);
            }
            seen.insert(name);
        }
        object.needs = seen.intersection(&tables).cloned().collect();
    }
}

/// Returns the item for an object that an inspection leaves out together with an unselected table.
pub fn unselected_table_item(kind: &str, name: &str) -> Item {
    let note = format!("{kind} {name} is not migrated: it depends on a table that is not copied");
    Item {
        lacks_table: true,
        ..Item::excluded(kind, name).with_note(note)
    }
}

/// Returns the objects that belong to the `chosen` tables, given by full name. An object that also
/// depends on other tables becomes optional.
pub fn objects_for_tables(
    objects: &[SchemaObject],
    chosen: &BTreeSet<String>,
    notes: &mut Vec<String>,
) -> Vec<SchemaObject> {
    let mut selected = Vec::new();
    for object in objects {
        let (own, others): (Vec<_>, Vec<_>) = object
            .needs
            .iter()
            .partition(|table| chosen.contains(*table));
        let (kind, name) = (&object.kind, &object.name);
        match (own.first(), others.first()) {
            (_, None) => selected.push(object.clone()),
            (None, Some(_)) if object.is_state() => {}
            (None, Some(_)) => notes.push(format!(
                "{kind} {name} is omitted: it depends on a table that is not copied"
            )),
            (Some(_), Some(other)) => {
                notes.push(format!(
                    "{kind} {name} depends on {other}, which is not copied: it is created \
                     only if that table exists on the target"
                ));
                selected.push(SchemaObject {
                    optional: true,
                    ..object.clone()
                });
            }
        }
    }
    selected
}
