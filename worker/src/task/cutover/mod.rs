//! The worker's part of a cutover: executes steps, drains changes, runs hooks and detects late
//! writes.

pub(super) mod drain_changes;
pub mod execute_step;
pub mod hooks;
mod late_writes;
