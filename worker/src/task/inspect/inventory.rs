//! Accounts for a source's contents when a job is planned, and again before CDC ends.

use std::collections::BTreeSet;

use common::cdc::FollowMode;
use common::plan::TablePlan;
use common::plan::naming::is_shadow_in_job;
use common::plan::objects::{changed_objects, is_other_product};
use common::plan::preflight_result::Check;
use common::schema::inventory::reconcile::{Reconciliation, reconcile};
use common::schema::inventory::{Consequence, Disposition, Inventory, Item, Reason};
use common::schema::{SchemaObject, TableSchema};
use common::spec::job::{DriftMode, JobSpec};
use common::transform::table_schema::transform_objects;
use connector_base::{Connector, Inspection, Result};

use super::foreign_keys::omitted_keys;
use super::schema_drift;
use crate::preflight::conversions;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::copy::large_objects;
use crate::task::schema::extension_data;
use crate::task::verify::schema_check;

pub(crate) const LATE_CHECK: &str = "new-omissions";

/// How often inspection must overlook a table again before the table counts as omitted. An
/// application may create and drop the same table all the time.
const TABLE_CONFIRMATIONS: u32 = 8;

/// Accounts for everything in the source's catalogs. `seen` and `left_out` are the result of
/// [`CatalogReader::inspect_source`].
pub(crate) async fn take(
    source: &dyn Connector,
    spec: &JobSpec,
    seen: &Inspection,
    left_out: Vec<Item>,
) -> Result<Inventory> {
    if spec.has_parent() {
        let mut inventory = Inventory::default();
        inventory.extend(left_out);
        return Ok(inventory);
    }
    account(source, spec, seen, left_out).await
}

/// Warns about what the source of a reverse replication holds and no job can migrate. The parent's
/// inventory describes the other database, or this one before the first cutover.
pub(crate) async fn check_active_side(ctx: &TaskContext) -> Result<Option<Check>> {
    let (source, spec) = (ctx.source()?, &ctx.job.spec);
    let (seen, left_out) = source.inspect_source(spec).await?;
    let mut inventory = Box::pin(account(&*source, spec, &seen, left_out)).await?;
    inventory.inherit_exclusions();
    inventory.items.retain(|item| {
        matches!(
            item.disposition,
            Disposition::Omitted {
                reason: Reason::Unsupported | Reason::UnknownKind,
                ..
            }
        )
    });
    if spec.source.engine() == spec.target.engine() {
        inventory.extend(objects_of_renamed_tables(&seen, spec));
    }
    Ok(inventory.check(spec).map(|mut check| {
        check.name = LATE_CHECK.to_owned();
        check.means("the new side lacks what these items have gained since the last switch")
    }))
}

/// Returns the objects that a failback leaves behind, because the names in their definitions differ
/// on the other side.
fn objects_of_renamed_tables(seen: &Inspection, spec: &JobSpec) -> Vec<Item> {
    let tables = Vec::from_iter(
        seen.tables
            .iter()
            .filter(|table| spec.rule_of(table).is_some()),
    );
    let is_omitted = |object: &&SchemaObject| {
        !tables.is_empty()
            && spec.selects_object(object)
            && transform_objects(
                vec![SchemaObject::clone(object)],
                &tables,
                spec,
                &mut Vec::new(),
            )
            .is_empty()
    };
    let omitted = seen.objects.iter().filter(is_omitted);
    Vec::from_iter(omitted.map(|object| {
        Item::omitted(
            &object.kind,
            &object.name,
            Reason::MissingDependency,
            Consequence::Behavior,
        )
    }))
}

async fn account(
    source: &dyn Connector,
    spec: &JobSpec,
    seen: &Inspection,
    left_out: Vec<Item>,
) -> Result<Inventory> {
    let mut found = enumerate(source, spec, seen, left_out).await?;
    // The two readings share no snapshot. What was created between them is a schema change.
    for round in 0..TABLE_CONFIRMATIONS {
        let mut unexplained = found.unexplained.iter();
        if !unexplained.any(|item| round == 0 || item.kind == "table") {
            break;
        }
        let (seen, left_out) = source.inspect_source(spec).await?;
        let again = enumerate(source, spec, &seen, left_out).await?.unexplained;
        let again = BTreeSet::from_iter(again.iter().map(Item::title));
        found
            .unexplained
            .retain(|item| again.contains(&item.title()));
    }
    found.inventory.extend(found.unexplained);
    Ok(found.inventory)
}

