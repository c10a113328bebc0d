//! Inspects source and target: table selection, key sampling and schema drift detection.

mod added_tables;
pub(super) mod backup_base;
pub(crate) mod foreign_keys;
pub(crate) mod group;
pub(crate) mod inventory;
mod key_sampling;
pub(super) mod lineage;
mod match_target_tables;
pub(crate) mod planned_catalog;
mod restricted_objects;
pub(super) mod schema_drift;
pub(crate) mod shard_checks;
pub(crate) mod source_and_target;
pub(super) mod superseded;
pub(crate) mod table_selection;
