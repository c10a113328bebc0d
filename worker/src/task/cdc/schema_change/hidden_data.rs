//! Keeps data that a rule hides from reaching the target after a schema change.
//!
//! A table whose rule hides values has a fixed column list: a rule must name each further column. After
//! a rename that no trace has followed, rules match by name, so whatever may be the renamed table is
//! refused.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::base::remedy::{Remedy, StepKind};
use common::cdc::SuspensionKind;
use common::cdc::UnreplicatedTables;
use common::plan::{TablePlan, naming};
use common::schema::{Column, PartitionRole, TableSchema};
use common::spec::job::{JobSpec, exact_pattern};
use common::spec::transform_rules::{ColumnRule, TableRule};
use connector_base::{Error, Result};

/// What is known about the source table of a plan that hides data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Listed,
    /// It may have been replaced, or copied before a known drop.
    Doubtful,
    Gone,
}

/// Fails if `plan` hides values, and `rule` lacks one of the `added` columns, which may hold copies of
/// those values.
pub(crate) fn ensure_columns_named<'a>(
    plan: &TablePlan,
    rule: Option<&TableRule>,
    mut added: impl Iterator<Item = &'a Column>,
) -> Result<()> {
    let is_unnamed = |column: &&Column| rule.is_none_or(|rule| rule.of(&column.name).is_none());
    let Some(column) = added.find(is_unnamed).filter(|_| plan.hides_values()) else {
        return Ok(());
    };
    let (table, name) = (plan.source.full_name(), &column.name);
    let what = format!(
        "the rule of {table} hides values, so the job file must first name the new column {name} in it"
    );
    let fix = format!(
        "add {{ name = {name:?} }} to the `column` list of {table} in the job file, with a mask or \
         `drop = true` unless the values may be copied"
    );
    let failure = Failure::new(Code::SchemaDrift, what).fix(fix);
    Err(Error::refused(failure.remedy(exclusion(&table))))
}

/// Like [`ensure_hidden`], judging by the names of all `listed` source tables.
pub(crate) fn ensure_hidden_by_name(
    spec: &JobSpec,
    plans: &[TablePlan],
    unreplicated: &UnreplicatedTables,
    listed: &[TableSchema],
    read: &[&TableSchema],
) -> Result<()> {
    for plan in plans.iter().filter(|plan| plan.hides_data()) {
        let old = &plan.source;
        let Some(now) = read
            .iter()
            .find(|table| table.name == old.name && table.schema == old.schema)
        else {
            continue;
        };
        if let Some(lost) = old
            .columns
            .iter()
            .find(|column| is_hidden(plan, column) && now.column(&column.name).is_none())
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
                    if unreplicated.aside.get(&no).is_some_and(|suspension| {
                        suspension.kind == SuspensionKind::TracedDrop
                    }) =>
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
    if read.is_empty() || spec.is_reverse() {
        return Ok(());
    }
    let group = spec.shard_member().ok().flatten();
    let known = BTreeMap::from_iter(plans.iter().map(|plan| (plan.source.full_name(), plan)));
    let read = BTreeMap::from_iter(read.iter().map(|table| (table.full_name(), *table)));
    let mut unprotected =
        Vec::from_iter(read.iter().filter(|(name, now)| match known.get(*name) {
            Some(plan) => !plan.hides_data_from_group(group.as_ref()),
            None => spec.rule_of(now).is_none() && !spec.include.contains(&exact_pattern(name)),
        }));
    // Only the exact name counts, because the user gave a wildcard for other findings.
    let accepted = BTreeSet::from_iter(spec.accept.iter().map(ToString::to_string));
    unprotected.retain(|(name, _)| !accepted.contains(&confirmation(name)));
    for (no, plan) in (0u32..)
        .map(TableNo)
        .zip(plans)
        .filter(|(_, plan)| plan.hides_data_from_group(group.as_ref()))
    {
        let (Some(mut presence), old) = (presence(no), plan.source.full_name()) else {
            continue;
        };
        if let Some(column) = read
            .get(&old)
            .and_then(|now| find_exchanged_column(plan, now))
        {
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
                    .is_some_and(|table| is_alike(&before.source, table))
                    && !is_alike(&before.source, now)
            });
            // Nothing shows that two tables with the same columns have exchanged their names.
            let is_twin = spec.hides_related_data()
                && now.member.is_none()
                && column_names(now).eq(column_names(&plan.source));
            if is_twin || may_be_renamed(plan, presence, now, is_new) {
                return Err(renamed_refusal(name, &old, presence));
            }
        }
    }
    Ok(())
}

