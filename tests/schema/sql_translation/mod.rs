//! The SQL translator on real servers.

mod computed_values;
mod inputs;
pub(super) mod session;
mod table_expressions;
