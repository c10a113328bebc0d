//! Reads rows from PostgreSQL: key sampling, bulk reads, snapshots, checksums and write detection.

mod bulk_read_client;
pub(crate) mod checksum;
pub(crate) mod heap_layout;
pub(crate) mod key_properties;
pub(crate) mod key_sampling;
mod portal_fetch;
pub(crate) mod range_condition;
pub(crate) mod reader;
mod row_versions;
pub(crate) mod snapshot;
pub(crate) mod source_write_detection;
mod table_identity;
