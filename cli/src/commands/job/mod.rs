//! Commands that submit, inspect and control jobs on a running cluster.

pub(super) mod apply_job_file;
pub(super) mod complete;
pub(super) mod cutover_and_reverse;
pub(super) mod delete;
pub(super) mod group;
pub(super) mod list_jobs;
pub(super) mod pause_resume_cancel;
pub(super) mod reload_tables;
pub(super) mod resync;
pub(super) mod set_throttle;
pub(super) mod status;
pub(super) mod wait;
