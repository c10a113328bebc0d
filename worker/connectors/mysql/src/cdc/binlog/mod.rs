//! Binlog access and formats: dump connections, positions, GTID sets, status and retention queries,
//! and parsing of query and table map events. Sterna reads the binlog as a replica does.

pub(crate) mod decompression;
mod dump_protocol;
pub(crate) mod event_receiver;
pub(super) mod gtid_event;
pub(crate) mod gtid_lookup;
pub(crate) mod gtid_set;
pub mod position;
pub(crate) mod position_validation;
pub(crate) mod query_event;
pub(super) mod range_scan;
pub(super) mod reset_detection;
pub mod retention;
pub(crate) mod server_status;
pub(super) mod sql_lexer;
pub(super) mod table_map;
