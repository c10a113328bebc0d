//! Runs the commands shown in the documentation.

mod guide_examples;
mod mysql_grants;
pub(crate) mod page;
mod tutorial;
