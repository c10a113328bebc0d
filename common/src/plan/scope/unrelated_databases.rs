//! Carries the names of the databases that a server group found on its target into the plan.

use crate::schema::{Catalog, ObjectStage, SchemaObject};

/// [`Catalog`] is a released type, so a name travels as an object without statements.
const KIND: &str = "unrelated database";

pub fn record(catalog: &mut Catalog, names: Vec<String>) {
    catalog
        .objects
        .extend(names.into_iter().map(|name| SchemaObject {
            kind: KIND.to_owned(),
            name,
            stage: ObjectStage::BeforeTables,
            statements: Vec::new(),
            undo: Vec::new(),
            optional: true,
            needs: Vec::new(),
        }));
}

pub(in crate::plan) fn take(catalog: &mut Catalog) -> Vec<String> {
    let found = catalog.objects.extract_if(.., |object| object.kind == KIND);
    found.map(|object| object.name).collect()
}
