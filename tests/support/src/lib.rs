//! Support code shared by the tests of all Sterna crates.

pub mod golden;
