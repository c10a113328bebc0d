//! Generates and runs the DDL that creates tables and indexes on a target.

pub(crate) mod schema_tasks;
pub(crate) mod sql_builder;
