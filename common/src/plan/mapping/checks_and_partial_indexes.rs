//! Maps CHECK constraints, partial indexes and expression indexes to the target. Those that cannot be
//! translated are omitted with the reason.

use std::collections::BTreeSet;

use super::casts::{find_cast, find_origin};
use super::conversions::time_zones;
use crate::engine::{MappingContext, MappingDiagnostics, identifiers};
use crate::schema::{
    CanonicalType, CheckConstraint, Column, GeneratedExpression, Index, IndexColumn, Omission,
    PartialIndex, TableSchema,
};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::ColumnRule;
use crate::sql::condition::{index_keys, not_null_columns, references_column, where_clause};
use crate::sql::translate::{Purpose, TranslatedExpression};

/// The total length of strings that fits in an index entry on every engine, next to other keys.
const KEY_CHARS_MAX: u64 = 600;

/// Translates the CHECK constraints of each table. Columns must already have their target types.
pub(crate) fn map_check_constraints(
    sources: &[&TableSchema],
    tables: &mut [TableSchema],
    context: &MappingContext<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) {
    // MySQL requires CHECK constraint names to be unique per database.
    let mut seen = BTreeSet::new();
    // Native DDL already includes the constraints.
    let is_rebuilt = |(_, table): &(&&TableSchema, &mut TableSchema)| table.native_ddl.is_none();
    for (source, table) in sources.iter().zip(tables).filter(is_rebuilt) {
        if is_altered_in_place(source, table, context) {
            continue;
        }
        let (mut checks, mut is_exact) = (Vec::new(), true);
        for check in std::mem::take(&mut table.checks) {
            let title = format!(
                "{}: the CHECK constraint {}",
                source.full_name(),
                describe_check(&check)
            );
            let expression = match translate(
                &check.expression,
                Purpose::Check,
                source,
                table,
                context,
                spec,
            ) {
                Ok(translated) => {
                    is_exact &= translated.caveats.is_empty();
                    let note = |caveat: &String| format!("{title} is migrated, but {caveat}");
                    mapping.notes.extend(translated.caveats.iter().map(note));
                    if let Some(caveat) = &translated.exemption {
                        mapping.omissions.push(Omission {
                            kind: "non-ASCII part of check".to_owned(),
                            ..Omission::check(source, &check, note(caveat))
                        });
                    }
                    translated.sql
                }
                Err(reason) => {
                    let note = format!("{title} is not migrated, because {reason}");
                    mapping.omit(Omission::check(source, &check, note));
                    continue;
                }
            };
            let mut name = check.name;
            identifiers::shorten_identifier(
                &mut name,
                context.to,
                "CHECK constraint",
                &table.name,
                mapping,
            );
            if !seen.insert((table.schema.clone(), name.to_lowercase())) {
                name = String::new();
            }
            checks.push(CheckConstraint { name, expression });
        }
        table.admits_violations =
            !checks.is_empty() && is_exact && keeps_violations(source, context, spec);
        table.checks = checks;
    }
}

/// Returns whether the table is created by altering its original definition, which keeps even the
/// constraints that cannot be parsed.
fn is_altered_in_place(
    source: &TableSchema,
    table: &TableSchema,
    context: &MappingContext<'_>,
) -> bool {
    let mut columns = source.columns.iter().zip(&table.columns);
    context.from == context.to
        && context.to.facts().keys.in_definition
        && columns.all(|(old, new)| old.native_type == new.native_type)
}

/// Returns whether a row that violates an exactly translated constraint must have violated the source's
/// too, and the target can store it. The original source keeps enforcing its constraints after a cutover.
fn keeps_violations(source: &TableSchema, context: &MappingContext<'_>, spec: &JobSpec) -> bool {
    let (origin, target) = (find_origin(spec, source), context.to.sql_dialect());
    let is_changed = |column: &Column| {
        let rule = origin.column_rule(&column.name);
        rule.is_some_and(ColumnRule::changes_values) || find_cast(spec, &origin, column).is_some()
    };
    let is_constrained = |column: &&Column| {
        let mut checks = source.checks.iter();
        checks.any(|check| references_column(&check.expression, context.from, &column.name))
    };
    context.from != context.to
        && !spec.is_reverse()
        && target.admits_check_violations(context.version)
        && !source.columns.iter().filter(is_constrained).any(is_changed)
}

