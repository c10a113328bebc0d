//! The SQL translator on real servers.

mod computed_values;
mod inputs;
mod session;
mod table_expressions;