fn renamed_refusal(name: &str, old: &str, presence: Presence) -> Error {
    let accept = naming::shell_word(&confirmation(name));
    let way = match presence {
        Presence::Gone => format!("if {old} was dropped, exclude it"),
        _ => format!("if it is another table, add --accept {accept}"),
    };
    let what = format!(
        "table {name} may be {old} under another name, and would be copied without its rule; {way}"
    );
    refusal(name, what)
}

/// Returns the acceptance by which the user states that `table` holds no hidden data.
fn confirmation(table: &str) -> String {
    format!("unknown-effect:{}", exact_pattern(table))
}

fn exclusion(table: &str) -> Remedy {
    let pattern = naming::shell_word(&exact_pattern(table));
    let exclude = format!("-x {pattern} (`exclude` in the job file): continues without this table");
    Remedy::new(StepKind::ExcludeTable, exclude)
}

fn refusal(table: &str, what: String) -> Error {
    let failure = Failure::new(Code::SchemaDrift, what).remedy(exclusion(table));
    Error::refused(failure.fix_and_resume("or undo the rename on the source"))
}

fn is_hidden(plan: &TablePlan, column: &Column) -> bool {
    let rule = plan.rule.as_ref().and_then(|rule| rule.of(&column.name));
    rule.is_some_and(ColumnRule::hides_values)
}

/// Returns whether `now` has most of the column names of `old`, or all of its types.
fn is_alike(old: &TableSchema, now: &TableSchema) -> bool {
    let count = old.columns.len();
    let shared = old
        .columns
        .iter()
        .filter(|column| now.column(&column.name).is_some());
    let [before, after] = [old, now].map(|table| {
        table
            .columns
            .iter()
            .take(count)
            .map(|column| &column.native_type)
    });
    2 * shared.count() > count || before.eq(after)
}

/// The less is known about the planned table, the less `now` must resemble it.
fn may_be_renamed(plan: &TablePlan, presence: Presence, now: &TableSchema, is_new: bool) -> bool {
    let old = &plan.source.columns;
    // A table partition inherits the filter of its parent.
    if now.member == Some(PartitionRole::Leaf) && !old.iter().any(|column| is_hidden(plan, column))
    {
        return false;
    }
    let has_hidden_name = now.columns.iter().any(|column| is_hidden(plan, column));
    let is_alike = is_alike(&plan.source, now);
    match (presence, is_new) {
        (Presence::Gone, true) => true,
        (Presence::Gone, false) | (Presence::Doubtful, true) => has_hidden_name || is_alike,
        (Presence::Listed, true) => is_alike && (has_hidden_name || plan.has_filter()),
        (_, false) => false,
    }
}

/// Omits implicit columns: an SQLite table has its `rowid` only if it has no rule.
fn column_names(table: &TableSchema) -> impl Iterator<Item = &String> {
    table
        .columns
        .iter()
        .filter(|column| !column.is_implicit)
        .map(|column| &column.name)
}

/// Finds a visible column in the place of a hidden one, with which it may have exchanged names.
fn find_exchanged_column<'t>(plan: &TablePlan, now: &'t TableSchema) -> Option<&'t Column> {
    let before = plan
        .source
        .columns
        .iter()
        .filter(|column| now.column(&column.name).is_some());
    let after = now
        .columns
        .iter()
        .filter(|column| plan.source.column(&column.name).is_some());
    let is_exchanged = |(old, new): &(&Column, &Column)| {
        is_hidden(plan, old) && !is_hidden(plan, new) && old.native_type == new.native_type
    };
    Some(before.zip(after).find(is_exchanged)?.1)
}
