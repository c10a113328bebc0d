//! Building blocks for database connections: sockets, pooling, passwords, timeouts, host lists,
//! server pinning and statement counts.

pub mod buffered_socket;
pub mod connection_limit;
pub mod host_list;
pub mod lazy_timeout;
pub mod own_statement_counts;
pub mod percent_decoding;
pub mod pool;
pub mod query_batch;
pub mod scratch_database;
pub mod secret_command;
pub mod secrets;
pub mod server_instance_pin;
pub mod socket_relay;
