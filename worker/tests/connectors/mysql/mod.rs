//! Connector tests specific to MySQL and MariaDB: binlogs, XA transactions, character sets and
//! differences between the two flavors.

mod apply;
mod check;
mod coercion;
mod compare;
mod follow;
mod follow_open;
mod follow_refused;
mod follow_server;
mod gate;
mod gate_waits;
mod gauge;
pub mod ground;
mod keys;
mod read_only;
mod recovery;
mod roundtrip;
mod rowimage;
mod schema;
mod server;
mod statements;
mod statements_page;
mod torture;
mod two_phase;
