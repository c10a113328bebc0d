//! Tests of bulk loading into MySQL and MariaDB: value preservation and partition transactions.

mod coercion;
pub(super) mod edge_case_database;
mod recovery;
pub(super) mod two_phase_commit;
mod value_round_trip;
