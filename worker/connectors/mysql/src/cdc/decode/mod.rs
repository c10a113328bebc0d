//! Decodes binlog rows events into batches of row changes.

pub mod change_batches;
pub mod rows_event;
pub mod value;
