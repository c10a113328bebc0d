//! Connector tests specific to SQLite: dynamic typing, rowids and trigger-based change capture.

mod cdc;
pub(crate) mod conformance_backend;
mod key_ranges;
mod load;
mod preflight;
mod schema_preservation;
pub(crate) mod support;
mod type_inference;
mod write_block;
