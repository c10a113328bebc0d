//! Engine-independent code that connectors share: connections, TLS, preflight checks, reading,
//! lease checks and recovery.

pub mod byte_search;
pub mod clock;
pub mod commit_and_stop_signals;
pub mod connection;
pub mod date_conversion;
pub mod fault_injection;
pub mod lease_validity;
pub mod lock_yield;
pub mod missing_columns;
pub mod pending_changes;
pub mod preflight;
pub mod read;
pub mod recovery;
pub mod row_spool;
pub mod target_only;
pub mod tls;
