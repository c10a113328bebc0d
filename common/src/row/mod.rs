//! Row data: batches, cell encodings, canonical values, digests and key ranges.

pub mod batch;
pub mod canonical_text;
pub mod cell_encoding;
pub mod column_search;
pub mod conversion;
pub mod digest;
pub mod json_normalization;
pub mod key_range;
pub(crate) mod partition_hash;
pub mod range_key;
pub mod row_hash;
