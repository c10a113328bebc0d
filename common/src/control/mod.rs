//! The leader's decisions as pure functions: failure detection, scheduling and two-phase commit.

pub mod cluster_view;
pub mod failure_detector;
pub mod leader_tick;
pub mod scheduler;
pub mod two_phase_commit;
