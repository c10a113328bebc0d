//! Commands that run and administer coordinators and workers.

pub(super) mod node;
pub(super) mod operator;
pub(super) mod run_coordinator;
pub(super) mod run_worker;
