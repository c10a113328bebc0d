//! The interface of a server that can tell which rows were written after a horizon. See
//! [`common::verify::changed_rows`].

use std::collections::BTreeSet;

use async_trait::async_trait;
use common::schema::{TableSchema, WriteCounters};
use common::verify::changed_rows::RowVersions;

use crate::api::endpoint_role_and_diagnostics::Role;
use crate::api::error::Result;
use crate::api::row_reader::ReadRequest;

#[async_trait]
pub trait RowVersionScanner: Send + Sync {
    /// Returns the current horizon of a target. That of a source is its write counters.
    async fn target_horizon(&self) -> Result<Option<WriteCounters>>;

    /// Scans the requested rows in one snapshot. If the request has a row condition, lists the
    /// unchanged keys too.
    ///
    /// Returns `None` if many rows have changed, or if values may have changed without a new row
    /// version since `horizon`.
    async fn scan_versions(
        &self,
        role: Role,
        horizon: &WriteCounters,
        request: &ReadRequest,
    ) -> Result<Option<RowVersions>>;

    /// Returns the SQL condition for the rows with these keys.
    fn key_condition(&self, table: &TableSchema, keys: &BTreeSet<String>) -> String;
}
