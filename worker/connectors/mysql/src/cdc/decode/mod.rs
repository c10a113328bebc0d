//! Decodes binlog rows events into batches of row changes.

pub mod rows_event;
pub mod transaction_decoder;
pub mod value;
