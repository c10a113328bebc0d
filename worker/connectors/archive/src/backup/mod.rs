//! Writes, finalizes and lists backups, including two-phase commit and the merging of changes made
//! during the copy.

pub mod backup_catalog;
pub(crate) mod change_applier;
pub(crate) mod change_compaction;
pub(crate) mod finalize;
pub(crate) mod job_records;
pub(crate) mod merge_changes;
pub(crate) mod partition_writer;
pub(crate) mod schema_cache;
mod staged_change_encoding;
