//! Proposes the target's boolean type for the columns that the source declares as booleans.

use std::collections::BTreeSet;

use super::columns::{ColumnPair, casts_by_type};
use super::evidence::{Scanned, boolean_test, boolean_type, is_unopposed, lost_booleans};
use crate::assessment::decision::{Decision, JobSetting, list_names};
use crate::assessment::scan_result::Resolution;
use crate::engine::type_name_parser::parse_canonical_type;
use crate::plan::Plan;
use crate::plan::mapping::find_source_cast;
use crate::schema::{CanonicalType as T, ColumnDefault};
use crate::spec::job::JobSpec;

/// Decides for booleans that are stored as 0 and 1. Other columns of the same type are exceptions.
pub(super) fn numbers(spec: &JobSpec, plan: &Plan, scanned: &Scanned) -> Option<Decision> {
    let (to, columns) = candidates(spec, plan)?;
    let linked = foreign_key_columns(plan);
    let (fit, mut others): (Vec<_>, Vec<_>) = columns.into_iter().partition(|column| {
        matches!(column.source.canonical, T::Int { .. } | T::Bit { .. })
// Only other values make inspection overrule a boolean type.
&& parse_canonical_type(plan.source.engine, &column.source.native_type) != Some(T::Bool)
            && holds_booleans(column, scanned)
            && !linked.contains(&(column.table.source.name.as_str(), column.source.name.as_str()))
    });
    if fit.is_empty() && !plan.source.engine.facts().takes_any_value {
        // Without stated types, the job would advise an assessment again.
        others.retain(|column| !is_unopposed(scanned, column.table, &column.source.name));
        let settings = others
            .iter()
            .map(|column| cast(column, &column.target.native_type))
            .collect();
        let decision = Decision::new(
            "boolean",
            others.iter().map(ColumnPair::name).collect(),
            "these columns hold other values than 0 and 1",
        )?;
        return Some(decision.with_fix(settings, "they keep their type"));
    }
    let types = BTreeSet::from_iter(
        fit.iter()
            .map(|column| column.source.native_type.to_lowercase()),
    );
    others.retain(|column| types.contains(&column.source.native_type.to_lowercase()));
    let mut advice = format!(
        "they become {to}; remove this if the application's SQL compares them with 0 and 1, or if it may \
         store other numbers, which stop CDC"
    );
    if !others.is_empty() {
        let names = list_names(&Vec::from_iter(others.iter().map(ColumnPair::name)));
        advice += &format!("; these columns can hold other values and keep their type: {names}");
    }
    // The type of a dynamically typed exception may still depend on its findings.
    let settings = if plan.source.engine.facts().takes_any_value && !others.is_empty() {
        fit.iter().map(|column| cast(column, &to)).collect()
    } else {
        let exceptions = others
            .iter()
            .map(|column| cast(column, &column.target.native_type));
        casts_by_type(&fit, &to)
            .into_iter()
            .chain(exceptions)
            .collect()
    };
    let description = "booleans get a type that cannot be compared with TRUE and FALSE";
    let decision = Decision::new(
        "boolean",
        fit.iter().map(ColumnPair::name).collect(),
        description,
    )?;
    Some(decision.with_fix(settings, advice))
}

/// Decides for booleans that are stored as words, such as `t` and `f`.
pub(super) fn words(spec: &JobSpec, plan: &Plan, scanned: &Scanned) -> Option<Decision> {
    let (to, mut columns) = candidates(spec, plan)?;
    columns.retain(|column| {
        matches!(column.source.canonical, T::Text { .. }) && holds_booleans(column, scanned)
    });
    let names = columns.iter().map(ColumnPair::name).collect();
    let decision = Decision::new(
        "boolean-words",
        names,
        "booleans that are stored as words become text",
    )?;
    let settings = columns.iter().map(|column| cast(column, &to)).collect();
    Some(decision.with_fix(settings, format!("they become {to}")))
}

/// Returns the target's boolean type if it is distinct from numbers, and the columns that could get it.
fn candidates<'a>(spec: &JobSpec, plan: &'a Plan) -> Option<(String, Vec<ColumnPair<'a>>)> {
    let engine = plan.target.engine;
    let to =
        boolean_type(engine).filter(|name| parse_canonical_type(engine, name) == Some(T::Bool))?;
    if !spec.makes_tables() || engine == plan.source.engine || engine.facts().takes_any_value {
        return None;
    }
    let columns = plan
        .tables
        .iter()
        .flat_map(|table| lost_booleans(plan, table));
    let columns = columns.filter(|column| {
        find_source_cast(
            spec,
            column.table.rule.as_ref(),
            &column.source.name,
            column.source,
        )
        .is_none()
    });
    Some((to, columns.collect()))
}

/// Returns whether neither the rows, the server nor the job give the column another value.
fn holds_booleans(column: &ColumnPair<'_>, scanned: &Scanned) -> bool {
    let ColumnPair { table, source, .. } = *column;
    let rule = table.rule.as_ref().and_then(|rule| rule.of(&source.name));
    let has_other_default = matches!(&source.default, Some(ColumnDefault::Literal(text)) if !boolean_test(source)(text.as_bytes()));
    is_unopposed(scanned, table, &source.name)
        && !has_other_default
        && !source.auto_increment
        && source.generated.is_none()
        && rule.is_none_or(|rule| !rule.changes_values() && rule.stored_as.is_none())
}

/// Returns the tables and columns at both ends of all foreign keys, whose types must match.
fn foreign_key_columns(plan: &Plan) -> BTreeSet<(&str, &str)> {
    let mut columns = BTreeSet::new();
    for table in plan.tables.iter().map(|table| &table.source) {
        for key in &table.foreign_keys {
            for (own, other) in key.columns.iter().zip(&key.references_columns) {
                columns.insert((table.name.as_str(), own.as_str()));
                columns.insert((key.references_table.as_str(), other.as_str()));
            }
        }
    }
    columns
}

fn cast(column: &ColumnPair<'_>, to: &str) -> JobSetting {
    JobSetting::Resolution {
        table: column.table.source.full_name(),
        column: column.source.name.clone(),
        resolution: Resolution::Cast(to.to_owned()),
    }
}
