//! Asks what only the user knows about the values that a migration converts: their time zone, their
//! encoding, and how their keys compare. A reload and reverse replication continue with the answers of
//! their parent job.

use common::assessment::behavior::server_zones::{ServerZones, TIME_ZONE_CHECK};
use common::plan::Plan;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::TableSchema;
use common::schema::inventory::Item;
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::check_not_run;
use connector_base::{Connector, Result, Role};

use super::{assessment_input, key_collation, text_encoding};
use crate::task::inspect::planned_catalog::PlannedCatalog;

/// Checks the conversions of a new job.
pub(super) async fn check(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    planned: &PlannedCatalog<'_>,
) -> Vec<Check> {
    let catalog = planned.catalog();
    let keeps_types = catalog.source.engine == catalog.target.engine
        && spec.casts.is_empty()
        && spec.rules.is_empty()
        && spec.makes_tables();
    let Some(plan) = (spec.loads_live_database() && !keeps_types)
        .then(|| planned.plan())
        .flatten()
    else {
        return Vec::new();
    };
    let mut checks = Vec::from_iter(text_encoding::check(source, &plan).await);
    checks.extend(key_collation::check(source, target, spec, &plan).await);
    if ServerZones::are_needed(spec, &plan) {
        checks.extend(
            match assessment_input::read_zones(source, target, spec).await {
                Ok(zones) => zones.check(spec, &plan),
                Err(error) => Some(check_not_run(TIME_ZONE_CHECK, CheckScope::Both, error)),
            },
        );
    }
    checks
}

/// Lists the open questions about a running job's current `plan`, whose rows have already arrived.
pub(crate) async fn review(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    plan: &Plan,
) -> Result<Vec<Item>> {
    let mut items = text_encoding::review(plan);
    if ServerZones::are_needed(spec, plan) {
        let zones = assessment_input::read_zones(source, target, spec).await?;
        items.extend(zones.changed_definitions(spec, plan));
        items.extend(zones.assumed_utc(spec, plan));
    }
    Ok(items)
}

/// Repeats the target's check of the time zone for the source's current `tables`, if one of them may
/// compute with an instant in Sterna's zone.
pub(crate) async fn review_local_times(
    target: &dyn Connector,
    spec: &JobSpec,
    plan: &Plan,
    tables: &[TableSchema],
) -> Vec<Item> {
    let engine = plan.target.engine;
    let may_compute = |table: &&TableSchema| {
        plan.source.engine == engine
            && engine.dialect().computes_in_utc(table)
            && spec.chooses(&table.full_name())
    };
    let tables = Vec::from_iter(tables.iter().filter(may_compute).cloned());
    if tables.is_empty() || spec.target.is_archive() {
        return Vec::new();
    }
    let request =
        super::build_check_request(spec, Role::Target, &tables, Some(plan.source.clone()));
    let mut checks = target.check(request).await.into_iter();
    let zones = checks.find(|check| check.name == TIME_ZONE_CHECK);
    zones.map(|check| check.items).unwrap_or_default()
}
