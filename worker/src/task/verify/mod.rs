//! Tasks that verify the target against the source (digests, row comparison, row counts, schema and
//! ledger) and repair differences.

pub(super) mod compare_after_cdc;
mod hash_spool;
mod mismatch_list;
mod row_samples;
mod table_split;
mod in_flight_changes;
pub(super) mod lost_commits;
pub(super) mod range_comparison;
pub(super) mod range_coverage;
pub(super) mod range_hashing;
mod recheck;
pub(super) mod repair;
pub(super) mod schema_check;
pub(super) mod table_digest;
mod throttled_range_reader;
