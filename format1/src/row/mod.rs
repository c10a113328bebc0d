//! Row data: batches, cell encodings, canonical values, digests and key ranges.

pub mod batch;
pub mod conversion;
pub mod digest;
pub mod key_range;
pub(crate) mod partition_hash;
pub mod row_hash;
