//! Bulk loading into a PostgreSQL target, with fencing and two-phase commit.

pub(crate) mod copy_in;
pub(crate) mod discard_partitions;
pub(crate) mod large_objects;
pub(crate) mod metadata_tables;
pub(crate) mod partition_writer;
pub(crate) mod prepared_transaction_recovery;
mod text_to_binary;
