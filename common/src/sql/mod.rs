//! Engine-independent handling of SQL text.

pub mod condition;
pub mod lexer;
pub mod translate;
