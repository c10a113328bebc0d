//! Keeps data that a rule hides from reaching the target after a rename that no trace has followed.
//! Rules then match by name, so whatever may be the renamed table or column is refused.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::base::remedy::{Remedy, StepKind};
use common::cdc::SuspensionKind;
use common::cdc::UnreplicatedTables;
use common::plan::{TablePlan, naming};
use common::schema::{Column, PartitionRole, TableSchema};
use common::spec::job::{JobSpec, exact_pattern};
use connector_base::{Error, Result};

/// What is known about the source table of a plan that hides data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Listed,
    /// It may have been replaced, or copied before a known drop.
    Doubtful,
    Gone,
}

/// Like [`ensure_hidden`], judging by the names of all `listed` source tables.
pub(crate) fn ensure_hidden_by_name(
    spec: &JobSpec,
    plans: &[TablePlan],
    unreplicated: &UnreplicatedTables,
    listed: &[TableSchema],
    read: &[&TableSchema],
) -> Result<()> {
    for plan in plans.iter().filter(|it| it.hides_data()) {
        let old = &plan.source;
        let Some(now) = read
            .iter()
            .find(|it| it.name == old.name && it.schema == old.schema)
        else {
            continue;
        };
        if let Some(lost) = old
            .columns
            .iter()
            .find(|it| is_hidden(plan, it) && now.column(&it.name).is_none())
        {
            let table = old.full_name();
            let what = format!(
                "the rule of {table} hides column {}, which was renamed or dropped; undo that, or start a job with a new rule",
                lost.name
            );
            return Err(refusal(&table, what));
        }
    }
    let names = BTreeSet::from_iter(listed.iter().map(TableSchema::full_name));
    ensure_hidden(spec, plans, read, |no| {
        Some(
            match names.contains(&plans[no.0 as usize].source.full_name()) {
                true => Presence::Listed,
                false
                    if unreplicated
                        .aside
                        .get(&no)
                        .is_some_and(|it| it.kind == SuspensionKind::TracedDrop) =>
                {
                    Presence::Doubtful
                }
                false => Presence::Gone,
            },
        )
    })
}

/// Fails if a table that is about to be `read` may reveal what one of the `plans` hides. Plans without
/// a `presence` are skipped.
pub(crate) fn ensure_hidden(
    spec: &JobSpec,
    plans: &[TablePlan],
    read: &[&TableSchema],
    presence: impl Fn(TableNo) -> Option<Presence>,
) -> Result<()> {
    if read.is_empty() || spec.reverse.is_some() {
        return Ok(());
    }
    let group = spec.shard_member().ok().flatten();
    let known = BTreeMap::from_iter(plans.iter().map(|it| (it.source.full_name(), it)));
    let read = BTreeMap::from_iter(read.iter().map(|it| (it.full_name(), *it)));
    let unprotected = Vec::from_iter(read.iter().filter(|(name, now)| match known.get(*name) {
        Some(plan) => !plan.hides_data_from_group(group.as_ref()),
        None => spec.rule_of(now).is_none() && !spec.include.contains(&exact_pattern(name)),
    }));
    for (no, plan) in (0u32..)
        .map(TableNo)
        .zip(plans)
        .filter(|(_, it)| it.hides_data_from_group(group.as_ref()))
    {
        let (Some(mut presence), old) = (presence(no), plan.source.full_name()) else {
            continue;
        };
        if let Some(column) = read.get(&old).and_then(|now| find_moved_values(plan, now)) {
            let what = format!(
                "column {old}.{} may be a hidden column under another name, and would be copied without its rule",
                column.name
            );
            return Err(refusal(&old, what));
        }
        // An exclusion confirms a drop, and dropping a table partition is routine.
        if presence == Presence::Gone
            && (spec.excludes(&old) || plan.source.member == Some(PartitionRole::Leaf))
        {
            presence = Presence::Doubtful;
        }
        for &(name, now) in &unprotected {
            // Two tables that change together may have exchanged their names.
            let is_new = known.get(name).is_none_or(|before| {
                read.get(&old)
                    .is_some_and(|it| is_alike(&before.source, it))
                    && !is_alike(&before.source, now)
            });
            if may_be_renamed(plan, presence, now, is_new) {
                let way = match presence {
                    Presence::Gone => format!("if {old} was dropped, exclude it"),
                    _ => format!("if it is another table, name {name} exactly in `tables.include`"),
                };
                let what = format!(
                    "table {name} may be {old} under another name, and would be copied without its rule; {way}"
                );
                return Err(refusal(name, what));
            }
        }
    }
    Ok(())
}

