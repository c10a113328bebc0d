//! The tables among which a copy of some of them is planned.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::TablePlan;
use crate::job::JobSpec;
use crate::rules::places_of;
use crate::schema::{InspectedTable, TableSchema};

/// Without those that the source has no more, unless it has made them again: nothing is called like them any more, in
/// whatever letters, nor like what they had.
pub fn still_there<'a>(
    others: &'a [TablePlan],
    spec: &JobSpec,
    tables: &[InspectedTable],
) -> Cow<'a, [TablePlan]> {
    let reload = spec.reload.as_ref();
    let Some(reload) = reload.filter(|reload| !reload.gone.is_empty()) else {
        return Cow::Borrowed(others);
    };
    let is_here = |name: &str| tables.iter().any(|table| table.schema.full_name() == name);
    let is_there = |other: &&TablePlan| {
        let name = other.source.full_name();
        !reload.gone.contains(&name) || is_here(&name)
    };
    Cow::Owned(others.iter().filter(is_there).cloned().collect())
}

/// The job with the rules that its tables were planned with, which [`crate::naming::onto`] may have added.
pub fn as_planned(spec: &JobSpec, planned: &[TablePlan], tables: &[&TableSchema]) -> JobSpec {
    let mut spec = spec.clone();
    let is_there: BTreeSet<String> = tables.iter().map(|table| table.full_name()).collect();
    let mut places = places_of(&spec.rules);
    let rules = planned.iter().filter_map(|table| table.rule.as_ref());
    for rule in rules.filter(|rule| is_there.contains(&rule.table)) {
        match places.get(&rule.table) {
            Some(at) => spec.rules[*at].clone_from(rule),
            None => {
                places.insert(rule.table.clone(), spec.rules.len());
                spec.rules.push(rule.clone());
            }
        }
    }
    spec
}

/// The others with `tables` in their places or after them, and where each of these is.
pub fn among<'a>(
    tables: &[&'a TableSchema],
    others: &'a [TablePlan],
) -> (Vec<&'a TableSchema>, Vec<usize>) {
    let mut all: Vec<&TableSchema> = others.iter().map(TablePlan::rows).collect();
    // The first of a name counts.
    let by_name: BTreeMap<String, usize> = { all.iter().enumerate().rev() }
        .map(|(place, other)| (other.full_name(), place))
        .collect();
    let mut places = Vec::with_capacity(tables.len());
    for table in tables {
        let known = by_name.get(&table.full_name()).copied();
        match known {
            Some(place) => all[place] = table,
            None => all.push(table),
        }
        places.push(known.unwrap_or(all.len() - 1));
    }
    (all, places)
}
