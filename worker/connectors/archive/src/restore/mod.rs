//! Reads backups: point-in-time selection, integrity checks and row streaming with incremental
//! changes merged in.

mod batch_sink;
mod incremental_merge;
pub mod integrity_check;
pub(crate) mod open_backup;
pub(crate) mod point_in_time;
pub(crate) mod read_request;
pub(crate) mod reader;
pub(crate) mod table_adaptation;
