//! Tasks that verify the target against the source (digests, row comparison, row counts, schema and
//! ledger) and repair differences, and the scan of an assessment.

pub(super) mod assessment;
pub(super) mod changed_rows;
pub(super) mod compare_after_cdc;
pub(super) mod compare_views;
mod generated_values;
mod hash_spool;
mod in_flight_changes;
pub(super) mod key_collation;
pub(super) mod lost_commits;
mod mismatch_list;
pub(super) mod missing_parents;
pub(super) mod null_counts;
pub(super) mod range_comparison;
pub(super) mod range_coverage;
pub(super) mod range_hashing;
mod recheck;
pub(super) mod repair;
pub(super) mod replay_snapshot;
mod row_samples;
mod rows_at_position;
pub(super) mod schema_check;
pub(super) mod table_digest;
mod table_split;
mod throttled_range_reader;
