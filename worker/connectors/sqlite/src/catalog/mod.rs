//! Schema inspection, type inference and value conversion for SQLite.

pub(crate) mod adapt_source_tables;
pub(crate) mod canonical_text_validation;
pub(crate) mod inspection;
pub(crate) mod inventory;
pub(crate) mod rowid;
pub(crate) mod schema_objects;
pub(crate) mod type_inference;
pub(crate) mod type_mapping;
pub(crate) mod value_conversion;
pub(crate) mod value_format;
pub(crate) mod virtual_tables;
