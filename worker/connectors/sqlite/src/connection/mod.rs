//! SQLite sessions, SQL quoting, parameter and result values, and lock wait diagnostics.

pub(crate) mod database_file;
mod hash_function;
pub(crate) mod lock_holders;
mod lock_probe;
mod reuse;
pub(crate) mod scratch_database;
pub(crate) mod session;
pub(crate) mod value_types;
