//! Plans a reload in the context of the parent job's other tables.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::TablePlan;
use crate::schema::{InspectedTable, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::index_rules;

/// Returns `others` without the tables that were dropped on the source and not recreated, so that
/// their table and index names can be reused.
pub fn without_dropped_tables<'a>(
    others: &'a [TablePlan],
    spec: &JobSpec,
    tables: &[InspectedTable],
) -> Cow<'a, [TablePlan]> {
    let reload = spec.reload.as_ref();
    let Some(reload) = reload.filter(|reload| !reload.gone.is_empty()) else {
        return Cow::Borrowed(others);
    };
    let is_inspected = |name: &str| tables.iter().any(|table| table.schema.full_name() == name);
    let exists = |other: &&TablePlan| {
        let name = other.source.full_name();
        !reload.gone.contains(&name) || is_inspected(&name)
    };
    Cow::Owned(others.iter().filter(exists).cloned().collect())
}

/// Returns the job with the rules that its tables were planned with, including renames added to
/// match existing target tables.
pub fn with_planned_rules(
    spec: &JobSpec,
    planned: &[TablePlan],
    tables: &[&TableSchema],
) -> JobSpec {
    let mut spec = spec.clone();
    let names: BTreeSet<String> = tables.iter().map(|table| table.full_name()).collect();
    let mut indexes = index_rules(&spec.rules);
    let rules = planned.iter().filter_map(|table| table.rule.as_ref());
    for rule in rules.filter(|rule| names.contains(&rule.table)) {
        match indexes.get(&rule.table) {
            Some(at) => spec.rules[*at].clone_from(rule),
            None => {
                indexes.insert(rule.table.clone(), spec.rules.len());
                spec.rules.push(rule.clone());
            }
        }
    }
    spec
}

/// Merges `tables` into `others`, replacing tables of the same name. Also returns the resulting
/// index of each of `tables`.
pub fn merge_tables<'a>(
    tables: &[&'a TableSchema],
    others: &'a [Cow<'_, TableSchema>],
) -> (Vec<&'a TableSchema>, Vec<usize>) {
    let mut all: Vec<&TableSchema> = others.iter().map(AsRef::as_ref).collect();
    // Iterate in reverse, so that the first table of a name wins.
    let by_name: BTreeMap<String, usize> = { all.iter().enumerate().rev() }
        .map(|(index, other)| (other.full_name(), index))
        .collect();
    let mut indexes = Vec::with_capacity(tables.len());
    for table in tables {
        let known = by_name.get(&table.full_name()).copied();
        match known {
            Some(index) => all[index] = table,
            None => all.push(table),
        }
        indexes.push(known.unwrap_or(all.len() - 1));
    }
    (all, indexes)
}
