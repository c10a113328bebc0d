//! End-to-end tests of `sterna verify` and `sterna repair`. Injected differences must be found and
//! located, equal data must never be reported as different, process failures must not change the
//! result, and repair must remove every difference.

pub mod ask;
mod damage;
mod faults;
mod instance;
mod living;
mod memory;
mod mutations;
mod planted;
mod relay;
mod repaired;
mod row_count;
mod rows;
mod schema;
mod summary;
mod thousand;
mod told;
