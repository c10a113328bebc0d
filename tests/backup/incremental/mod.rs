//! Creating, continuing and restoring incremental backup chains.

mod creation;
mod point_in_time_restore;
mod postgres_chains;
