//! Tasks that create and drop tables, indexes, foreign keys and other objects on the target, and
//! the detection of source tables that differ from the plan.

pub(super) mod create_foreign_keys;
pub(super) mod create_indexes;
pub(super) mod create_objects;
pub(super) mod create_tables;
pub(super) mod drift_detection;
pub(super) mod drop_table;
