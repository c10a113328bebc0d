//! The tasks of a copy from a consistent snapshot of the source.

pub(crate) mod hold_and_recheck;
mod open;
mod protected_tables;
mod uncovered_tables;
