//! State transitions of change data capture (CDC): replication, suspended and dropped tables, and
//! reloads.

mod dropped_tables;
mod log_retention;
mod replication_lifecycle;
mod suspended_tables;
pub(super) mod table_reload;
