//! The traits that connectors implement, with their request, result and error types.

pub(crate) mod cdc_source;
pub mod change_stream;
pub(crate) mod connector_trait;
pub mod database_identity;
pub(crate) mod endpoint_info;
pub(crate) mod error;
pub mod external_writes;
pub mod large_objects;
pub mod load_probe;
pub(crate) mod row_reader;
pub mod row_search;
pub mod snapshot;
pub(crate) mod target;
pub mod value_format;
pub mod write_block;
