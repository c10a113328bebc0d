//! The MySQL and MariaDB connector.
//!
//! It implements the connector traits for schema inspection, reading, bulk loading, change data
//! capture (CDC) and cutover. Both flavors share one implementation, which detects their
//! differences at run time.

#![warn(unreachable_pub)]

mod apply;
pub mod catalog;
pub mod cdc;
mod change_log_api;
mod connection;
mod connector_api;
mod cutover;
mod ddl;
mod error;
pub mod load;
mod preflight;
mod read;
mod target_api;

use common::cutover::block_scope::BlockScope;
use common::spec::job::Endpoint;
use connector_base::api::native_value_conversion::ArchiveSupport;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{ConnectorDescriptor, Result};

use self::apply::change_applier;
use self::catalog::value_format;
use self::cdc::binlog::position;
use self::cdc::schema_trace::SchemaTracer;
use self::connection::session::MysqlHost;

/// A connector for one MySQL or MariaDB database.
#[derive(Clone)]
pub struct MysqlConnector {
    host: MysqlHost,
    block_scope: BlockScope,
    tracer: SchemaTracer,
}

impl MysqlConnector {
    pub fn new(endpoint: &Endpoint, secrets: &Secrets) -> Result<MysqlConnector> {
        Ok(MysqlConnector {
            block_scope: BlockScope::default(),
            tracer: SchemaTracer::default(),
            host: MysqlHost::new(endpoint, secrets.password(endpoint)?)?,
        })
    }
}

/// The warning for point-in-time restores of MariaDB backups. MariaDB logs only the time of a
/// transaction's last statement, whereas MySQL also logs the commit time.
const COMMIT_TIME_WARNING: &str = "MariaDB's binlog records when a transaction's last statement started, not when it \
     committed: transactions still running at the requested time may be included; use \
     --to-position for an exact result";

pub const KIND: ConnectorDescriptor = ConnectorDescriptor {
    open: |endpoint, secrets| Ok(Box::new(MysqlConnector::new(endpoint, secrets)?)),
    to_staging: change_applier::redirect_to_staging,
    archive_support: ArchiveSupport {
        value_format: value_format::column_value_format,
        dynamic_typing: None,
        parse_position: position::parse_position_order,
        point_in_time_caveat: |version| version.contains("MariaDB").then_some(COMMIT_TIME_WARNING),
    },
};
