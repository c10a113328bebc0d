//! Schema inspection, type inference and value conversion for SQLite.

pub(crate) mod inspection;
pub(crate) mod rowid;
pub(crate) mod schema_objects;
pub(crate) mod table_adaptation;
pub(crate) mod type_inference;
pub(crate) mod types;
pub(crate) mod value_conversion;
pub(crate) mod value_format;
pub(crate) mod value_validation;
pub(crate) mod virtual_tables;
