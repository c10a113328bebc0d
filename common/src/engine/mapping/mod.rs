//! Helpers that all dialects share for listing types and for mapping defaults, indexes and foreign
//! keys to another engine.

pub(crate) mod column_defaults;
pub(crate) mod documented_type_list;
pub(crate) mod foreign_key_types;
pub mod indexes_and_keys;
pub(crate) mod label_order;
pub(crate) mod type_checks;
