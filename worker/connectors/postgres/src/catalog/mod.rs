//! Reads tables, types, schema objects and roles from the PostgreSQL system catalogs.

pub(crate) mod inspection;
pub(crate) mod objects;
pub(crate) mod queries;
pub(crate) mod roles_and_grants;
pub(crate) mod sequence_privileges;
pub(crate) mod tables;
mod types;
pub(crate) mod unlogged_tables;
pub(crate) mod value_format;
