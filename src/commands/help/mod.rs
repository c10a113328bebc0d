//! Commands that print documentation: error explanations, man pages, shell completions and
//! reference pages.

pub(super) mod completions;
pub(super) mod explain;
pub(super) mod generate_docs;
