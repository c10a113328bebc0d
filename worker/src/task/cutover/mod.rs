//! The worker's part of a cutover: executes steps, drains changes, runs hooks and detects late
//! writes.

pub(super) mod active_side_record;
mod continuity;
mod definitions;
mod dependent_objects;
pub(super) mod drain_changes;
pub(super) mod endpoint;
pub(crate) mod execute_step;
pub(crate) mod hook_checks;
pub(crate) mod hooks;
pub(super) mod inactive_side;
mod late_writes;
mod measure_downtime;
mod new_databases;
mod prechecks;
mod probe;
pub mod recovery;
mod retained_tables;
pub(super) mod shard_sequences;
pub(crate) mod shards;
mod unplanned_tables;
mod unrelated_tables;
