//! Handles schema changes made on the source between planning and cutover. Determines which ones
//! a cutover applies to the new side, which it only reports, and which objects it drops again
//! if it is aborted.

use std::collections::BTreeSet;

use crate::base::error_code::Code;
use crate::base::id::TableNo;
use crate::cdc::{DriftMode, refresh_planned_objects};
use crate::plan::preflight_result::{Check, CheckScope};
use crate::plan::{Plan, TablePlan, objects};
use crate::schema::SchemaObject;
use crate::spec::job::{JobSpec, TargetMode};
use crate::verify::{SchemaDifference, schema_drift_and_failures};

const CHECK_NAME: &str = "definitions";

/// Returns whether a cutover applies this schema change to the target automatically.
pub fn is_applied_at_cutover(change: &SchemaDifference, plan: &Plan, spec: &JobSpec) -> bool {
    let keys = &plan.target.engine.facts().keys;
    let can = change.kind == "index" || (change.kind == "foreign_key" && !keys.in_definition);
    let is_replicated = spec.drift == DriftMode::Apply
        && (spec.makes_tables() || spec.reverses_ddl())
        && (change.kind == "index" || (change.kind == "default" && !keys.in_definition));
    let is_key =
        (is_replicated || (can && change.found.is_none())) && manages_target_keys(plan, spec);
    is_key || refresh_planned_objects::is_fixed_by_revision(change, plan, spec)
}

/// Returns whether the job creates the source's keys on the target. It does not if another tool
/// copied the rows, or if the tables were created by an application on a different engine. A new
/// key would also constrain the other tenants of a shared table.
pub fn manages_target_keys(plan: &Plan, spec: &JobSpec) -> bool {
    let fills = [TargetMode::Append, TargetMode::Truncate].contains(&spec.target_mode);
    let user_managed =
        fills && plan.source.engine != plan.target.engine && !spec.translates_schema();
    plan.surveyed && spec.migrates_objects() && !user_managed && !joins_other_tenants(spec)
}

/// Returns whether the job moves some rows into tables that other tenants use.
pub fn joins_other_tenants(spec: &JobSpec) -> bool {
    spec.shares_tables() && spec.has_filters()
}

/// Returns whether the job drops the foreign keys of a table that is gone from the source. Other
/// writers may still use a shared table, and an excluded one still has its keys on the source.
pub fn unlinks_dropped_table(spec: &JobSpec, table: &TablePlan) -> bool {
    !spec.shares_tables()
        && !spec.has_fixed_tables()
        && !spec.target.is_archive()
        && !spec.excludes(&table.source.full_name())
}

/// Like [`adjust_for_dropped_tables`], without the foreign keys that the job drops itself.
pub fn without_dropped_tables(
    changed: Vec<SchemaDifference>,
    plan: &Plan,
    spec: &JobSpec,
    dropped: &BTreeSet<TableNo>,
) -> Vec<SchemaDifference> {
    let tables = dropped
        .iter()
        .filter_map(|no| plan.tables.get(no.0 as usize));
    let unlinked = tables.filter(|table| unlinks_dropped_table(spec, table));
    let unlinked = BTreeSet::from_iter(unlinked.map(|table| table.source.full_name()));
    let mut changed = adjust_for_dropped_tables(changed, plan, dropped);
    changed.retain(|change| !unlinked.contains(&change.object));
    changed
}

/// Replaces the differences of each table dropped on the source by the removal of its foreign keys.
/// The target keeps the table, and those keys would block deletes of the rows that they reference.
pub fn adjust_for_dropped_tables(
    mut changed: Vec<SchemaDifference>,
    plan: &Plan,
    dropped: &BTreeSet<TableNo>,
) -> Vec<SchemaDifference> {
    for table in dropped
        .iter()
        .filter_map(|no| plan.tables.get(no.0 as usize))
    {
        let name = table.source.full_name();
        changed.retain(|one| one.object != name);
        let keys = table.target.foreign_keys.iter();
        changed.extend(keys.map(|key| {
            schema_drift_and_failures::dropped_on_source("foreign_key", &name, &key.name)
        }));
    }
    changed
}

/// Builds the check that lists the schema differences that Sterna does not apply to the target.
pub fn check_unapplied_changes(changed: &[SchemaDifference]) -> Check {
    if changed.is_empty() {
        return Check::passed(
            CHECK_NAME,
            CheckScope::Both,
            "the new side has all schema changes",
        );
    }
    Check::warning(
        CHECK_NAME,
        CheckScope::Both,
        Code::SchemaDrift,
        schema_drift_and_failures::summarize_differences(changed),
    )
    .means(
        "these schema changes were made after the job was planned and are not migrated; \
             unless the difference is intended, apply them to the target manually",
    )
}

/// Rewords the check of a replication job, whose source may be the user's target.
pub fn with_side_names(mut check: Check, spec: &JobSpec) -> Check {
    if spec.reverse.is_some() {
        for text in [&mut check.found, &mut check.means] {
            *text = text
                .replace("the source", "the active side")
                .replace("the target", "the inactive side");
        }
    }
    check
}

/// Returns the planned events and triggers that would write to the target while it still receives
/// replicated changes.
pub fn writing_objects(plan: &Plan) -> impl Iterator<Item = &SchemaObject> {
    let fire = plan.target.engine.facts().objects.triggers_see_applied || plan.fires_triggers();
    let acts = move |one: &&SchemaObject| one.kind == "event" || (fire && one.kind == "trigger");
    plan.objects
        .iter()
        .chain(objects::carried_objects(plan))
        .filter(acts)
}
