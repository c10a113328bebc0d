//! Matches source tables and columns to existing target ones whose names differ only in letter
//! case. An application often uses mixed case on MySQL and lower case on PostgreSQL.

use std::collections::BTreeMap;

use super::rule_renames::add_rule_renames;
use super::target_table_ref;
use crate::engine::IdentifierRules;
use crate::schema::{Engine, TableRef, TableSchema};
use crate::spec::job::{JobSpec, TargetMode};
use crate::spec::transform_rules::{ColumnRule, TableRule, index_rules};

/// Returns the job with the renames of its name rule, and those for existing tables and columns that
/// then match unambiguously except for case. Otherwise Sterna would create new tables and leave the
/// application's tables empty.
pub fn add_case_renames(
    spec: &JobSpec,
    tables: &[&TableSchema],
    existing: &[TableSchema],
    (from, to): (Engine, Engine),
) -> JobSpec {
    let fills = [TargetMode::Append, TargetMode::Truncate].contains(&spec.target_mode);
    let mut spec = add_rule_renames(spec, tables);
    if from == to || !(fills || spec.has_rows() || !spec.moves_rows()) {
        return spec;
    }
    let names = &to.facts().names;
    let targets: Vec<TableRef> = { tables.iter() }
        .map(|table| target_table_ref(&spec, table, from, to))
        .collect();
    let known = CaseInsensitiveIndex::new(&targets, existing, names);
    let rules = index_rules(&spec.rules);
    for (table, target) in tables.iter().zip(&targets) {
        let Some(found) = known.resolve(target) else {
            continue;
        };
        let name = table.full_name();
        let before = rules.get(&name).copied();
        let mut rule = match before {
            Some(at) => spec.rules[at].clone(),
            None => TableRule {
                table: name,
                ..TableRule::default()
            },
        };
        if !names.alike_tables(&found.name, &target.name, false) {
            rule.rename = Some(found.name.clone());
        }
        rename_columns(&mut rule, table, found, names);
        match before {
            Some(at) => spec.rules[at] = rule,
            None if rule.rename.is_some() || !rule.columns.is_empty() => spec.rules.push(rule),
            None => {}
        }
    }
    spec
}

/// Returns the existing target tables that differ from a planned table only in case, and that the
/// job would therefore not fill.
pub fn case_mismatched_tables(
    targets: &[TableRef],
    existing: &[TableSchema],
    to: Engine,
) -> Vec<String> {
    let names = &to.facts().names;
    let known = CaseInsensitiveIndex::new(targets, existing, names);
    let other = |target: &TableRef| {
        let found = known.resolve(target)?;
        let is_exact = names.alike_tables(&found.name, &target.name, false);
        (!is_exact).then(|| found.full_name())
    };
    targets.iter().filter_map(other).collect()
}

/// A table's schema and lower-case name.
type FoldedName = (Option<String>, String);

fn folded_name(schema: &Option<String>, name: &str) -> FoldedName {
    (schema.clone(), name.to_ascii_lowercase())
}

/// The existing and planned target tables, indexed by lower-case name.
struct CaseInsensitiveIndex<'a> {
    existing: BTreeMap<FoldedName, Vec<&'a TableSchema>>,
    planned_counts: BTreeMap<FoldedName, usize>,
    names: &'a IdentifierRules,
}

impl<'a> CaseInsensitiveIndex<'a> {
    fn new(
        targets: &[TableRef],
        existing: &'a [TableSchema],
        names: &'a IdentifierRules,
    ) -> CaseInsensitiveIndex<'a> {
        let mut known = CaseInsensitiveIndex {
            existing: BTreeMap::new(),
            planned_counts: BTreeMap::new(),
            names,
        };
        for table in existing {
            let group = known
                .existing
                .entry(folded_name(&table.schema, &table.name));
            group.or_default().push(table);
        }
        for target in targets {
            let count = known
                .planned_counts
                .entry(folded_name(&target.schema, &target.name));
            *count.or_default() += 1;
        }
        known
    }

    /// Finds the existing table with exactly this name, or else the only one that differs just in
    /// case.
    fn resolve(&self, target: &TableRef) -> Option<&'a TableSchema> {
        let key = folded_name(&target.schema, &target.name);
        let candidates = self.existing.get(&key)?;
        let is_exact =
            |found: &&&TableSchema| self.names.alike_tables(&found.name, &target.name, false);
        match (candidates.iter().find(is_exact), candidates.as_slice()) {
            (Some(found), _) => Some(*found),
            (None, [found]) if self.planned_counts.get(&key) == Some(&1) => Some(*found),
            _ => None,
        }
    }
}

fn rename_columns(
    rule: &mut TableRule,
    table: &TableSchema,
    found: &TableSchema,
    names: &IdentifierRules,
) {
    for column in table.copied_columns() {
        let change = rule.of(&column.name);
        let name = change.map_or(column.name.as_str(), ColumnRule::name);
        let is_match = |other: &str| other.eq_ignore_ascii_case(name);
        let own: Vec<&str> = { found.columns.iter() }
            .map(|own| own.name.as_str())
            .filter(|own| is_match(own))
            .collect();
        let rivals = { table.columns.iter() }.filter(|other| is_match(&other.name));
        let [own] = own.as_slice() else { continue };
        if names.alike(own, name) || rivals.count() > 1 || change.is_some_and(|rule| rule.drop) {
            continue;
        }

        rule.column_mut(&column.name).rename = Some((*own).to_owned());
    }
}
