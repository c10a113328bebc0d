//! Reads tables, types, schema objects and roles from the PostgreSQL system catalogs.

mod databases;
pub(crate) mod default_privileges;
pub(crate) mod extension_tables;
pub(crate) mod hypertables;
pub(crate) mod inspection;
pub(crate) mod inventory;
pub(crate) mod large_objects;
pub(crate) mod objects;
pub(crate) mod occupancy;
pub(crate) mod roles_and_grants;
pub(crate) mod sequence_links;
pub(crate) mod sequence_privileges;
pub(crate) mod standby_unlogged_tables;
pub(crate) mod table_queries;
pub(crate) mod tables;
mod type_mapping;
pub(crate) mod value_format;
