//! Creating, continuing and restoring incremental backup chains.

mod creation;
mod deployments;
mod fixture;
mod migrations;
mod point_in_time_restore;
mod postgres_chains;
mod schema_changes;
mod simulated_week;
mod unattended;
