//! Bulk loading into a SQLite target, with the fence and ledger that make it exactly-once.

pub(crate) mod batch_insert;
pub(crate) mod discard_partitions;
pub(crate) mod job_cleanup;
pub(crate) mod metadata_tables;
pub(crate) mod partition_writer;
pub(crate) mod time_notation;
pub(crate) mod trigger_suppression;
