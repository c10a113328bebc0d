//! Tests of the core through its public interface. They form one binary, because each binary would
//! compile the state's generic code again.

mod cluster_throttling;
mod concurrent_jobs;
mod many_tables;
mod phase_overlap;
mod properties;
#[allow(dead_code)]
#[path = "../sim/rng.rs"]
mod rng;
mod snapshot_mode;
mod stalls;
mod step_progress;
#[path = "../support/mod.rs"]
mod support;
mod table_reload;
mod transcript;
mod worker_demand;
