//! Turns the `ON UPDATE CURRENT_TIMESTAMP` columns of a table into one trigger.

/// The kind of the object that stands for the clauses of one table.
pub(super) const KIND: &str = "on update clause of";