/// Translates an expression of a constraint or index. MySQL forbids both on AUTO_INCREMENT columns
/// and on columns that a foreign key action modifies.
fn translate(
    sql: &str,
    purpose: Purpose,
    source: &TableSchema,
    table: &TableSchema,
    context: &MappingContext<'_>,
    spec: &JobSpec,
) -> Result<TranslatedExpression, String> {
    let zones = time_zones(context, spec, source, table);
    let translated = context
        .translator()
        .zoned_expression(sql, purpose, (source, table), &zones);
    let translated = translated.map_err(|reason| reason.to_string())?;
    let acts = |action: &str| !matches!(action, "" | "NO ACTION" | "RESTRICT");
    let is_changed = |name: &&String| {
        let mut keys = table.foreign_keys.iter();
        table.column(name).is_some_and(|column| column.auto_increment)
            // Indexes are mapped before a key becomes auto-incrementing.
            || (purpose != Purpose::Check && table.primary_key == [name.as_str()])
            || keys.any(|key| key.columns.contains(name) && (acts(&key.on_update) || acts(&key.on_delete)))
    };
    match translated.columns.iter().find(is_changed) {
        Some(name) if !context.to.facts().keys.check_changing_columns => Err(format!(
            "the target does not allow it on {name}, whose value the server may set"
        )),
        _ => Ok(translated),
    }
}

fn describe_check(check: &CheckConstraint) -> String {
    match check.name.as_str() {
        "" => format!("({})", check.expression),
        name => format!("{name} ({})", check.expression),
    }
}

/// Translates the predicates and key expressions of indexes.
pub(crate) fn map_partial_indexes(
    source: &TableSchema,
    table: &mut TableSchema,
    context: &MappingContext<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) {
    for index in std::mem::take(&mut table.indexes) {
        let title = format!("index {} of {}", index.name, source.full_name());
        match map_index(&index, source, table, context, spec, mapping) {
            Ok((mapped, caveats)) => {
                let caveats = caveats.iter().filter(|_| index.unique);
                mapping
                    .notes
                    .extend(caveats.map(|caveat| format!("unique {title}: {caveat}")));
                table.indexes.push(mapped);
            }
            Err(reason) => mapping.omit(Omission::index(
                source,
                &index,
                format!("{title} is not created: {reason}"),
            )),
        }
    }
}

/// Returns the target's index and the caveats of its keys.
fn map_index(
    index: &Index,
    source: &TableSchema,
    table: &mut TableSchema,
    context: &MappingContext<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) -> Result<(Index, BTreeSet<String>), String> {
    let (mut mapped, mut caveats) = (index.clone(), BTreeSet::new());
    if !index.columns.is_empty() {
        return Ok((mapped, caveats));
    }
    let mut partial = mapped.partial.take().unwrap_or_default();
    let mut keys = native_keys(index, context);
    if partial.columns.is_empty() {
        let plain = |&(key, descending): &(&str, bool)| {
            Some(IndexColumn {
                name: key_column(key, table, context)?.name.clone(),
                prefix: None,
                descending,
            })
        };
        let columns: Option<Vec<_>> = keys.iter().flatten().map(plain).collect();
        partial.columns = columns.unwrap_or_default();
    }
    let (predicate, has_partial) = (&partial.condition, context.to.facts().keys.partial);
    // A full index serves the same queries. It is also unique for the same rows, if those outside the
    // predicate have a NULL in their key.
    let selector = format!("CASE WHEN {predicate} THEN 1 END");
    let needs_selector = index.unique && !has_partial && !excludes_only_nulls(&partial, context);
    if needs_selector && !partial.columns.is_empty() && can_add_columns(context, spec) {
        let translated = translate(&selector, Purpose::UniqueKey, source, table, context, spec)
            .map_err(|reason| format!("in the condition {predicate}, {reason}"))?;
        let selector = add_selector_column(table, index, translated.sql, context, mapping);
        mapped.columns = [partial.columns, vec![selector]].concat();
        return Ok((mapped, BTreeSet::from_iter(translated.caveats)));
    } else if needs_selector {
        if let Some(keys) = &mut keys {
            keys.push((&selector, false));
        }
        partial.columns.clear();
    }
    if partial.columns.is_empty() {
        let translated = translate_keys(keys, index, source, table, context, spec);
        (partial.keys, caveats) = translated.map_err(|reason| match needs_selector {
            true => format!("the target has no partial indexes, and {reason}"),
            false => reason,
        })?;
    }
    let condition = if has_partial && !predicate.is_empty() {
        let purpose = Purpose::IndexPredicate;
        translate(predicate, purpose, source, table, context, spec)
            .map_err(|reason| format!("in the condition {predicate}, {reason}"))?
            .sql
    } else {
        String::new()
    };
    if condition.is_empty() && partial.keys.is_empty() {
        mapped.columns = partial.columns;
    } else {
        mapped.partial = Some(PartialIndex {
            condition,
            ..partial
        });
    }
    Ok((mapped, caveats))
}