fn refusal(table: &str, what: String) -> Error {
    let pattern = naming::shell_word(&exact_pattern(table));
    let exclude = format!("-x {pattern} (`exclude` in the job file): continues without this table");
    Error::refused(
        Failure::new(Code::SchemaDrift, what)
            .remedy(Remedy::new(StepKind::ExcludeTable, exclude))
            .fix_and_resume("or undo the rename on the source"),
    )
}

fn is_hidden(plan: &TablePlan, column: &Column) -> bool {
    let rule = plan.rule.as_ref().and_then(|it| it.of(&column.name));
    rule.is_some_and(|it| it.drop || it.mask.is_some() || !it.null_if.is_empty())
}

/// Returns whether `now` has most of the column names of `old`, or all of its types.
fn is_alike(old: &TableSchema, now: &TableSchema) -> bool {
    let count = old.columns.len();
    let shared = old
        .columns
        .iter()
        .filter(|it| now.column(&it.name).is_some());
    let [before, after] =
        [old, now].map(|it| it.columns.iter().take(count).map(|it| &it.native_type));
    2 * shared.count() > count || before.eq(after)
}

/// Returns whether `other` could exchange names with the planned table without being refused.
pub(crate) fn may_take_place(plan: &TablePlan, other: &TableSchema) -> bool {
    may_be_renamed(plan, Presence::Listed, other, true)
}

/// The less is known about the planned table, the less `now` must resemble it.
fn may_be_renamed(plan: &TablePlan, presence: Presence, now: &TableSchema, is_new: bool) -> bool {
    let old = &plan.source.columns;
    // A table partition inherits the filter of its parent.
    if now.member == Some(PartitionRole::Leaf) && !old.iter().any(|it| is_hidden(plan, it)) {
        return false;
    }
    let has_hidden_name = now.columns.iter().any(|it| is_hidden(plan, it));
    let is_alike = is_alike(&plan.source, now);
    match (presence, is_new) {
        (Presence::Gone, true) => true,
        (Presence::Gone, false) | (Presence::Doubtful, true) => has_hidden_name || is_alike,
        (Presence::Listed, true) => is_alike && (has_hidden_name || plan.has_filter()),
        (_, false) => false,
    }
}

/// Finds a visible column that may have passed its hidden name to another. A renamed column keeps its
/// place, and an added one comes last. Planning refuses a hidden name that is gone.
fn find_moved_values<'t>(plan: &TablePlan, now: &'t TableSchema) -> Option<&'t Column> {
    let old = &plan.source;
    let is_added = |it: &Column| old.column(&it.name).is_none();
    let mut hidden = old
        .columns
        .iter()
        .enumerate()
        .filter(|(_, it)| is_hidden(plan, it));
    hidden.find_map(|(was_at, column)| {
        let at = now.columns.iter().position(|it| it.name == column.name)?;
        let may_be_added = now.columns[at + 1..]
            .iter()
            .all(|it| is_added(it) || is_hidden(plan, it));
        let has_exchanged =
            |other: &Column| old.columns.get(at).is_some_and(|it| it.name == other.name);
        let mut others = now
            .columns
            .iter()
            .enumerate()
            .filter(|(_, it)| !is_hidden(plan, it));
        others.find_map(|(place, other)| {
            let is_suspect = if is_added(other) {
                may_be_added && place < at && place <= was_at
            } else {
                place == was_at && has_exchanged(other)
            };
            (is_suspect && other.native_type == column.native_type).then_some(other)
        })
    })
}
