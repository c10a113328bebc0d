//! Engine-independent handling of SQL text.

pub mod lexer;
