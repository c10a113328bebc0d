//! Foreign keys to tables outside a job, and those that a cutover creates.

use common::schema::TableSchema;

/// What a target has under the name of a referenced table.
#[derive(Clone, Debug)]
pub enum ParentTable {
    Missing,
    /// The account may not reference the table, or cannot tell whether it exists.
    Denied,
    Found(Box<TableSchema>),
}

/// An idempotent operation on the planned foreign keys of tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOperation {
    /// Adds the missing keys without reading rows, where the server can.
    Add,
    /// Validates the added keys without blocking writes. Fails at the end if rows violate any.
    Validate,
    /// Drops the keys, on a target that fires triggers for replicated changes.
    Drop,
}
