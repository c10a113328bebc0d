//! Binlog access and formats: dump connections, positions, GTID sets, status and retention queries,
//! and parsing of query and table map events. Sterna reads the binlog as a replica does.

pub mod decompression;
mod dump_protocol;
pub mod event_receiver;
pub(super) mod gtid_event;
pub(crate) mod gtid_lookup;
pub mod gtid_set;
pub mod position;
pub mod query_event;
pub(super) mod range_scan;
pub mod retention;
pub(super) mod sql_lexer;
pub mod status_queries;
pub(super) mod table_map;
