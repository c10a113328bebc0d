//! Finds the columns of newly created tables that would behave differently than on another engine's
//! source, although every copied value arrives. Each is an omission that the user must accept.

use std::collections::{BTreeMap, BTreeSet};

use super::casts::{TableOrigin, find_cast};
use crate::engine::type_name_parser::parse_canonical_type;
use crate::engine::{MappingContext, MappingDiagnostics};
use crate::schema::{CanonicalType, Column, Engine, Omission, TableSchema};
use crate::spec::job::JobSpec;

/// Reports the weakened columns of a source table and its target table.
pub(super) fn report(
    tables: (&TableSchema, &TableSchema),
    origin: &TableOrigin<'_>,
    context: &MappingContext<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) {
    if !context.onto && context.from != context.to {
        report_shortened(tables, origin, spec, mapping);
        report_enum_order(tables, origin, context.to, spec, mapping);
    }
}

/// Returns the greatest length of a text or binary column, which is `u32::MAX` if it declares none.
fn declared_length(column: &Column) -> Option<u32> {
    match column.canonical {
        CanonicalType::Text { max_chars: length } | CanonicalType::Bytes { max_len: length } => {
            Some(length.unwrap_or(u32::MAX))
        }
        _ => None,
    }
}

/// Reports the columns that get a shorter length than they have, unless a cast asks for it.
fn report_shortened(
    (source, target): (&TableSchema, &TableSchema),
    origin: &TableOrigin<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) {
    for (from, to) in source.columns.iter().zip(&target.columns) {
        let lengths = declared_length(from).zip(declared_length(to));
        if lengths.is_some_and(|(from, to)| to < from) && find_cast(spec, origin, from).is_none() {
            let (table, declared) = (source.full_name(), &from.native_type);
            let note = format!(
                "{table}.{} becomes {} to fit its key, and rejects longer values that \
                 {declared} accepts",
                from.name, to.native_type
            );
            let omission = Omission::column_clause("length of", &table, &from.name, declared, note);
            mapping.omit(omission);
        }
    }
}

/// Reports the enums that become text on `engine` and sort differently, unless a cast asks for it.
fn report_enum_order(
    (source, target): (&TableSchema, &TableSchema),
    origin: &TableOrigin<'_>,
    engine: Engine,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) {
    for (from, to) in source.columns.iter().zip(&target.columns) {
        let (CanonicalType::Enum { values }, Some(CanonicalType::Text { .. })) = (
            &from.canonical,
            parse_canonical_type(engine, &to.native_type),
        ) else {
            continue;
        };
        let collation = engine.sql_dialect().collation(target, to);
        let is_sorted = values.is_sorted_by(|left, right| {
            left < right && (collation.sorts_by_code_point || precedes_in_any_locale(left, right))
        });
        // A column whose mapping has lost the labels does not enforce them either.
        if (is_sorted && to.canonical == from.canonical) || find_cast(spec, origin, from).is_some()
        {
            continue;
        }
        let (table, declared) = (source.full_name(), &from.native_type);
        let note = format!(
            "{table}.{} becomes {}, so ORDER BY uses the text of its labels instead \
             of their order in {declared}",
            from.name, to.native_type
        );
        let omission = Omission::column_clause("enum order of", &table, &from.name, declared, note);
        mapping.omit(omission);
    }
}

/// Returns whether a linguistic collation also puts `left` first. Such collations disagree with code
/// points about letter case, punctuation and accents.
fn precedes_in_any_locale(left: &str, right: &str) -> bool {
    let mut pairs = left.chars().zip(right.chars());
    let difference = pairs.find(|(left, right)| left != right);
    difference.is_none_or(|(left, right)| {
        let [left, right] = [left, right].map(|character| character.to_ascii_lowercase());
        left.is_ascii_alphanumeric() && right.is_ascii_alphanumeric() && left < right
    })
}

/// Reports each sequence that several counters replace. `taken` names the `targets` that exist.
pub(super) fn report_shared_sequences(
    sources: &[&TableSchema],
    targets: &[TableSchema],
    taken: &BTreeSet<String>,
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    if context.from == context.to {
        return;
    }
    let tables = sources.iter().zip(targets);
    let mut counters: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (source, target) in tables.filter(|(_, to)| !taken.contains(&to.full_name())) {
        let pairs = source.columns.iter().zip(&target.columns);
        for (column, _) in pairs.filter(|(_, to)| to.auto_increment && to.default.is_none()) {
            if let Some(sequence) = column.default_sequence(context.from) {
                let name = format!("{}.{}", source.full_name(), column.name);
                counters.entry(sequence).or_default().push(name);
            }
        }
    }
    for (sequence, columns) in counters.into_iter().filter(|(_, it)| it.len() > 1) {
        let columns = columns.join(", ");
        let note = format!(
            "{columns} share sequence {sequence}, but get separate counters that issue the same \
             numbers"
        );
        mapping.omit(Omission::new("shared sequence", sequence, &columns, note));
    }
}
