//! Generated test data sets and SQL literals.

pub mod dataset;
pub mod fuzz;
pub mod random_values;
pub mod sql_literal;
pub mod stored_fixtures;
