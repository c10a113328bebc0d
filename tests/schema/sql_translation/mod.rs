//! The SQL translator on real servers.

mod computed_values;
mod inputs;
pub(crate) mod session;
mod table_expressions;
