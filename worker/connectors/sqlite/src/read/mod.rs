//! Reads table data: key range sampling, row streaming, snapshots and write detection.

pub(crate) mod backup_row_conversion;
pub(crate) mod hash_classes;
pub(crate) mod key_sampling;
pub(crate) mod reader;
pub(crate) mod row_decoder;
mod rowid_probes;
pub(crate) mod snapshot;
pub(crate) mod source_write_detection;
