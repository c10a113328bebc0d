//! Generates and runs the DDL that creates tables and indexes on a target.

pub(crate) mod column_and_key_clauses;
pub(crate) mod object_editor;
pub(crate) mod schema_tasks;
