//! SQLite's notation for the tests of a row predicate.

use super::SqliteDialect;
use crate::engine::predicate_syntax::PredicateSyntax;
use crate::schema::{CanonicalType, Column};

impl PredicateSyntax for SqliteDialect {
    /// The column's affinity converts a literal before the comparison.
    fn can_test(&self, column: &Column, takes_remainder: bool) -> bool {
        let declared = column.native_type.to_ascii_lowercase();
        let has_text_affinity = !declared.contains("int")
            && ["char", "clob", "text"]
                .iter()
                .any(|word| declared.contains(word));
        match column.canonical {
            // Values above `i64::MAX` are BLOBs, which sort correctly but have no remainder.
            CanonicalType::Int {
                bits: 64,
                unsigned: true,
            } if takes_remainder => false,
            CanonicalType::Int { .. } | CanonicalType::Bool => !has_text_affinity,
            CanonicalType::Decimal { .. } => false,
            CanonicalType::Uuid => true,
            _ => has_text_affinity || declared.is_empty(),
        }
    }
}
