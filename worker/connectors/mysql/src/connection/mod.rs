//! Connections and sessions: authentication, TLS, protocol framing, SQL quoting and queries about
//! server state.

pub(crate) mod amazon_rds;
pub(crate) mod bulk_read_client;
pub(crate) mod capacity;
pub(crate) mod galera;
mod handshake;
pub(crate) mod index_progress;
pub(crate) mod load_probe;
pub(crate) mod lock_holders;
pub(crate) mod lock_probe;
pub(crate) mod open_transactions;
pub(crate) mod packet_framing;
pub(crate) mod privileges;
pub(crate) mod quote;
pub(crate) mod replica_status;
pub(crate) mod scratch_database;
pub(crate) mod server_variables;
pub(crate) mod session;
mod table_tracking;
mod tls_options;
