//! Connector tests specific to PostgreSQL: replication slots, snapshots, TOAST values and
//! user-defined types.

mod access_rules;
mod apply;
mod cdc;
pub(crate) mod conformance_backend;
mod connection_pool;
mod cutover;
mod ddl;
mod load;
mod preflight;
mod sampling_and_write_detection;
pub(crate) mod support;
mod throttling;
