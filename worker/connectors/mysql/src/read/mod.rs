//! Reads table data: key range sampling, row streaming, snapshots, checksums and write detection.

pub(crate) mod checksum;
mod hash_classes;
pub(crate) mod key_sampling;
pub(crate) mod keyless_table_snapshot;
mod logged_ddl;
pub(crate) mod reader;
pub(crate) mod snapshot;
pub(crate) mod source_write_detection;
mod table_identity;
