//! State transitions of change data capture (CDC): replication, reloads and source failover.

mod added_tables;
mod log_retention;
pub(super) mod recovery_state;
mod replication_lifecycle;
mod source_failover;
pub(super) mod table_reload;
