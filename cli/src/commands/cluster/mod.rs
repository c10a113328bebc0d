//! Commands that run and administer coordinators and workers.

pub(super) mod certificates;
pub(super) mod event_history;
pub(super) mod list_and_drain_workers;
pub(super) mod raft_and_transaction_admin;
pub(super) mod run_coordinator;
pub(super) mod run_worker;
pub(super) mod snapshots;
pub(super) mod tokens;
