//! Restoring backups: round trips, single tables, schema mapping and verification.

pub(crate) mod round_trip;
mod schema_mapping;
mod single_table;
mod verification_ranges;
