//! State transitions of change data capture (CDC): replication, suspended and dropped tables,
//! reloads, source failover and resync.

mod dropped_tables;
mod log_retention;
pub(super) mod recovery_state;
mod replication_lifecycle;
pub(super) mod resync;
mod source_failover;
mod suspended_tables;
pub(super) mod table_reload;
