//! Schema inspection: tables, columns, types, character sets, other schema objects and accounts.

pub(crate) mod charset_conversion;
pub(crate) mod columns;
pub(crate) mod create_table_parser;
pub(crate) mod database_name_rewrite;
mod database_server;
pub(crate) mod garbled_definition_repair;
pub(crate) mod inspection;
pub(crate) mod inventory;
pub(crate) mod local_times;
pub(crate) mod object_visibility;
pub(crate) mod occupancy;
pub(crate) mod roles_and_grants;
pub(crate) mod schema_objects;
pub(crate) mod selected_databases;
pub(crate) mod show_create_object;
pub(crate) mod table_options;
pub(crate) mod type_mapping;
pub(crate) mod value_format;
