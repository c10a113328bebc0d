//! Maps CHECK constraints, partial indexes and expression indexes to the target. Those that cannot be
//! translated are omitted with the reason.

use std::collections::BTreeSet;

use super::conversions::time_zones;
use crate::engine::{MappingContext, MappingDiagnostics, identifiers};
use crate::schema::{CanonicalType, CheckConstraint, Index, Omission, PartialIndex, TableSchema};
use crate::spec::job::JobSpec;
use crate::sql::condition::{index_keys, where_clause};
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
        // A table whose original definition is altered keeps even the constraints that cannot be parsed.
        let mut columns = source.columns.iter().zip(&table.columns);
        if context.from == context.to
            && context.to.facts().keys.in_definition
            && columns.all(|(old, new)| old.native_type == new.native_type)
        {
            continue;
        }
        let mut checks = Vec::new();
        for check in std::mem::take(&mut table.checks) {
            let expression = match translate(
                &check.expression,
                Purpose::Check,
                source,
                table,
                context,
                spec,
            ) {
                Ok(translated) => {
                    let title = format!(
                        "{}: the CHECK constraint {}",
                        source.full_name(),
                        describe_check(&check)
                    );
                    let caveats = translated.caveats.iter();
                    mapping
                        .notes
                        .extend(caveats.map(|it| format!("{title} is migrated, but {it}")));
                    translated.sql
                }
                Err(reason) => {
                    let note = format!(
                        "{}: the CHECK constraint {} is not migrated, because {reason}",
                        source.full_name(),
                        describe_check(&check)
                    );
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
        table.checks = checks;
    }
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
        match map_index(&index, source, table, context, spec) {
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
    table: &TableSchema,
    context: &MappingContext<'_>,
    spec: &JobSpec,
) -> Result<(Index, BTreeSet<String>), String> {
    let (mut mapped, mut caveats) = (index.clone(), BTreeSet::new());
    if !index.columns.is_empty() {
        return Ok((mapped, caveats));
    }
    let mut partial = mapped.partial.take().unwrap_or_default();
    if partial.columns.is_empty() {
        (partial.keys, caveats) = translate_keys(index, source, table, context, spec)?;
    }
    let condition = match &index.partial {
        Some(PartialIndex { condition, .. }) if context.to.facts().keys.partial => {
            let translated = translate(
                condition,
                Purpose::IndexPredicate,
                source,
                table,
                context,
                spec,
            );
            translated
                .map_err(|reason| format!("in the condition {condition}, {reason}"))?
                .sql
        }
        Some(PartialIndex { condition, .. }) if index.unique => {
            return Err(format!(
                "{} has no equivalent of a partial index with the condition {condition}",
                context.to.title()
            ));
        }
        // A full index serves the same queries.
        _ => String::new(),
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

fn translate_keys(
    index: &Index,
    source: &TableSchema,
    table: &TableSchema,
    context: &MappingContext<'_>,
    spec: &JobSpec,
) -> Result<(Vec<String>, BTreeSet<String>), String> {
    let column = |key: &str| {
        let name = context.from.syntax().unquote(key);
        table
            .columns
            .iter()
            .find(|column| context.from.facts().names.alike(&column.name, &name))
    };
    let found = index
        .native
        .as_deref()
        // A predicate that the catalog did not report would be lost.
        .filter(|native| index.partial.is_some() || where_clause(native, context.from).is_none())
        .and_then(|native| index_keys(native, context.from));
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
        let sql = if let Some(column) =
            column(key).filter(|column| column.canonical != CanonicalType::Json)
        {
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
