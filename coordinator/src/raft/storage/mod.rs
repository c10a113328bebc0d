//! Durable Raft storage in redb files: the log with its cache, and the state machine with its
//! snapshots.

pub(crate) mod format_marker;
mod log_cache;
pub(super) mod log_store;
pub(super) mod redb_file;
pub(super) mod state_machine;
