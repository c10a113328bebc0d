//! Support for reading rows: read-ahead, the memory budget for large rows, row counts and snapshot
//! sessions.

pub mod batch_channel;
pub(crate) mod large_row_memory_budget;
pub mod row_count;
pub mod snapshot_session_pool;
