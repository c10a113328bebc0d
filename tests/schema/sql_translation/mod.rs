//! The SQL translator on real servers.

mod differential;
mod inputs;
mod session;
mod table_expressions;
