//! Turns a job's name rule into ordinary rename rules, and refuses names that would collide.
//!
//! Invariant: an existing rename is never replaced, so explicit and planned names stay.

use std::collections::{BTreeMap, BTreeSet};

use super::target_table_ref;
use crate::base::error_code::{Code, Failure};
use crate::schema::{Catalog, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::{ColumnRule, TableRule, index_rules};

/// Returns the job with the renames that its name rule implies for `tables`.
pub(crate) fn add_rule_renames(spec: &JobSpec, tables: &[&TableSchema]) -> JobSpec {
    complete_rules(spec, tables, |_, converted| converted)
}

/// Returns the job with renames that exempt the other names of the planned `tables` from its name
/// rule. After a cutover, the application may have created such names on the target.
pub(crate) fn keep_planned_names(spec: &JobSpec, tables: &[&TableSchema]) -> JobSpec {
    complete_rules(spec, tables, |name, _| name.to_owned())
}

/// Chooses a target name from a source name and its different conversion.
type NameChoice = fn(&str, String) -> String;

fn complete_rules(spec: &JobSpec, tables: &[&TableSchema], choose: NameChoice) -> JobSpec {
    let mut completed = spec.clone();
    if spec.name_rule.is_none() {
        return completed;
    }
    let indexes = index_rules(&spec.rules);
    for table in tables {
        let known = indexes.get(&table.full_name()).copied();
        let stated = known.map(|at| spec.rules[at].clone());
        match (known, complete_rule(spec, table, stated, choose)) {
            (Some(at), Some(rule)) => completed.rules[at] = rule,
            (_, rule) => completed.rules.extend(rule),
        }
    }
    completed
}

/// Returns a table's `rule` with the renames that the job's name rule implies.
pub fn with_rule_renames(
    spec: &JobSpec,
    table: &TableSchema,
    rule: Option<TableRule>,
) -> Option<TableRule> {
    complete_rule(spec, table, rule, |_, converted| converted)
}

fn complete_rule(
    spec: &JobSpec,
    table: &TableSchema,
    rule: Option<TableRule>,
    choose: NameChoice,
) -> Option<TableRule> {
    let Some(name_rule) = spec.name_rule else {
        return rule;
    };
    let rename = |name: &str| {
        let converted = name_rule.convert(name);
        (converted != name).then(|| choose(name, converted))
    };
    let had_rule = rule.is_some();
    let mut rule = rule.unwrap_or_default();
    (rule.table, rule.renames_in_expressions) = (table.full_name(), true);
    rule.rename = rule.rename.take().or_else(|| rename(&table.name));
    // A planned rule may name a column that the source has dropped since.
    rule.columns
        .retain(|change| table.column(&change.column).is_some() || !is_rule_rename(spec, change));
    for column in &table.columns {
        let stated = rule.of(&column.name);
        if stated.is_none_or(|change| !change.drop && change.rename.is_none())
            && let Some(name) = rename(&column.name)
        {
            rule.column_mut(&column.name).rename = Some(name);
        }
    }
    (had_rule || rule.rename.is_some() || !rule.columns.is_empty()).then_some(rule)
}

/// Returns whether a column's rule does only what the job's name rule implies. An existing target
/// column may have changed the letter case.
pub fn is_rule_rename(spec: &JobSpec, change: &ColumnRule) -> bool {
    let both = spec.name_rule.zip(change.rename.as_deref());
    change.only_renames()
        && both.is_some_and(|(rule, name)| rule.convert(&change.column).eq_ignore_ascii_case(name))
}

/// Returns the `rename` of a table or column whose source name changes from `old` to `new`. A name
/// that the name rule produced changes too, and any other stays.
pub fn carried_rename(
    spec: &JobSpec,
    rename: Option<&str>,
    old: &str,
    new: &str,
) -> Option<String> {
    let rename = rename?;
    let rule = spec.name_rule.filter(|rule| rule.convert(old) == rename);
    Some(rule.map_or_else(|| rename.to_owned(), |rule| rule.convert(new)))
}

/// Removes the name rule's renames from the column rules that `stated` gives only a name, because
/// only such a rule exempts its column from an inherited mask.
pub(crate) fn restore_bare_rules(planned: &mut JobSpec, stated: &JobSpec) {
    let stated_rules = stated.rules_by_table();
    for rule in &mut planned.rules {
        let own = stated_rules.get(rule.table.as_str());
        for change in &mut rule.columns {
            let own = own.and_then(|own| own.of(&change.column));
            if own.is_some_and(|own| own.rename.is_none()) && is_rule_rename(stated, change) {
                change.rename = None;
            }
        }
    }
}

/// Refuses a name rule within one engine, and all names that it makes equal. `spec` must have the
/// renames of the catalog's tables and of the `others`, which were planned earlier.
pub(crate) fn check_name_rule(
    spec: &JobSpec,
    catalog: &Catalog,
    others: &[&TableSchema],
) -> Result<(), Failure> {
    let (from, to) = (catalog.source.engine, catalog.target.engine);
    if from == to {
        let what = format!("the name rule {}", JobSpec::NAME_RULE_NEEDS_TWO_ENGINES);
        return Err(Failure::new(Code::RuleInvalid, what));
    }
    let names = &to.facts().names;
    let mut sources: BTreeMap<(String, Option<String>), BTreeSet<String>> = BTreeMap::new();
    let mut add_relation = |relation: &TableSchema, title: String| {
        let name = target_table_ref(spec, relation, from, to).to_string();
        let name = names.folded_table(&name, catalog.target.folds_names);
        sources.entry((name, None)).or_default().insert(title);
    };
    let tables = catalog.tables.iter().map(|table| &table.schema);
    for table in tables.clone().chain(others.iter().copied()) {
        add_relation(table, format!("table {}", table.full_name()));
    }
    for view in &catalog.objects {
        if view.kind == "view" && spec.excluding(view).is_none() {
            let place = from.dialect().object_syntax().view_name(&view.name);
            let relation = TableSchema {
                schema: place.schema,
                name: place.name,
                ..TableSchema::default()
            };
            add_relation(&relation, view.title());
        }
    }
    for table in tables {
        let (rule, table_name) = (spec.rule_of(table), table.full_name());
        for column in &table.columns {
            let change = rule.and_then(|rule| rule.of(&column.name));
            if change.is_none_or(|change| !change.drop) {
                let name = names.folded(change.map_or(column.name.as_str(), ColumnRule::name));
                let titles = sources.entry((name, Some(table_name.clone()))).or_default();
                titles.insert(format!("column {table_name}.{}", column.name));
            }
        }
    }
    sources.retain(|_, titles| titles.len() > 1);
    if sources.is_empty() {
        return Ok(());
    }
    let problems = Vec::from_iter(sources.into_iter().map(|((name, _), titles)| {
        let titles = Vec::from_iter(titles).join(" and ");
        format!("{titles} would have the same name {name} on the target")
    }));
    let fix = "give one of the tables or columns its own `rename` in a job file \
               (docs/guides/transform.md), or exclude a table or view with -x";
    Err(Failure::new(Code::RuleInvalid, problems.join("; ")).fix(fix))
}
