//! Decodes `pgoutput` messages into batches of row changes.

pub(super) mod batching;
pub(super) mod generated_columns;
pub(super) mod pgoutput;
pub(super) mod tuple_decoder;
