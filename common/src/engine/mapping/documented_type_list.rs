//! Lists each engine's data types with their canonical types, to generate docs/reference/types.md.
//! Connectors classify types independently; a property test on real servers checks that both agree.

use crate::schema::{CanonicalType, Engine};

/// A native type name and its canonical type.
#[derive(Clone, Debug)]
pub(crate) struct TypeEntry {
    pub native: &'static str,
    pub canonical: CanonicalType,
}

/// Returns all data types of an engine, with related types adjacent.
pub(crate) fn engine_types(engine: Engine) -> Vec<TypeEntry> {
    let entries = engine.dialect().catalogue();
    let entry = |(native, canonical)| TypeEntry { native, canonical };
    entries.into_iter().map(entry).collect()
}

pub(crate) type TypeEntries = Vec<(&'static str, CanonicalType)>;

pub(crate) const TEXT: CanonicalType = CanonicalType::Text { max_chars: None };
pub(crate) const BYTES: CanonicalType = CanonicalType::Bytes { max_len: None };

pub(crate) fn int(bits: u8) -> CanonicalType {
    CanonicalType::Int {
        bits,
        unsigned: false,
    }
}

pub(crate) fn unsigned(bits: u8) -> CanonicalType {
    CanonicalType::Int {
        bits,
        unsigned: true,
    }
}

pub(crate) fn decimal(precision: u16, scale: u16) -> CanonicalType {
    CanonicalType::Decimal { precision, scale }
}

pub(crate) fn chars(max: u32) -> CanonicalType {
    CanonicalType::Text {
        max_chars: Some(max),
    }
}

pub(crate) fn binary(max: u32) -> CanonicalType {
    CanonicalType::Bytes { max_len: Some(max) }
}

/// Returns example values for an ENUM or SET type.
pub(crate) fn example_enum_values() -> Vec<String> {
    vec!["a".to_owned(), "b".to_owned()]
}
