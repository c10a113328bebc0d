//! Tests of the core through its public interface. They form one binary, because each binary would
//! compile the state's generic code again.

mod cluster_throttling;
mod concurrent_jobs;
mod expression_limits;
mod phase_overlap;
mod properties;
mod remedies;
#[allow(dead_code)]
#[path = "../sim/rng.rs"]
mod rng;
mod snapshot_mode;
mod sql_translation;
mod stalls;
mod step_progress;
#[path = "../support/mod.rs"]
mod support;
mod table_reload;
mod transcript;
mod worker_demand;
