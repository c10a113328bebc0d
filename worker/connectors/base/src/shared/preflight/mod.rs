//! The engine-independent parts of the connectors' preflight checks.

pub mod cdc_problem_collector;
pub mod check_result_builders;
pub mod constraint_violations;
pub mod invalid_row_counts;
pub mod long_index_keys;
pub mod object_conflicts;
pub mod privileged_query_result;
