//! The [`Monitor`] part of [`Connector`](super::Connector).

use async_trait::async_trait;
use common::base::error_code::Code;
use common::protocol::observations::IndexProgress;
use common::protocol::server_capacity::ServerCapacity;
use common::schema::TableSchema;

use crate::api::endpoint_role_and_diagnostics::HostInfo;
use crate::api::error::{Error, Result};
use crate::api::load_probe::LoadProbe;
use crate::api::unsupported::Unsupported;

/// Observes the load, limits and settings of a database's server.
#[async_trait]
pub trait Monitor: Send + Sync {
    /// Returns the time zone that the server gives new sessions, if it is known.
    async fn default_time_zone(&self) -> Result<Option<String>>;

    /// Returns the room under each of the server's limits that apply to this endpoint.
    async fn server_capacity(&self) -> Result<ServerCapacity>;

    /// Returns the number of further connections that this account can open without using the
    /// reserve for applications. It is negative if the reserve is in use, and `None` without a server.
    async fn spare_connections(&self) -> Result<Option<i64>> {
        Ok(self.server_capacity().await?.spare_connections())
    }

    /// Opens a dedicated session for measuring the server's load.
    async fn open_load_probe(&self) -> Result<Box<dyn LoadProbe>>;

    /// Returns the server's clock and data directory, if available.
    async fn host_info(&self) -> Result<HostInfo>;

    /// Returns the progress of this account's build of the indexes of `table` or, if it has none, of
    /// its primary key. Returns `None` if the server does not report it.
    async fn index_progress(&self, table: &TableSchema) -> Result<Option<IndexProgress>>;
}

#[async_trait]
impl Monitor for Unsupported {
    async fn default_time_zone(&self) -> Result<Option<String>> {
        Ok(None)
    }

    async fn server_capacity(&self) -> Result<ServerCapacity> {
        Ok(ServerCapacity::default())
    }

    async fn open_load_probe(&self) -> Result<Box<dyn LoadProbe>> {
        let what = "this engine has no server whose load can be measured";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    async fn host_info(&self) -> Result<HostInfo> {
        Ok(HostInfo::default())
    }

    async fn index_progress(&self, _: &TableSchema) -> Result<Option<IndexProgress>> {
        Ok(None)
    }
}
