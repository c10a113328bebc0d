//! Validates a job's rules against the source tables, and reports all errors together before
//! anything is changed.

use std::collections::{BTreeMap, BTreeSet};

use cel::Value;

use crate::base::did_you_mean::closest_match;
use crate::base::error_code::{Code, Failure};
use crate::engine::type_name_parser;
use crate::plan::naming;
use crate::schema::{CanonicalType, Column, Engine, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::{ColumnRule, Mask, TableRule};
use crate::sql::condition::references_column;
use crate::transform::expression::{Expression, computed_column, unknown_column_message};

/// Rejects invalid rules and tables whose names would collide on the target.
pub(crate) fn validate_rules(
    sources: &[&TableSchema],
    spec: &JobSpec,
    engines: (Engine, Engine),
) -> Result<(), Failure> {
    let same = colliding_tables(sources, spec, engines);
    let mut all: Vec<String> = { same.iter() }
        .map(|(name, tables)| {
            format!(
                "tables {} would all be named {name} on the target",
                tables.join(", ")
            )
        })
        .collect();
    let of_rules = rule_errors(sources, spec, engines.1);
    let rules_fit = of_rules.is_empty();
    all.extend(of_rules);
    if all.is_empty() {
        return Ok(());
    }
    let failure = Failure::new(Code::RuleInvalid, all.join("; "));
    let first = same.values().next().filter(|_| rules_fit);
    Err(match first.and_then(|tables| tables.last()) {
        Some(table) => failure.fix(format!(
            "rename all but one of these tables in a job file ([[table]] name = {table:?}, \
             rename = \"…\"; see docs/guides/transform.md), or exclude them with -x"
        )),
        None => failure,
    })
}

/// Returns the errors in the job's rules, each prefixed with its table and column.
fn rule_errors(sources: &[&TableSchema], spec: &JobSpec, target: Engine) -> Vec<String> {
    let mut problems = Vec::new();
    let names: Vec<String> = sources.iter().map(|table| table.full_name()).collect();
    let known: Vec<&str> = names.iter().map(String::as_str).collect();
    let by_name: BTreeMap<&String, &TableSchema> =
        names.iter().zip(sources.iter().copied()).rev().collect();
    let mut ruled = BTreeSet::new();
    for rule in &spec.rules[usize::from(spec.is_sharded() || spec.is_merged())..] {
        if !ruled.insert(&rule.table) {
            problems.push(format!("table {} has more than one rule", rule.table));
        }
        match by_name.get(&rule.table).copied() {
            Some(table) => {
                let mut found = RuleValidator {
                    table,
                    target,
                    problems: Vec::new(),
                };
                found.check_rule(rule);
                problems.append(&mut found.problems);
            }
            None if spec.excludes(&rule.table) => {}
            // The full backup has validated the rules, and a later run may lack some of its tables.
            None if spec.copies_for_chain() || spec.since().is_some() => {}
            None => problems.push(match closest_match(&rule.table, &known) {
                Some(near) => format!(
                    "the rule for {} matches no table of the job; did you mean {near}?",
                    rule.table
                ),
                None => format!("the rule for {} matches no table of the job", rule.table),
            }),
        }
    }
    problems
}

/// Returns an error for each generated column that depends on a masked column, directly or
/// indirectly, and is neither masked nor dropped.
pub(crate) fn find_mask_leaks(
    table: &TableSchema,
    rule: &TableRule,
    engine: Engine,
) -> Vec<String> {
    let masked = rule.columns.iter().filter(|change| change.mask.is_some());
    let mut open: Vec<(&str, &str)> = masked.map(|item| (&*item.column, &*item.column)).collect();
    let mut derived = BTreeMap::new();
    while let Some((base, masked)) = open.pop() {
        for column in &table.columns {
            let generated = column.generated.as_ref();
            let is_derived =
                generated.is_some_and(|item| references_column(&item.expression, engine, base));
            if is_derived && derived.insert(column.name.as_str(), masked).is_none() {
                open.push((&column.name, masked));
            }
        }
    }
    derived.retain(|name, _| {
        !rule
            .of(name)
            .is_some_and(|own| own.drop || own.mask.is_some())
    });
    let table = table.full_name();
    let describe = |(name, masked)| {
        format!(
            "{table}.{name}: is generated from the masked column {masked} and would be copied \
             unmasked"
        )
    };
    derived.into_iter().map(describe).collect()
}

/// Returns the groups of source tables that would get the same target name, keyed by that name.
fn colliding_tables(
    sources: &[&TableSchema],
    spec: &JobSpec,
    (from, to): (Engine, Engine),
) -> BTreeMap<String, Vec<String>> {
    let mut named: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for table in sources {
        let name = naming::target_table_ref(spec, table, from, to).to_string();
        let name = to.facts().names.folded_table(&name, false);
        named.entry(name).or_default().push(table.full_name());
    }
    named.retain(|_, tables| tables.len() > 1);
    named
}

/// Collects the errors in the rule of one table.
struct RuleValidator<'a> {
    table: &'a TableSchema,
    target: Engine,
    problems: Vec<String>,
}

