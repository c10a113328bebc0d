//! SQLite sessions, SQL quoting, parameter and result values, and lock wait diagnostics.

mod hash_function;
pub(crate) mod lock_holders;
mod reuse;
pub(crate) mod session;
pub(crate) mod value_types;
