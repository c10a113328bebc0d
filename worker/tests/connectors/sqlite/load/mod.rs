//! Tests of bulk loading into SQLite: value preservation and partition transactions.

mod database_copy;
mod mysql_types;
mod two_phase_commit;
mod value_round_trip;
