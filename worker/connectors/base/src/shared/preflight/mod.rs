//! The engine-independent parts of the connectors' preflight checks.

pub mod cdc_blockers;
pub mod check_results;
pub mod constraint_violations;
pub mod long_index_keys;
pub mod object_conflicts;
pub mod privilege_visibility;
pub mod row_checks;
