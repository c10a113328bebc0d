//! Binlog access and formats: dump connections, positions, GTID sets, status and retention queries,
//! and parsing of query and table map events. Sterna reads the binlog as a replica does.

pub mod compress;
pub mod ddl;
mod dump;
pub mod events;
pub mod facts;
pub mod group;
pub mod gtid;
pub mod kept;
pub mod log;
mod map;
pub mod notice;
pub mod position;
mod reach;
pub mod row;
pub mod rows;
pub mod secure;
pub mod source;
pub mod statement;
pub mod stream;
pub mod value;
pub mod witness;
mod words;
