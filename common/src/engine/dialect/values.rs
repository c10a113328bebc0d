//! The [`ValueRules`] part of [`Dialect`](super::Dialect).

use crate::plan::data_loss::Loss;
use crate::schema::{CanonicalType, Column, TableSchema};

/// Which values a column holds, rejects or changes.
pub trait ValueRules: Sync {
    /// Returns whether a source column can contain the special values that `loss` describes, such
    /// as zero dates or NaN.
    fn holds(&self, loss: Loss, column: &Column) -> bool;

    /// Returns whether a target column rejects or alters the special values that `loss` describes,
    /// on a server of this `version`.
    fn refuses(&self, loss: Loss, column: &Column, version: &str) -> bool;

    /// Returns the type of the values that a column declared as `canonical` can actually store.
    fn held(&self, canonical: &CanonicalType) -> CanonicalType {
        canonical.clone()
    }

    /// Returns the losses that are possible because a dynamically typed column may hold values
    /// outside its declared type.
    fn strays(&self, table: &TableSchema, source: &Column, target: &Column) -> Vec<Loss> {
        let _ = (table, source, target);
        Vec::new()
    }

    /// Returns whether the column's values can be transferred in binary format between two servers
    /// of this engine.
    fn is_binary(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether a server of this `version` may print a JSON value differently after loading
    /// its own output.
    fn reformats_json(&self, _version: &str) -> bool {
        false
    }

    /// Returns whether DDL that turns the column `old` into `new` may replace values although the type
    /// stays the same.
    fn may_replace_values(&self, _old: &Column, _new: &Column) -> bool {
        false
    }

    /// Returns whether the table may have an expression of an instant that Sterna's sessions evaluate in
    /// UTC instead of the database's zone.
    fn computes_in_utc(&self, table: &TableSchema) -> bool {
        let _ = table;
        false
    }
}
