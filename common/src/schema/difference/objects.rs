//! Compares the definitions of objects other than tables.

use super::{TableChange, TableDifference};
use crate::schema::{CanonicalType, Column, SchemaObject, TableSchema};

/// Returns whether two objects have the same name and definition. Sequence values are ignored,
/// because they are read again when they are set.
pub fn is_same_object(old: &SchemaObject, new: &SchemaObject) -> bool {
    (&old.kind, &old.name) == (&new.kind, &new.name)
        && (old.is_value() || old.statements == new.statements)
}

/// Compares two lists with [`is_same_object`], in order.
pub fn are_same_objects(old: &[SchemaObject], new: &[SchemaObject]) -> bool {
    super::comparison::pairwise(old, new, is_same_object)
}

impl TableDifference {
    /// Returns the changes of the domains and other types whose definitions the columns do not show.
    pub fn of_types(table: &TableSchema, before: &[SchemaObject], after: &[SchemaObject]) -> Self {
        let is_redefined = |old: &SchemaObject| {
            let mut namesakes = after
                .iter()
                .filter(|new| (&new.kind, &new.name) == (&old.kind, &old.name));
            namesakes.any(|new| !is_same_object(old, new))
        };
        let is_retyped = |column: &&Column| {
            let declared = column.native_type.trim_end_matches("[]").replace('"', "");
            !matches!(column.canonical, CanonicalType::Enum { .. })
                && before.iter().any(|old| {
                    (old.kind == "type" || old.kind == "domain")
                        && declared.rsplit('.').next() == old.name.rsplit('.').next()
                        && is_redefined(old)
                })
        };
        let retyped = table.columns.iter().filter(is_retyped);
        retyped
            .map(|column| TableChange::ChangeType(column.name.clone()))
            .collect()
    }
}
