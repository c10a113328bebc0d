//! Reads backups: point-in-time selection, integrity checks and row streaming with incremental
//! changes merged in.

pub(crate) mod adapt_table_definitions;
mod decoded_batch_channel;
mod definition_at_point;
mod incremental_merge;
pub mod integrity_check;
mod inventory;
mod merged_definition;
mod objects_at_point;
pub(crate) mod open_backup;
pub(crate) mod point_in_time;
pub(crate) mod read_request;
pub(crate) mod reader;
mod schema_at_point;
pub(crate) mod schema_gaps;
pub(crate) mod stored_layout;
pub mod transaction_log;
