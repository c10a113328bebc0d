//! Lossless conversion between row batches and Parquet files.

pub(crate) mod column_layout;
pub(crate) mod decode;
pub(crate) mod encode;
mod encoder_pool;
mod value_conversion;
mod verbatim_cells;
