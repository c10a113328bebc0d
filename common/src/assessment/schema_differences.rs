//! Names the differences between the source's tables and those that an application has created on
//! the target. A mere difference in size is not one, because the scan checks every value.

use std::collections::BTreeSet;

use super::finding::{Finding, Severity};
use super::scan_result::Resolution;
use crate::engine::mapping::indexes_and_keys::is_in_unique_key;
use crate::engine::type_name_parser::parse_canonical_type;
use crate::plan::{Plan, TablePlan, mapping};
use crate::schema::table_index::TableIndex;
use crate::schema::{CanonicalType as T, Column, Engine, ForeignKey, PartitionRole, TableSchema};

/// Compares the planned tables with all tables of the target. `rows_of` returns the number of rows of
/// a source table, and `is_excluded` whether the job ignores a table.
pub(super) fn find_differences(
    plan: &Plan,
    existing: &[TableSchema],
    rows_of: impl Fn(&str) -> u64,
    is_excluded: impl Fn(&str) -> bool,
) -> Vec<Finding> {
    let (index, mut matched, mut findings) =
        (TableIndex::new(existing), BTreeSet::new(), Vec::new());
    for table in plan.tables.iter().filter(|_| !existing.is_empty()) {
        let name = table.source.full_name();
        let Some(found) = mapping::find_existing_table(&table.target, &index, &plan.target) else {
            findings.push(difference(
                "table-not-on-target",
                (&name, ""),
                "the job creates this table",
            ));
            continue;
        };
        matched.insert(found.place());
        findings.extend(compare_columns(
            table,
            found,
            plan.target.engine,
            rows_of(&name),
        ));
        findings.extend(compare_constraints(&name, table.rows(), found));
    }
    for table in existing
        .iter()
        .filter(|table| table.member != Some(PartitionRole::Leaf))
    {
        let name = table.full_name();
        if !matched.contains(&table.place()) && !is_excluded(&name) {
            findings.push(difference(
                "table-not-on-source",
                (&name, ""),
                "the job does not load this table",
            ));
        }
    }
    findings
}

fn difference(
    code: &'static str,
    subject: (&str, &str),
    description: impl Into<String>,
) -> Finding {
    Finding::new(code, Severity::Difference, subject, description)
}

fn compare_columns(
    table: &TablePlan,
    found: &TableSchema,
    engine: Engine,
    rows: u64,
) -> Vec<Finding> {
    let (name, source, mut findings) = (
        table.source.full_name(),
        table.unconverted_rows(),
        Vec::new(),
    );
    for target in found.columns.iter().filter(|column| !column.is_implicit) {
        let is_same = |column: &&Column| engine.facts().names.alike(&column.name, &target.name);
        let declared = parse_canonical_type(engine, &target.native_type);
        let Some(column) = source.columns.iter().find(is_same) else {
            findings.push(extra_column(&name, (found, target), declared, rows));
            continue;
        };
        let subject = (name.as_str(), table.source_name(&column.name));
        if !is_same_kind(
            &column.canonical,
            declared.as_ref().unwrap_or(&target.canonical),
        ) && column.native_type != target.native_type
        {
            let types = format!(
                "{} on the source, {} on the target",
                column.native_type, target.native_type
            );
            findings.push(difference("type-differs", subject, types));
        }
        if column.nullable != target.nullable && !found.primary_key.contains(&target.name) {
            let side = if column.nullable { "target" } else { "source" };
            findings.push(difference(
                "nullability-differs",
                subject,
                format!("NOT NULL only on the {side}"),
            ));
        }
    }
    findings
}

fn is_same_kind(left: &T, right: &T) -> bool {
    let is_timestamp =
        |canonical: &T| matches!(canonical, T::DateTime { .. } | T::Timestamp { .. });
    std::mem::discriminant(left) == std::mem::discriminant(right)
        || (is_timestamp(left) && is_timestamp(right))
}

/// Describes a column that only the target has. Without a default, it rejects every row.
fn extra_column(
    table: &str,
    (found, column): (&TableSchema, &Column),
    declared: Option<T>,
    rows: u64,
) -> Finding {
    let (code, subject) = ("column-not-on-source", (table, column.name.as_str()));
    if column.nullable
        || column.default.is_some()
        || column.auto_increment
        || column.generated.is_some()
    {
        return difference(
            code,
            subject,
            "copied rows get the target's default or NULL",
        );
    }
    let severity = if rows > 0 {
        Severity::Blocking
    } else {
        Severity::Warning
    };
    let finding = Finding {
        count: Some(rows),
        ..Finding::new(
            code,
            severity,
            subject,
            "the target column is NOT NULL and has no default",
        )
    };
    if is_in_unique_key(found, &column.name) {
        let advice = "the table is not copied; or fill this key with `rename` or a computed column";
        return finding.with_choice(Resolution::ExcludeTable, advice);
    }
    let expression = match declared {
        Some(T::Text { .. }) => "''",
        Some(T::Bool) => "false",
        Some(T::Int { .. } | T::Decimal { .. } | T::Numeric) => "0",
        _ => {
            return finding.with_choice(
                None,
                "give it a default, or fill it with `rename` or a computed column",
            );
        }
    };
    let computed = Resolution::Computed {
        type_name: column.native_type.clone(),
        expression: expression.to_owned(),
    };
    finding.with_choice(
        computed,
        "every row gets this value; or `rename` a source column to fill it",
    )
}

/// Describes a table's keys in a form that is independent of the engine and of constraint names.
fn keys(table: &TableSchema) -> BTreeSet<String> {
    let list = |names: &[String]| {
        Vec::from_iter(BTreeSet::from_iter(
            names.iter().map(|name| name.to_lowercase()),
        ))
        .join(", ")
    };
    let unique =
        table
            .indexes
            .iter()
            .filter(|index| index.unique)
            .map(|index| {
                match Vec::from_iter(index.columns.iter().map(|column| column.name.clone())) {
                    names if names.is_empty() => format!("unique index {}", index.name),
                    names => format!("unique key ({})", list(&names)),
                }
            });
    let primary = (!table.primary_key.is_empty())
        .then(|| format!("unique key ({})", list(&table.primary_key)));
    let foreign = |key: &ForeignKey| {
        format!(
            "foreign key ({}) to {}",
            list(&key.columns),
            key.references_table.to_lowercase()
        )
    };
    unique
        .chain(primary)
        .chain(table.foreign_keys.iter().map(foreign))
        .collect()
}

fn compare_constraints(name: &str, source: &TableSchema, target: &TableSchema) -> Vec<Finding> {
    let (ours, theirs) = (keys(source), keys(target));
    let checks = target
        .checks
        .iter()
        .filter(|check| source.checks.iter().all(|other| other.name != check.name));
    let added = theirs
        .difference(&ours)
        .cloned()
        .chain(checks.map(|check| check.clause(str::to_owned)));
    let added = added.map(|clause| difference("constraint-not-on-source", (name, ""), clause));
    let missing = ours
        .difference(&theirs)
        .map(|clause| difference("constraint-not-on-target", (name, ""), clause));
    added.chain(missing).collect()
}
