//! Writes, finalizes and lists backups, including two-phase commit and the merging of changes made
//! during the copy.

pub mod backup_catalog;
pub(crate) mod change_compaction;
pub(crate) mod change_staging_applier;
pub(crate) mod extension_data;
pub(crate) mod finalize;
pub mod hidden_data;
pub(crate) mod large_objects;
pub(crate) mod merge_changes;
pub(crate) mod partition_writer;
pub(crate) mod schema_cache;
mod staged_change_encoding;
pub(crate) mod two_phase_commit_records;
