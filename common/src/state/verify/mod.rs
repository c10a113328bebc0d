//! State transitions of a migration's final verification, and of verification and repair jobs.

mod final_verification;
mod range_tasks;
mod row_count;
