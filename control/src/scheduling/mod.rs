//! The leader's decisions as pure functions: failure detection, scheduling and two-phase commit.

pub(crate) mod admission;
pub mod cluster_observations;
pub mod cutover_decisions;
pub mod directives;
pub mod failure_detector;
pub mod leader_command_batch;
mod member_order;
pub mod parallelism;
pub mod placement;
pub mod planning;
pub(crate) mod progress_tracker;
pub(crate) mod scaling;
pub mod scheduler;
pub(crate) mod shortage;
pub mod step_progress;
pub mod two_phase_commit;
mod worker_slots;
