//! Commands that print documentation: error explanations, man pages, shell completions and
//! reference pages.

mod command_pages;
pub(super) mod completions_and_man_pages;
mod error_pages;
pub(super) mod explain_error_code;
pub(super) mod generate_docs;
