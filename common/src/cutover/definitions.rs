//! What the target needs beside its rows before applications come: which of the source's definitions a first
//! cutover makes, which it only tells of, and which it takes back when it is given up.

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

/// Before a cutover: of what the source's catalogue has become since `plan` was made.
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

/// Whether the first cutover of the job with this plan mends that by itself.
pub fn is_made(one: &SchemaDifference, plan: &Plan, spec: &JobSpec) -> bool {
    let keys = &plan.target.engine.facts().keys;
    let can = one.kind == "index" || (one.kind == "foreign_key" && !keys.in_definition);
    let is_carried = spec.drift == DriftMode::Apply
        && spec.makes_tables()
        && (one.kind == "index" || (one.kind == "default" && !keys.in_definition));
    let is_key = (is_carried || (can && one.found.is_none())) && makes_keys(plan, spec);
    is_key || revision::makes(one, plan, spec)
}

/// Whether the target's keys are the source's: not where others have brought the rows, nor where an application has made
/// its own tables in another engine.
pub fn makes_keys(plan: &Plan, spec: &JobSpec) -> bool {
    let fills = [TargetMode::Append, TargetMode::Truncate].contains(&spec.target_mode);
    let are_theirs = fills && plan.source.engine != plan.target.engine;
    plan.surveyed && !spec.has_rows() && !are_theirs
}

/// `changed` where the source has `dropped` tables. The target keeps these, and only their foreign keys are in anybody's
/// way: they refuse to delete the rows that they refer to.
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

/// Where a catalogue couldn't be read. The cutover reads both again, and needs them then.
pub fn unknown(why: Failure) -> Check {
    Check::warning(NAME, End::Both, why.code, why.what)
        .means("schema changes made on the source since the copy are unknown")
}

/// Of what the target has otherwise than the source, and nobody will make.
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

/// The plan's objects that write at the target by themselves, also while it is only followed into.
pub fn acting(plan: &Plan) -> impl Iterator<Item = &SchemaObject> {
    let fire = plan.target.engine.facts().objects.triggers_see_applied;
    let acts = move |one: &&SchemaObject| one.kind == "event" || (fire && one.kind == "trigger");
    plan.objects.iter().filter(acts)
}
