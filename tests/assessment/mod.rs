//! `sterna check --data`, the job files that it writes, and the built-in conversions.

mod constraints;
mod conversions;
mod decisions;
mod findings;
pub(crate) mod fixture;
mod generated_columns;
mod job_files;
mod key_collation;
mod latin1;
mod time_zones;
