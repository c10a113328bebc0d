//! Compares the definitions of objects other than tables.

use crate::schema::SchemaObject;

/// Returns whether two objects have the same name and definition. Sequence values are ignored,
/// because they are read again when they are set.
pub fn is_same_object(old: &SchemaObject, new: &SchemaObject) -> bool {
    (&old.kind, &old.name) == (&new.kind, &new.name)
        && (old.is_value() || old.statements == new.statements)
}