async fn enumerate(
    source: &dyn Connector,
    spec: &JobSpec,
    seen: &Inspection,
    left_out: Vec<Item>,
) -> Result<Reconciliation> {
    let entries = source.enumerate(spec).await?;
    let inspected = (&seen.tables[..], &seen.objects[..], left_out);
    Ok(reconcile(entries, inspected, spec, seen.facts.engine))
}

/// Asks of the source's current definitions what planning has asked of the original ones, since CDC
/// translates new and altered tables too.
async fn review_definitions(ctx: &TaskContext, seen: &Inspection) -> Result<Vec<Item>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let is_native = !is_other_product(&plan.source, &plan.target)
        && plan.tables.iter().all(TablePlan::keeps_definition);
    if is_native || spec.target.is_archive() {
        return Ok(Vec::new());
    }
    // The plan of a job that can apply schema changes has followed them.
    let can_change = plan.follow == FollowMode::Live || spec.drift == DriftMode::Apply;
    if !can_change
        && schema_drift::is_as_planned(ctx, seen)?
        && changed_objects(plan, spec, &seen.tables, &seen.objects).is_none()
    {
        return Ok(Vec::new());
    }
    // The comparison of the schemas reports a source that cannot be planned.
    let Ok((now, _)) = schema_check::replan(ctx, seen.clone()) else {
        return Ok(Vec::new());
    };
    let (source, target) = (ctx.source()?, ctx.target()?);
    let mut items = Box::pin(conversions::review(&*source, &*target, spec, &now)).await?;
    if spec.drift != DriftMode::Apply && plan.source.engine != plan.target.engine {
        items.extend(plan.later_checks(&now));
    }
    items.extend(plan.current_omissions(now));
    Ok(items)
}

/// Inspects the source again. For a job that has replicated changes, also returns what it omits of
/// the source's current contents.
pub(crate) async fn inspect_again(ctx: &TaskContext) -> Result<(Inspection, Vec<Item>)> {
    let (plan, spec, source) = (ctx.plan()?, &ctx.job.spec, ctx.source()?);
    let (mut seen, left_out) = source.inspect_source(spec).await?;
    let mut omitted = Vec::new();
    if plan.follow == FollowMode::Off || spec.has_parent() {
        return Ok((seen, omitted));
    }
    let planned = BTreeSet::from_iter(plan.tables.iter().map(|table| table.source.full_name()));
    if plan.follow == FollowMode::Live {
        let mut inventory = Box::pin(take(&*source, spec, &seen, left_out)).await?;
        inventory.withdraw(omitted_keys(plan, spec, &seen.tables));
        let (target, objects) = (ctx.target()?, &mut seen.objects);
        inventory.extend(Box::pin(large_objects::review(&*source, &*target, spec, objects)).await?);
        let rows =
            extension_data::inspection::list_tables(&*source, &*target, spec, objects, false);
        inventory.extend(Box::pin(rows).await?);
        inventory.inherit_exclusions();
        omitted.extend(inventory.omitted().cloned());
    }
    omitted.extend(Box::pin(review_definitions(ctx, &seen)).await?);
    if plan.follow == FollowMode::Live {
        let target = ctx.target()?;
        omitted.extend(
            Box::pin(conversions::review_local_times(
                &*target,
                spec,
                plan,
                &seen.tables,
            ))
            .await,
        );
    }
    for name in seen.tables.iter().map(TableSchema::full_name) {
        let is_skipped = !planned.contains(&name)
            && is_shadow_in_job(spec, &name, |table| planned.contains(table));
        if is_skipped && spec.chooses(&name) {
            let item = Item::omitted("table", &name, Reason::ChangedLater, Consequence::Unknown);
            omitted.push(item.with_note(format!(
                "table {name} is not migrated: it is named like the work table of an online schema \
                 change tool"
            )));
        }
    }
    Ok((seen, omitted))
}
