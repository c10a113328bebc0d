//! Orders the creation of schemas and extensions. `CREATE EXTENSION` fails if a schema that its script
//! creates already exists, and the user may have tables in such a schema.

use std::collections::BTreeSet;

use common::plan::TablePlan;
use common::schema::{ObjectStage, SchemaObject};

use super::sql_builder::target_schemas;
use crate::connection::quote::ident;

/// Returns the schemas to create first. Those of `tables` that may belong to an extension are instead
/// added to `objects`, after the extensions.
pub(super) fn early_schemas(
    tables: &[TablePlan],
    objects: &mut Vec<SchemaObject>,
    default: &str,
) -> Vec<String> {
    let mut schemas = target_schemas(tables, default);
    let Some(last) = objects
        .iter()
        .rposition(|object| object.kind == "extension")
    else {
        return schemas;
    };
    let planned = objects
        .iter()
        .filter(|object| object.kind == "schema")
        .map(|schema| schema.name.as_str());
    let planned = BTreeSet::from_iter(planned.chain([default, "public"]));
    let late = schemas.extract_if(.., |name| {
        !planned.contains(name.as_str()) && !planned.contains(ident(name).as_str())
    });
    let late = Vec::from_iter(late.map(|name| SchemaObject {
        kind: "schema".to_owned(),
        name: ident(&name),
        stage: ObjectStage::BeforeTables,
        statements: vec![format!("CREATE SCHEMA IF NOT EXISTS {}", ident(&name))],
        undo: Vec::new(),
        // The account may use an existing schema without the right to create one.
        optional: true,
        needs: Vec::new(),
    }));
    let rest = objects.split_off(last + 1);
    objects.extend(late.into_iter().chain(rest));
    schemas
}