impl RuleValidator<'_> {
    fn report(&mut self, column: &str, what: impl std::fmt::Display) {
        let table = self.table.full_name();
        self.problems.push(match column {
            "" => format!("{table}: {what}"),
            _ => format!("{table}.{column}: {what}"),
        });
    }

    fn check_rule(&mut self, rule: &TableRule) {
        for (no, change) in rule.columns.iter().enumerate() {
            if rule.columns[..no]
                .iter()
                .any(|other| other.column == change.column)
            {
                self.report(&change.column, "has more than one rule");
            }
            match self.table.column(&change.column) {
                Some(column) => self.check_column(change, column),
                None => self.report("", unknown_column_message(&change.column, self.table)),
            }
        }
        self.check_generated(rule);
        self.check_redacted_keys(rule);
        if let Some(filter) = &rule.filter {
            match Expression::compile(filter, self.table) {
                Ok(filter) => match filter.tried() {
                    None | Some(Value::Bool(_)) => {}
                    Some(other) => {
                        let kind = other.type_of();
                        self.report(
                            "",
                            format!("filter: must return true or false, but has type {kind}"),
                        );
                    }
                },
                Err(what) => self.report("", format!("filter: {what}")),
            }
        }
        for computed in &rule.computed {
            let name = &computed.column;
            let ty = type_name_parser::parse_canonical_type(self.target, &computed.ty);
            if ty.is_none() {
                let what = format!(
                    "{:?} is not a supported {} type for a computed column",
                    computed.ty,
                    self.target.title()
                );
                self.report(name, what);
            }
            let tried = match Expression::compile(&computed.expression, self.table) {
                Ok(expression) => expression.tried().cloned(),
                Err(what) => {
                    self.report(name, what);
                    None
                }
            };
            // A sample string says nothing about whether real results would be numeric, so it is
            // not checked.
            let tried = tried.filter(|value| !matches!(value, Value::String(_)));
            if let (Some(ty), Some(value)) = (ty, tried)
                && let Err(what) =
                    computed_column::write_computed_value(&value, &ty, &mut Vec::new())
            {
                self.report(name, what);
            }
        }
        self.check_column_names(rule);
    }

    fn check_column(&mut self, change: &ColumnRule, column: &Column) {
        let name = &column.name;
        if change.drop {
            if change.rename.is_some() || change.cast.is_some() || change.changes_values() {
                self.report(
                    name,
                    "`drop` cannot be combined with rename, cast, trim, null_if or mask",
                );
            }
            return;
        }
        if column.generated.is_some() && (change.changes_values() || change.cast.is_some()) {
            self.report(
                name,
                "is a generated column, so its values cannot be changed",
            );
        }
        if change.trim.is_some() && !is_text(&column.canonical) {
            let what = format!(
                "trim requires a text column, but the type is {}",
                column.native_type
            );
            self.report(name, what);
        }
        if change.mask.is_some() && change.cast.is_some() {
            self.report(name, "a masked column is always text and cannot be cast");
        }
        let is_key = self.table.primary_key.contains(name);
        if is_key && !change.null_if.is_empty() {
            self.report(name, "null_if is not allowed on a primary key column");
        }
    }

    /// Reports generated columns that depend on a column that the rule drops, renames or masks.
    fn check_generated(&mut self, rule: &TableRule) {
        let is_changed =
            |change: &ColumnRule| change.drop || change.rename.is_some() || change.mask.is_some();
        let mut found = Vec::new();
        for column in &self.table.columns {
            let dropped = rule.of(&column.name).is_some_and(|change| change.drop);
            let Some(generated) = column.generated.as_ref().filter(|_| !dropped) else {
                continue;
            };
            for change in rule.columns.iter().filter(|change| is_changed(change)) {
                // Columns are still generated at this point only if source and target use the same
                // engine.
                if references_column(&generated.expression, self.target, &change.column) {
                    found.push((column.name.clone(), change.column.clone()));
                }
            }
        }
        for (name, from) in found {
            let what = format!(
                "is generated from {from}, which the rule changes: drop the generated column \
                 or replace it with a computed column"
            );
            self.report(&name, what);
        }
    }

    /// Reports primary and unique keys in which every column is redacted, which would make all rows
    /// duplicates.
    fn check_redacted_keys(&mut self, rule: &TableRule) {
        let redacted = |name: &str| {
            let mask = rule.of(name).and_then(|change| change.mask.as_ref());
            matches!(mask, Some(Mask::Redact { .. }))
        };
        let key = &self.table.primary_key;
        if !key.is_empty() && key.iter().all(|name| redacted(name)) {
            self.report(
                "",
                "redact would give all rows the same primary key; use hash instead",
            );
        }
        let unique = self.table.indexes.iter().filter(|index| index.unique);
        let equal: Vec<String> = unique
            .filter(|index| {
                let mut columns = index.columns.iter();
                !index.columns.is_empty() && columns.all(|column| redacted(&column.name))
            })
            .map(|index| index.name.clone())
            .collect();
        for index in equal {
            let what = format!(
                "redact would give all rows the same value in unique index {index}; use hash \
                 instead"
            );
            self.report("", what);
        }
    }

    /// Checks that at least one column remains and that all column names are distinct.
    fn check_column_names(&mut self, rule: &TableRule) {
        let retained = self
            .table
            .columns
            .iter()
            .filter_map(|column| match rule.of(&column.name) {
                Some(change) if change.drop => None,
                Some(change) => Some(change.name()),
                None => Some(column.name.as_str()),
            });
        let computed = rule
            .computed
            .iter()
            .map(|computed| computed.column.as_str());
        let mut count: BTreeMap<String, u32> = BTreeMap::new();
        for name in retained.chain(computed) {
            let name = self.target.facts().names.folded(name);
            *count.entry(name).or_default() += 1;
        }
        if count.is_empty() {
            self.report("", "the rule drops every column");
        }
        for (name, times) in count {
            if times > 1 {
                self.report("", format!("{times} columns would be named {name}"));
            }
        }
    }
}

fn is_text(canonical: &CanonicalType) -> bool {
    matches!(
        canonical,
        CanonicalType::Text { .. } | CanonicalType::Any | CanonicalType::Json
    )
}
