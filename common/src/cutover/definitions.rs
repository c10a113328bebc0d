//! Handles schema changes made on the source between planning and cutover. Determines which ones
//! the first cutover applies to the target, which it only reports, and which objects it drops again
//! if it is aborted.

use std::collections::BTreeSet;

use crate::change::DriftMode;
use crate::check::{Check, End};
use crate::code::{Code, Failure};
use crate::id::TableNo;
use crate::job::{JobSpec, TargetMode};
use crate::plan::Plan;
use crate::revision;
use crate::schema::SchemaObject;
use crate::verify::{SchemaDifference, since};

const NAME: &str = "definitions";

/// Builds the `definitions` check before a cutover, from the source's schema changes since `plan`
/// was created.
pub fn foreseen(changed: &[SchemaDifference], plan: &Plan, spec: &JobSpec) -> Check {
    let lost = since::lost(changed, plan, spec);
    if !lost.is_empty() {
        let failure = since::failure(&lost, &plan.tables, spec, true);
        let check = Check::failed(NAME, End::Both, failure.code, failure.what);
        let check = check.means("data would be missing on the target after the cutover");
        return failure.fixes.into_iter().fold(check, Check::fix);
    }
    let is_made = |one: &SchemaDifference| is_made(one, plan, spec);
    let (made, others): (Vec<_>, Vec<_>) = changed.iter().cloned().partition(is_made);
    if others.is_empty() && !made.is_empty() {
        let found = format!("{}: will be applied to the target before writes are blocked", since::listed(&made));
        return Check::passed(NAME, End::Both, found);
    }
    left(&others)
}

/// Returns whether the job's first cutover applies this schema change to the target automatically.
pub fn is_made(one: &SchemaDifference, plan: &Plan, spec: &JobSpec) -> bool {
    let keys = &plan.target.engine.facts().keys;
    let can = one.kind == "index" || (one.kind == "foreign_key" && !keys.in_definition);
    let is_carried = spec.drift == DriftMode::Apply
        && spec.makes_tables()
        && (one.kind == "index" || (one.kind == "default" && !keys.in_definition));
    let is_key = (is_carried || (can && one.found.is_none())) && makes_keys(plan, spec);
    is_key || revision::makes(one, plan, spec)
}

/// Returns whether the job creates the source's keys on the target. It does not if another tool
/// copied the rows, or if the tables were created by an application on a different engine.
pub fn makes_keys(plan: &Plan, spec: &JobSpec) -> bool {
    let fills = [TargetMode::Append, TargetMode::Truncate].contains(&spec.target_mode);
    let are_theirs = fills && plan.source.engine != plan.target.engine;
    plan.surveyed && !spec.has_rows() && !are_theirs
}

/// Replaces the differences of each table dropped on the source by the removal of its foreign keys.
/// The target keeps the table, and those keys would block deletes of the rows that they reference.
pub fn beside_dropped(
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
        changed.extend(keys.map(|key| since::gone("foreign_key", &name, &key.name)));
    }
    changed
}

/// Builds the warning for a catalog that could not be read. The cutover reads both catalogs again
/// and fails if it cannot.
pub fn unknown(why: Failure) -> Check {
    Check::warning(NAME, End::Both, why.code, why.what)
        .means("schema changes made on the source since the copy are unknown")
}

/// Builds the check that lists the schema differences that Sterna does not apply to the target.
pub fn left(changed: &[SchemaDifference]) -> Check {
    if changed.is_empty() {
        return Check::passed(
            NAME,
            End::Both,
            "the target has all schema changes made on the source",
        );
    }
    Check::warning(NAME, End::Both, Code::SchemaDrift, since::listed(changed))
        .means("these schema changes were made after the job was planned and are not migrated; \
             apply them to the target manually")
}

/// Returns the planned events and triggers that would write to the target while it still receives
/// replicated changes.
pub fn acting(plan: &Plan) -> impl Iterator<Item = &SchemaObject> {
    let fire = plan.target.engine.facts().objects.triggers_see_applied;
    let acts = move |one: &&SchemaObject| one.kind == "event" || (fire && one.kind == "trigger");
    plan.objects.iter().filter(acts)
}
