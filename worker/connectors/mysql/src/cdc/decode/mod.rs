//! Decodes binlog rows events into batches of row changes.

pub(super) mod layouts;
pub mod rows_event;
pub(crate) mod transaction_decoder;
pub(super) mod type_change;
pub mod value;
