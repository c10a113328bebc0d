//! The connections of a cluster: accepts and opens them, with or without TLS, and authorizes every request.

mod authorization;
mod client;
mod guarded_stream;
mod listener;
mod version;

pub use self::authorization::{CALLER_KEY, authorized, bearer_token};
pub use self::client::{
    connect, connect_lazy, connect_plaintext, connection_failure, is_own_connection,
};
pub use self::listener::{
    Connection, Listener, Peer, UNAUTHENTICATED_BYTES_MAX, UNAUTHENTICATED_CONNECTIONS_MAX,
    UNAUTHENTICATED_TIME_MAX,
};
pub use self::version::{log_version_mismatch, version_mismatch};

/// Interval at which the certificate and tokens of an open connection are verified again.
const RECHECK_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
