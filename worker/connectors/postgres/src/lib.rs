//! The connector for PostgreSQL 14 and newer, as source and target.
//!
//! Rows are read and loaded with COPY, partitions are committed with prepared transactions, and CDC
//! uses logical replication with `pgoutput`. The `*_api` modules implement the connector traits by
//! delegating to the others.

#![warn(unreachable_pub)]

mod apply;
mod catalog;
mod cdc;
mod change_log_api;
pub mod connection;
mod connector_api;
mod cutover;
mod ddl;
mod error;
mod load;
mod preflight;
mod read;
mod target_api;

use common::cutover::block_scope::BlockScope;
use common::spec::job::Endpoint;
use connector_base::api::native_value_conversion::ArchiveSupport;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{ConnectorDescriptor, Result};

use self::catalog::value_format;
use self::cdc::position;
use self::connection::session::PgEndpoint;
use self::ddl::reload_staging_tables;

/// The connector for one PostgreSQL database.
#[derive(Clone)]
pub struct Postgres {
    host: PgEndpoint,
    block_scope: BlockScope,
}

impl Postgres {
    pub fn new(endpoint: &Endpoint, secrets: &Secrets) -> Result<Postgres> {
        Ok(Postgres {
            block_scope: BlockScope::default(),
            host: PgEndpoint::new(endpoint, secrets.password(endpoint)?)?,
        })
    }
}

pub const KIND: ConnectorDescriptor = ConnectorDescriptor {
    open: |endpoint, secrets| Ok(Box::new(Postgres::new(endpoint, secrets)?)),
    to_staging: reload_staging_tables::plan_staging_tables,
    archive_support: ArchiveSupport {
        value_format: value_format::column_format,
        dynamic_typing: None,
        parse_position: position::parse_order,
        point_in_time_caveat: |_| None,
    },
};
