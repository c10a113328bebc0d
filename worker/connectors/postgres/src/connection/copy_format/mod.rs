//! The text and binary COPY formats, shared by reading and loading.

pub(crate) mod binary_copy;
pub mod column_codec;
pub mod text_copy;
