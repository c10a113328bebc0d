//! The [`Collations`] part of [`Dialect`](super::Dialect).

use crate::engine::sql_dialect::CaseRules;
use crate::schema::{Column, TableSchema};

/// How a column compares and sorts text.
pub trait Collations: Sync {
    /// Returns whether the column's collation ignores trailing spaces.
    fn pads(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether the column's collation equates letters that differ in their accents.
    fn ignores_accents(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether the column's collation is case-insensitive.
    fn folds_case(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns how a column, or a unique key on it, ignores case.
    fn case_folding(&self, table: &TableSchema, column: &Column) -> Option<CaseRules> {
        let _ = table;
        self.folds_case(column).then_some(CaseRules::Language)
    }

    /// Copies to the columns the collations that only the table's `native_ddl` states.
    fn record_collations(&self, table: &mut TableSchema) {
        let _ = table;
    }

    /// Returns the text type that ignores case, if the engine has one.
    fn case_insensitive_type(&self) -> Option<&'static str> {
        None
    }

    /// Returns whether distinct values can compare as equal in the column.
    fn equates(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether the table compares strings bytewise in columns without an explicit
    /// collation.
    fn compares_bytes(&self, table: &TableSchema) -> bool {
        let _ = table;
        true
    }

    /// Returns whether any two databases of this engine sort the column's values in the same order.
    fn orders_alike(&self, column: &Column) -> bool;
}
