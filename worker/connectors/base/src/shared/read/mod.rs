//! Support for reading rows: read-ahead, the memory budget for large rows, key histograms, row counts,
//! row versions and snapshot sessions.

pub mod batch_channel;
pub mod key_histogram;
pub(crate) mod large_row_memory_budget;
pub mod null_count;
pub mod row_count;
pub mod row_versions;
pub mod snapshot_session_pool;
