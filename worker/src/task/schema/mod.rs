//! Tasks that create and drop tables, indexes, foreign keys and other objects on the target.

pub(super) mod counters;
pub(super) mod create_foreign_keys;
pub(super) mod create_indexes;
pub(super) mod create_objects;
pub(super) mod create_tables;
pub(super) mod existing_objects;
pub(super) mod extension_data;
pub(super) mod mirror_objects;
pub(crate) mod named_sequences;
pub(super) mod port_objects;
mod rejected_objects;
pub(super) mod replicate_drop_table;
mod restricted_ddl;
pub(super) mod retained_tables;
pub(super) mod saved_access;
pub(super) mod sync_definitions;
mod table_ddl;
mod target_only;