/// The original source gets no columns that its application has not declared.
fn can_add_columns(context: &MappingContext<'_>, spec: &JobSpec) -> bool {
    let target = context.to.sql_dialect();
    target.has_invisible_key_columns(context.version)
        && !spec.is_reverse()
        && !spec.has_earlier_defaults
}

/// Appends the column that is NULL in the rows outside a partial index, which a unique key with that
/// column therefore ignores.
fn add_selector_column(
    table: &mut TableSchema,
    index: &Index,
    expression: String,
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) -> IndexColumn {
    let mut name = format!("covered_by_{}", index.name);
    identifiers::shorten_identifier(&mut name, context.to, "column", &table.name, mapping);
    mapping.notes.push(format!(
        "{}: the invisible column {name} stands for the condition of index {}",
        table.full_name(),
        index.name
    ));
    table.columns.push(Column {
        is_implicit: true,
        generated: Some(GeneratedExpression {
            expression,
            stored: false,
        }),
        ..Column::new(&name, "TINYINT(1)", CanonicalType::Bool)
    });
    IndexColumn {
        name,
        prefix: None,
        descending: false,
    }
}

/// Returns whether an index covers every row in which none of its columns is NULL.
fn excludes_only_nulls(partial: &PartialIndex, context: &MappingContext<'_>) -> bool {
    let is_key = |name: &String| {
        let mut keys = partial.columns.iter();
        keys.any(|key| context.from.facts().names.alike(&key.name, name))
    };
    not_null_columns(&partial.condition, context.from).is_some_and(|names| names.iter().all(is_key))
}

/// Returns the keys of an index in the source's dialect, each with whether it descends.
fn native_keys<'a>(index: &'a Index, context: &MappingContext<'_>) -> Option<Vec<(&'a str, bool)>> {
    index
        .native
        .as_deref()
        // A predicate that the catalog did not report would be lost.
        .filter(|native| index.partial.is_some() || where_clause(native, context.from).is_none())
        .and_then(|native| index_keys(native, context.from))
}

/// Returns the column of a key that is no expression.
fn key_column<'a>(
    key: &str,
    table: &'a TableSchema,
    context: &MappingContext<'_>,
) -> Option<&'a Column> {
    let name = context.from.syntax().unquote(key);
    let mut columns = table.columns.iter();
    columns
        .find(|column| context.from.facts().names.alike(&column.name, &name))
        .filter(|column| column.canonical != CanonicalType::Json)
}

fn translate_keys(
    found: Option<Vec<(&str, bool)>>,
    index: &Index,
    source: &TableSchema,
    table: &TableSchema,
    context: &MappingContext<'_>,
    spec: &JobSpec,
) -> Result<(Vec<String>, BTreeSet<String>), String> {
    let Some(found) = found else {
        return Err(format!(
            "{} has no equivalent of its kind or options",
            context.to.title()
        ));
    };
    let purpose = if index.unique {
        Purpose::UniqueKey
    } else {
        Purpose::IndexKey
    };
    let (mut keys, mut caveats, mut read) = (Vec::new(), BTreeSet::new(), Vec::new());
    for (key, descending) in found {
        let sql = if let Some(column) = key_column(key, table, context) {
            read.push(column.name.clone());
            context.to.facts().lexis.quoted(&column.name)
        } else {
            let translated = translate(key, purpose, source, table, context, spec)
                .map_err(|reason| format!("in the key {key}, {reason}"))?;
            caveats.extend(translated.caveats);
            read.extend(translated.columns);
            translated.sql
        };
        keys.push(sql + if descending { " DESC" } else { "" });
    }
    require_expression_index(&read, table, context)?;
    Ok((keys, caveats))
}

/// Fails unless the target can index expressions that read these columns.
fn require_expression_index(
    read: &[String],
    table: &TableSchema,
    context: &MappingContext<'_>,
) -> Result<(), String> {
    let chars = |name: &String| match table.column(name)?.canonical {
        CanonicalType::Text { max_chars: length } | CanonicalType::Bytes { max_len: length } => {
            length.map(u64::from)
        }
        _ => Some(0),
    };
    let is_long = read
        .iter()
        .map(chars)
        .sum::<Option<u64>>()
        .is_none_or(|chars| chars > KEY_CHARS_MAX);
    let supports = |is_long| {
        context
            .to
            .sql_dialect()
            .has_expression_indexes(context.version, is_long)
    };
    if !supports(is_long) {
        let which = if supports(false) {
            " on long strings"
        } else {
            ""
        };
        return Err(format!("the target has no expression indexes{which}"));
    }
    Ok(())
}
