//! Incremental backups: parent validation, change files, source log retention and the net changes
//! of a chain.

pub(crate) mod change_file_writer;
pub mod log_retention_markers;
pub(crate) mod net_changes;
pub mod parent_validation;
