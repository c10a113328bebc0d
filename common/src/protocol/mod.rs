//! The protocol between the leader and workers: leases, directives, reports, tasks and their
//! results.

pub mod job_context;
pub mod job_records;
pub mod job_resources;
pub mod lease;
pub mod messages;
pub mod observations;
pub mod recovery_task;
pub mod server_capacity;
pub mod snapshot_task;
pub mod table_sync;
pub mod task;
pub mod task_findings;
