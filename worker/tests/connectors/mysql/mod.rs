//! Connector tests specific to MySQL and MariaDB: binlogs, XA transactions, character sets and
//! differences between the two flavors.

mod apply;
mod bulk_read_client;
mod cdc;
pub(crate) mod conformance_backend;
mod cutover;
mod database_comparison;
mod key_sampling;
mod load;
mod load_probe;
mod preflight;
mod schema_and_key_ranges;
mod support;
