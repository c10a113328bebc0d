//! Generates, tests and runs the DDL that creates tables and other objects on a target.

pub(crate) mod auto_increment;
pub(crate) mod create_objects;
pub(crate) mod dry_run;
pub(crate) mod indexes_and_keys;
pub(crate) mod leased_session;
pub(crate) mod object_editor;
mod pipeline;
pub(crate) mod routine_grants;
pub(crate) mod schema_tasks;
pub(crate) mod sql_builder;
pub(crate) mod sync_access;
pub(crate) mod table_lookup;
pub(crate) mod target_only;
