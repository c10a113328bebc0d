//! Lossless conversion between row batches and Parquet files.

pub(crate) mod decode;
pub(crate) mod encode;
mod encoder_pool;
pub(crate) mod schema_and_writer_settings;
mod unrepresentable_values;
mod value_conversion;
