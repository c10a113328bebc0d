//! The [`RowSource`] part of [`Connector`](super::Connector).

use std::time::Duration;

use async_trait::async_trait;
use common::schema::{InspectedTable, TableRef, TableSchema};

use crate::api::error::Result;
use crate::api::row_reader::{ReadRequest, SourceReader};

/// Splits tables and reads their rows.
#[async_trait]
pub trait RowSource: Send + Sync {
    /// Splits `table` into about `buckets` key ranges by sampling its key, or else into hash classes.
    /// The sample is empty if the table cannot be split.
    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable>;

    /// Like [`RowSource::sample`], for a table that receives writes during the copy. A key stays in
    /// the same bucket however its row is modified.
    async fn sample_busy(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable>;

    /// Opens a reader that returns each row of `request` once, in no particular order.
    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>>;

    /// Like [`RowSource::read`], for target rows that are only compared with the digest of their
    /// copy. A corrupt value may be returned incompletely.
    async fn read_back(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>>;

    /// Like [`RowSource::read`], for all rows of a view or table. The query may return nothing for as
    /// long as `limit`, and does not outlive both that time and the reader.
    async fn read_view(
        &self,
        request: ReadRequest,
        limit: Duration,
    ) -> Result<Box<dyn SourceReader>>;

    /// Counts the rows of a target table, up to the limit `limit`.
    async fn count(&self, table: &TableRef, limit: u64) -> Result<u64>;
}
