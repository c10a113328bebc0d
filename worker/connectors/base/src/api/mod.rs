//! The traits that connectors implement, with their request, result and error types.

pub mod access_control;
pub mod applier_tables;
pub(crate) mod cdc_source;
pub mod change_stream_and_applier;
pub(crate) mod connector;
pub mod database_identity;
pub mod databases;
pub(crate) mod endpoint_role_and_diagnostics;
pub(crate) mod error;
pub mod extension_data;
pub mod external_write_check;
pub mod foreign_key_row_search;
pub mod foreign_keys;
pub mod large_objects;
pub mod load_probe;
pub mod native_value_conversion;
pub mod object_editor;
pub mod row_evaluator;
pub(crate) mod row_reader;
pub mod snapshot;
pub mod table_alteration;
pub mod target_connector;
pub(crate) mod unsupported;
pub mod write_block;
