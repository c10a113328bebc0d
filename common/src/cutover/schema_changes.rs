//! Handles schema changes made on the source between planning and cutover. Determines which ones
//! a cutover applies to the new side, which it only reports, and which objects it drops again
//! if it is aborted.

use std::collections::BTreeSet;

use super::reverse_replication_plan::{abbreviate_list, check_reversibility};
use crate::base::error_code::{Code, Failure};
use crate::base::id::TableNo;
use crate::cdc::{DriftMode, refresh_planned_objects};
use crate::plan::definition_policy::DefinitionPolicy;
use crate::plan::mapping::is_duration;
use crate::plan::preflight_result::{Check, CheckScope};
use crate::plan::{Plan, TablePlan, objects};
use crate::schema::{CanonicalType, Column, SchemaObject};
use crate::spec::job::{JobSpec, TargetMode};
use crate::transform::uuid_format::UuidFormat;
use crate::verify::{SchemaDifference, schema_drift_and_failures};

const CHECK_NAME: &str = "definitions";

/// Builds the `definitions` check before a cutover, from the source's schema changes since `plan`
/// was created.
pub fn check_schema_changes(changed: &[SchemaDifference], plan: &Plan, spec: &JobSpec) -> Check {
    let alters = spec.drift == DriftMode::Apply;
    let lost = schema_drift_and_failures::changes_affecting_data(changed, plan, spec);
    if !lost.is_empty() {
        let failure = schema_drift_and_failures::drift_failure(&lost, &plan.tables, spec, true);
        let check = Check::failed(CHECK_NAME, CheckScope::Both, failure.code, failure.what);
        let mut check = check.means("data would be missing on the target after the cutover");
        if spec.has_fixed_tables() {
            return check.fix("-- make the same changes on the inactive side");
        }
        if alters {
            check = check.fix("-- first wait for the job to apply these changes; `sterna status` shows any DDL that it needs");
        }
        return failure.fixes.into_iter().fold(check, Check::fix);
    }
    let is_applied = |change: &SchemaDifference| {
        is_applied_at_cutover(change, plan, spec)
            || (alters && is_altered_by_cdc(change, plan, spec))
    };
    let (applied, others): (Vec<_>, Vec<_>) = changed.iter().cloned().partition(is_applied);
    if others.is_empty() && !applied.is_empty() {
        let found = format!(
            "{}: will be applied to the target before writes are blocked",
            schema_drift_and_failures::summarize_differences(&applied)
        );
        return Check::passed(CHECK_NAME, CheckScope::Both, found);
    }
    check_unapplied_changes(&others)
}

/// Returns whether the catch-up that precedes a cutover makes a change of nullability.
fn is_altered_by_cdc(change: &SchemaDifference, plan: &Plan, spec: &JobSpec) -> bool {
    use DefinitionPolicy::{Alter, Rebuild};
    let mut tables = (0u32..).map(TableNo).zip(&plan.tables);
    change.kind == "nullability"
        && !plan.target.engine.facts().is_file
        && tables.any(|(no, table)| {
            table.source.full_name() == change.object
                && matches!(plan.definition_policy(spec, no, table), Alter | Rebuild)
        })
}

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
fn adjust_for_dropped_tables(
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

/// Builds the warning for a catalog that could not be read. The cutover reads both catalogs again
/// and fails if it cannot.
pub fn unreadable_catalog_warning(why: Failure) -> Check {
    Check::warning(CHECK_NAME, CheckScope::Both, why.code, why.what)
        .means("schema changes made on the source since the copy are unknown")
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

/// Warns about the tables whose rows reverse replication covers, but not their schema changes.
pub fn check_reverse_ddl(plan: &Plan, spec: &JobSpec) -> Option<Check> {
    if !spec.cutover.reverse || check_reversibility(spec, plan).is_some() {
        return None;
    }
    let tables = plan.tables.iter().zip(plan.capabilities(spec));
    let fixed = tables.filter(|(_, capabilities)| !capabilities.reverse_ddl);
    let names = Vec::from_iter(fixed.map(|(table, _)| table.source.full_name()));
    let found = format!(
        "after a cutover, schema changes are not replicated for {}",
        abbreviate_list(&names)?
    );
    let check = Check::warning("way-back-ddl", CheckScope::Both, Code::CheckFound, found)
        .means("changing their columns interrupts reverse replication and prevents a failback");
    Some(check.fix("-- postpone such changes until the job is complete"))
}

/// Warns about the columns of the `altered` or added tables of reverse replication whose mapped type
/// may not be the application's: intervals as text, and UUIDs unlike the job's compact ones.
pub fn check_mapped_notations(plan: &Plan, altered: &[&TablePlan]) -> Option<Check> {
    let is_compact_uuid = |table: &TablePlan, column: &Column| {
        column.canonical == CanonicalType::Uuid
            && table.target_column(&column.name).is_some_and(|stored| {
                UuidFormat::new(column, stored) == Some(UuidFormat::Bare)
                    || matches!(stored.canonical, CanonicalType::Bytes { .. })
            })
    };
    let has_compact_uuids = plan.tables.iter().any(|table| {
        let mut columns = table.source.columns.iter();
        columns.any(|column| is_compact_uuid(table, column))
    });
    let mut names = Vec::new();
    for &table in altered {
        for column in &table.source.columns {
            let Some(stored) = table.target_column(&column.name) else {
                continue;
            };
            let may_differ = if column.canonical == CanonicalType::Uuid {
                has_compact_uuids && !is_compact_uuid(table, column)
            } else {
                is_duration(plan.source.engine, column)
                    && !is_duration(plan.target.engine, stored)
                    && matches!(stored.canonical, CanonicalType::Text { .. })
            };
            if may_differ {
                let (name, native) = (table.target.full_name(), &stored.native_type);
                names.push(format!("{name}.{} ({native})", stored.name));
            }
        }
    }
    let found = format!(
        "the new side stores intervals as text, or UUIDs unlike its other ones, in {}",
        abbreviate_list(&names)?
    );
    let check = Check::warning("column-notation", CheckScope::Both, Code::CheckFound, found).means(
        "an application that expects UUIDs without hyphens finds no rows, and a number that it \
         writes for an interval is replicated as seconds",
    );
    Some(check.fix(
        "-- if the application expects another notation, switch with --no-reverse and convert \
         these columns before it uses them",
    ))
}

/// Rewords the check of a replication job, whose source may be the user's target.
pub fn with_side_names(mut check: Check, spec: &JobSpec) -> Check {
    if spec.is_reverse() {
        for text in [&mut check.found, &mut check.means] {
            *text = text
                .replace("the source", "the active side")
                .replace("the target", "the inactive side");
        }
    }
    check
}

/// Returns whether a `definitions` check found no schema change at all.
pub fn is_unchanged(check: &Check) -> bool {
    *check == check_unapplied_changes(&[])
}

/// Precedes the kind of an object that a rollback drops.
pub const REMOVAL_PREFIX: &str = "removal of ";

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
