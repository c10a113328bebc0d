//! Generates and runs the DDL that creates tables and indexes on a target.

pub(crate) mod column_and_key_clauses;
mod foreign_key_removal;
pub(crate) mod object_editor;
pub(crate) mod schema_tasks;
mod source_clauses;
pub(crate) mod target_only;
