//! Carries what inspection knows about unlogged foreign key cascades to the plan.

use std::collections::BTreeSet;

use crate::schema::{Catalog, ObjectStage, SchemaObject};

/// [`Catalog`] is a released type, so the finding travels as an object without statements.
const OBJECT_KIND: &str = "unlogged cascades";

/// Records that the source does not log cascades, and which tables have a parent outside the job.
pub fn record(catalog: &mut Catalog, children: Vec<String>) {
    catalog.objects.push(SchemaObject {
        kind: OBJECT_KIND.to_owned(),
        name: String::new(),
        stage: ObjectStage::BeforeTables,
        statements: Vec::new(),
        undo: children,
        optional: true,
        needs: Vec::new(),
    });
}

/// Returns whether [`record`] was called.
pub fn is_recorded(catalog: &Catalog) -> bool {
    catalog.objects.iter().any(|it| it.kind == OBJECT_KIND)
}

pub(super) fn take(catalog: &mut Catalog) -> Option<BTreeSet<String>> {
    let at = catalog
        .objects
        .iter()
        .position(|it| it.kind == OBJECT_KIND)?;
    Some(BTreeSet::from_iter(catalog.objects.remove(at).undo))
}
