//! Finds the columns of newly created tables that would behave differently than on another engine's
//! source, although every copied value arrives. Each is an omission that the user must accept.

use std::collections::{BTreeMap, BTreeSet};

use super::casts::{TableOrigin, find_cast};
use crate::engine::mapping::label_order::is_alphabetical;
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
        report_label_order(tables, origin, context.to, spec, mapping);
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

/// Reports the enums and sets whose values compare differently on `engine`, unless a cast asks for it.
fn report_label_order(
    (source, target): (&TableSchema, &TableSchema),
    origin: &TableOrigin<'_>,
    engine: Engine,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) {
    for (from, to) in source.columns.iter().zip(&target.columns) {
        let is_text = matches!(
            parse_canonical_type(engine, &to.native_type),
            Some(CanonicalType::Text { .. })
        );
        // A column whose mapping has lost the labels does not enforce them either.
        let is_sorted = |labels: &[String]| {
            let collation = engine.sql_dialect().collation(target, to);
            is_alphabetical(labels, collation.sorts_by_code_point) && to.canonical == from.canonical
        };
        let (kind, effect) = match &from.canonical {
            _ if find_cast(spec, origin, from).is_some() => continue,
            CanonicalType::Enum { values } if !is_sorted(values) => (
                "enum order of",
                if is_text {
                    "ORDER BY uses the text of its labels instead of their order"
                } else {
                    "<, >, MIN and MAX compare its labels by text on one side, and on the other by their order"
                },
            ),
            CanonicalType::Set { values } if is_text && values.len() > 1 => (
                "member order of",
                "neither ORDER BY nor a new value follows the order of the members",
            ),
            _ => continue,
        };
        let (table, declared) = (source.full_name(), &from.native_type);
        let note = format!(
            "{table}.{} becomes {}, so {effect} in {declared}",
            from.name, to.native_type
        );
        mapping.omit(Omission::column_clause(
            kind, &table, &from.name, declared, note,
        ));
    }
}

/// Reports each sequence that several counters replace. If the job selects only some tables, the others
/// may use a sequence that its column does not own.
pub(super) fn report_shared_sequences(
    sources: &[&TableSchema],
    targets: &[TableSchema],
    context: &MappingContext<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) {
    if context.from == context.to {
        return;
    }
    let is_partial = spec.loads_live_database()
        && !spec.include.is_empty()
        && spec.include.iter().all(|pattern| pattern != "*");
    let (mut counters, mut borrowed) = (BTreeMap::<&str, Vec<String>>::new(), BTreeSet::new());
    for (source, target) in sources.iter().zip(targets) {
        let pairs = source.columns.iter().zip(&target.columns);
        for (column, _) in pairs.filter(|(_, to)| to.auto_increment && to.default.is_none()) {
            if let Some(sequence) = column.default_sequence(context.from) {
                let name = format!("{}.{}", source.full_name(), column.name);
                counters.entry(sequence).or_default().push(name);
                borrowed.extend((is_partial && !column.auto_increment).then_some(sequence));
            }
        }
    }
    for (sequence, users) in counters {
        let columns = users.join(", ");
        let note = if users.len() > 1 {
            format!(
                "{columns} share sequence {sequence}, but get separate counters that issue the same \
                 numbers"
            )
        } else if borrowed.contains(sequence) {
            format!(
                "{columns} gets a counter instead of sequence {sequence}, which a table outside the job \
                 may share: copy all its tables in one job"
            )
        } else {
            continue;
        };
        mapping.omit(Omission::new(
            Omission::SHARED_SEQUENCE,
            sequence,
            &columns,
            note,
        ));
    }
}
