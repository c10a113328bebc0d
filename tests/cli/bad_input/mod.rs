//! Validation of user input: options, names and existing target tables.

mod table_names;
mod target_types;
mod user_errors;
