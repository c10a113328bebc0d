//! Finds the columns of newly created tables that would behave differently than on another engine's
//! source, although every copied value arrives. Each is an omission that the user must accept.

use super::casts::{TableOrigin, find_cast};
use crate::engine::MappingDiagnostics;
use crate::schema::{CanonicalType, Column, Omission, TableSchema};
use crate::spec::job::JobSpec;

fn declared_length(column: &Column) -> Option<u32> {
    match column.canonical {
        CanonicalType::Text { max_chars: length } | CanonicalType::Bytes { max_len: length } => {
            length
        }
        _ => None,
    }
}

/// Reports the columns that get a shorter length than they declare, unless a cast asks for it.
pub(super) fn report_shortened(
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
                "{table}.{} becomes {} to fit its primary or foreign key, and rejects longer \
                 values that {declared} accepts",
                from.name, to.native_type
            );
            let omission = Omission::column_clause("length of", &table, &from.name, declared, note);
            mapping.omit(omission);
        }
    }
}
