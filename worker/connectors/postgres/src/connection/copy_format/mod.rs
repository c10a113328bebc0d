//! The text and binary COPY formats, shared by reading and loading.

pub(crate) mod binary_copy;
#[doc(hidden)]
pub mod column_codec;
#[doc(hidden)]
pub mod text_copy;
