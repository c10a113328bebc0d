//! End-to-end tests of `sterna verify` and `sterna repair`. Injected differences must be found and
//! located, equal data must never be reported as different, process failures must not change the
//! result, and repair must remove every difference.

pub(crate) mod assertions;
mod busy_source;
mod changed_rows;
mod column_checks;
mod during_cdc;
mod memory_limits;
mod process_failures;
pub mod repair;
mod report_matching;
mod row_count;
mod row_differences;
mod schema_differences;
mod server_identity;
mod summary;
