//! The worker runtime: the session with the leader, the execution of work units, and their shared
//! state, progress and metrics.

pub(crate) mod connection_monitor;
pub(crate) mod credential_sync;
pub(crate) mod downtime_measurements;
pub(crate) mod job_cache;
pub(crate) mod leader_discovery;
pub(crate) mod leader_session;
pub(crate) mod loaded_job;
pub(crate) mod lock_wait_monitor;
pub(crate) mod lock_yields;
pub(crate) mod metrics;
pub(crate) mod progress_meter;
pub(crate) mod replication_lag;
pub(crate) mod retained_log_monitor;
pub(crate) mod saved_row_store;
pub(crate) mod server_instance_pins;
pub(crate) mod slot_in_use_session;
pub(crate) mod snapshot_registry;
pub(crate) mod transfer_client;
pub(crate) mod work_unit_context;
pub(crate) mod work_unit_runner;
