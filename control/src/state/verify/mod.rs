//! State transitions of a migration's final verification, and of verification and repair jobs.

mod comparison_split;
mod final_verification;
mod null_counts;
pub(super) mod repair_owner;
mod row_count;
mod verify_and_repair_tasks;
