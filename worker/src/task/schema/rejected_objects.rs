//! Finds the optional objects that the target has rejected, since creating them reports no error.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::cdc::refresh_planned_objects::former_objects;
use common::schema::ExistingObjects;
use common::schema::inventory::{Item, Reason};
use common::spec::job::JobSpec;
use common::verify::schema_diff::diff_schemas;
use connector_base::{Result, Role};

use crate::runtime::work_unit_context::TaskContext;

/// Returns an item for each such object of the original plan. The schema check covers later ones.
pub(super) async fn find(ctx: &TaskContext) -> Result<Vec<Item>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let original = former_objects(plan).iter().filter(|object| object.optional);
    let original = BTreeSet::from_iter(original.map(|object| object.title()));
    let optional = plan
        .objects
        .iter()
        .filter(|object| !object.is_value() && original.contains(&object.title()));
    let optional = Vec::from_iter(optional.cloned());
    if optional.is_empty() || spec.target.is_archive() || spec.is_reverse() {
        return Ok(Vec::new());
    }
    // An inspection skips the objects that depend on unselected tables.
    let whole = Box::new(JobSpec {
        include: Vec::new(),
        exclude: Vec::new(),
        ..spec.clone()
    });
    let objects = match ctx.target()?.inspect(Role::Source, &whole).await {
        Err(error) if error.class == ErrorClass::Permanent => {
            let unknown = optional.iter().map(|object| {
                let note = format!("{} may be missing: {}", object.title(), error.failure.what);
                Item::omitted_definition(&object.kind, &object.name, Reason::MissingPrivilege)
                    .with_note(note)
            });
            return Ok(unknown.collect());
        }
        inspection => inspection?.objects,
    };
    let existing = ExistingObjects {
        tables: Vec::new(),
        objects,
    };
    let differences = diff_schemas(&plan.target, true, &[], &optional, &existing);
    let missing = differences
        .into_iter()
        .filter(|difference| difference.found.is_none());
    Ok(missing
        .map(|difference| {
            Item::omitted_definition(&difference.kind, &difference.object, Reason::Rejected)
        })
        .collect())
}
