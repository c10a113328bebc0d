//! Tests of bulk loading into PostgreSQL: value preservation and partition transactions.

mod binary_copy;
mod edge_case_database;
mod recovery;
mod two_phase_commit;
mod value_round_trip;
