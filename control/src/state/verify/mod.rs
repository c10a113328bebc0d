//! State transitions of a migration's final verification, and of verification and repair jobs.

mod comparison_split;
mod comparison_stages;
mod final_verification;
pub(super) mod findings;
mod null_counts;
mod ranges;
pub(super) mod repair_owner;
mod row_count;
