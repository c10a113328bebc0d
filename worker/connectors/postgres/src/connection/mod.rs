//! Connections to PostgreSQL: startup and TLS, sessions and pooling, quoting, the COPY formats and
//! server monitoring.

pub(crate) mod capacity;
pub mod copy_format;
pub(crate) mod extension_operators;
pub(crate) mod index_progress;
pub(crate) mod load_probe;
pub(crate) mod lock_holders;
mod lock_probe;
pub(crate) mod managed_services;
pub(crate) mod md5_hash;
pub(crate) mod pg_stat_visibility;
pub(crate) mod quote;
pub(crate) mod replication;
pub(crate) mod scratch_database;
pub(crate) mod session;
pub(crate) mod session_settings;
pub(crate) mod startup;
mod tls_options;
pub(crate) mod version;
