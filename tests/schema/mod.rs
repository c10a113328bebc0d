//! Migration of table definitions, keys, defaults, privileges and other schema objects.

mod catalog_options;
mod column_defaults;
mod existing_objects;
mod extensions;
mod foreign_keys;
pub(crate) mod grants;
mod hypertables;
mod incompatible_keys;
mod inventory;
mod mysql_non_ascii;
mod object_kinds;
mod omissions;
mod partitioned_tables;
mod partitioned_targets;
mod ported_objects;
mod quoting;
mod sequences;
pub(crate) mod sql_translation;
mod storage_engines;
mod table_definitions;
mod target_exposure;
mod translated_definitions;
mod unique_keys;
mod violated_checks;
