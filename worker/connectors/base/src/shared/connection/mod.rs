//! Building blocks for database connections: sockets, passwords, timeouts, server pinning and
//! statement counts.

pub mod buffered_socket;
pub mod instance_pin;
pub mod lazy_timeout;
pub mod percent_decoding;
pub mod secrets;
pub mod socket_relay;
pub mod statement_counts;
