//! Bulk copy with `sterna clone`: engine pairs, snapshots, resuming, throttling and server
//! configurations.

mod clone_basics;
mod counters;
pub(crate) mod engine_pairs;
mod fips_mode;
mod memory_limits;
mod old_versions;
mod postgres_upgrade;
mod resume;
mod server_configurations;
mod server_settings;
mod server_time_zones;
mod shared_database;
mod snapshot;
mod target_triggers;
mod throttling;
pub(crate) mod torture;
mod unusual_databases;
