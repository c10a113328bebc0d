//! Generated test data sets and SQL literals.

pub mod dataset;
pub mod sql_literal;
