//! Commands that print documentation: error explanations, man pages, shell completions and
//! reference pages.

mod command_pages;
pub(super) mod completions;
mod error_pages;
pub(super) mod explain;
pub(super) mod generate_docs;
