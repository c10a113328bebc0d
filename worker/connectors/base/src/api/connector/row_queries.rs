//! The [`RowQueries`] part of [`Connector`](super::Connector).

use async_trait::async_trait;
use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use common::row::digest::Digest;
use common::row::key_range::HeapLayout;
use common::schema::{Engine, InspectedTable, KeySample, TableSchema};
use common::verify::split::KeyProperties;

use crate::api::endpoint_role_and_diagnostics::WaitCondition;
use crate::api::error::{Error, Result};
use crate::api::row_reader::ReadRequest;
use crate::api::snapshot::{Snapshot, SnapshotRequest};
use crate::api::unsupported::Unsupported;
use crate::shared::read::null_count::ServerCounts;
use crate::shared::read::row_count::Coverage;
use crate::shared::read::row_versions::RowVersionScanner;

/// What a database computes about its rows, and an archive cannot.
#[async_trait]
pub trait RowQueries: Send + Sync {
    /// Raises the size estimates of source tables that may exceed `split_bytes_min` although their
    /// statistics say otherwise.
    async fn correct_size_estimates(
        &self,
        tables: &mut [TableSchema],
        split_bytes_min: u64,
    ) -> Result<()>;

    /// Returns the physical layout of a sampled source table, or `None` if the table cannot be read
    /// by page ranges.
    async fn heap_layout(&self, table: &InspectedTable) -> Result<Option<HeapLayout>>;

    /// Splits a fully loaded target table, which receives no writes, into about `parts` key ranges
    /// for verification. The sample is empty if the table cannot be split.
    async fn sample_target(&self, table: TableSchema, parts: u32) -> Result<KeySample>;

    /// Returns the facts that decide how the comparison of a table can be split.
    async fn key_properties(&self, table: &TableSchema) -> Result<KeyProperties>;

    /// Returns the server's `COUNT(*)` over the ranges of `request`, or `None` for an archive.
    async fn count_rows(&self, request: ReadRequest) -> Result<Option<u64>>;

    /// Like [`RowQueries::count_rows`] for each of a few requests without ranges, with the NULL counts
    /// of [`ReadRequest::counted`] requests.
    /// A server counts the tables in one round trip.
    async fn count_with_nulls(&self, requests: &[ReadRequest])
    -> Result<Vec<Option<ServerCounts>>>;

    /// Counts the whole table without relying on the ranges of `request`, whose number suggests how
    /// many statements to use.
    async fn count_table(&self, request: ReadRequest) -> Result<Option<u64>>;

    /// Counts the whole table and the ranges of `request` in one snapshot. None for an archive.
    async fn count_coverage(&self, request: ReadRequest) -> Result<Option<Coverage>>;

    /// Opens a consistent snapshot, which needs no privilege beyond reading the tables.
    async fn snapshot(&self, request: &SnapshotRequest) -> Result<Box<dyn Snapshot>>;

    /// Returns a checksum of the rows of `request` computed by the server, comparable only with one
    /// from the same engine. Returns `None` if the server cannot compute a checksum as strong as
    /// [`Digest`].
    async fn checksum(&self, request: ReadRequest) -> Result<Option<Digest>>;

    /// Returns a checksum of the table's current rows that snapshots do not cover, or `None` if they
    /// cover all.
    async fn checksum_outside_snapshots(&self, request: &ReadRequest) -> Result<Option<String>>;

    /// Returns the access to row versions, if the engine has them.
    fn row_versions(&self) -> Option<&dyn RowVersionScanner>;

    /// Scans the source's `tables` for a few seconds for rows that violate constraints or are too
    /// long for indexes of the target engine `to`. Returns no checks if the source is unreachable,
    /// which another check reports.
    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check>;

    /// Returns whether this database rejected a row because it conflicts with another row.
    fn is_unique_conflict(&self, error: &Error) -> bool;

    /// Describes the sessions that block Sterna's sessions in this database. Returns `None` if
    /// there are none or they cannot be identified.
    async fn describe_blockers(&self, waiting: WaitCondition) -> Result<Option<String>>;
}

#[async_trait]
impl RowQueries for Unsupported {
    async fn correct_size_estimates(&self, _: &mut [TableSchema], _: u64) -> Result<()> {
        Ok(())
    }

    async fn heap_layout(&self, _: &InspectedTable) -> Result<Option<HeapLayout>> {
        Ok(None)
    }

    async fn sample_target(&self, _: TableSchema, _: u32) -> Result<KeySample> {
        Ok(KeySample::default())
    }

    async fn key_properties(&self, _: &TableSchema) -> Result<KeyProperties> {
        Ok(KeyProperties::default())
    }

    async fn count_rows(&self, _: ReadRequest) -> Result<Option<u64>> {
        Ok(None)
    }

    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<Option<ServerCounts>>> {
        Ok(requests.iter().map(|_| None).collect())
    }

    async fn count_table(&self, _: ReadRequest) -> Result<Option<u64>> {
        Ok(None)
    }

    async fn count_coverage(&self, _: ReadRequest) -> Result<Option<Coverage>> {
        Ok(None)
    }

    async fn snapshot(&self, _: &SnapshotRequest) -> Result<Box<dyn Snapshot>> {
        Err(Error::permanent(
            Code::NotBuilt,
            "this engine does not support snapshots",
        ))
    }

    async fn checksum(&self, _: ReadRequest) -> Result<Option<Digest>> {
        Ok(None)
    }

    async fn checksum_outside_snapshots(&self, _: &ReadRequest) -> Result<Option<String>> {
        Ok(None)
    }

    fn row_versions(&self) -> Option<&dyn RowVersionScanner> {
        None
    }

    async fn check_rows(&self, _: Vec<TableSchema>, _: Engine) -> Vec<Check> {
        Vec::new()
    }

    fn is_unique_conflict(&self, _: &Error) -> bool {
        false
    }

    async fn describe_blockers(&self, _: WaitCondition) -> Result<Option<String>> {
        Ok(None)
    }
}
