//! The protocol between the leader and workers: leases, directives, reports, tasks and their
//! results.

pub mod context_extension;
pub mod job_records;
pub mod lease;
pub mod recovery_task;
pub mod snapshot_task;
pub mod table_sync;
pub mod task;
