//! A consistent snapshot of a source, as one worker holds it. Dropping it ends its transactions.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::protocol::snapshot_task::TableCount;
use common::schema::TableSchema;

use super::error::{Error, Result};
use super::large_objects::{LargeObject, LargeObjectChunk, LargeObjectCursor};
use super::row_reader::{ReadRequest, SourceReader};

/// Parameters for opening a source snapshot. See `RowQueries::snapshot`.
#[derive(Clone, Debug, Default)]
pub struct SnapshotRequest {
    /// The desired number of concurrent reads.
    pub sessions: u32,
    /// Import this [`Snapshot::export`] instead of taking a new snapshot.
    pub import: Option<String>,
    /// Tables to lock against changes that would invalidate the snapshot, until
    /// [`Snapshot::unlock_protected`].
    pub protected: Vec<TableSchema>,
    /// Tables that may stay locked until the snapshot ends, if nothing else can prove that DDL has not
    /// replaced them.
    pub guarded: Vec<TableSchema>,
    /// Tables whose writers may be blocked briefly to synchronize the sessions.
    pub lockable: Vec<TableSchema>,
}

/// A consistent snapshot of a source. Methods fail with [`Code::SnapshotLost`] rather than return
/// rows of another point in time.
#[async_trait]
pub trait Snapshot: Send + Sync {
    /// Returns the number of sessions that hold the snapshot.
    fn sessions(&self) -> u32;

    /// Whether the sessions are known to see the same point. If not, the caller must show that nothing was committed
    /// while they were opened.
    fn is_synchronized(&self) -> bool {
        self.sessions() == 1
    }

    /// Returns the identifier by which other workers can import the snapshot while it is open.
    fn export(&self) -> Option<String> {
        None
    }

    /// Like `RowSource::read`, but reads in the snapshot. Waits for a free session.
    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>>;

    /// Returns the server's row count for each request.
    async fn count(&self, requests: &[ReadRequest]) -> Result<Vec<TableCount>>;

    /// Like [`Snapshot::count`], with the NULL counts of [`ReadRequest::counted`] requests.
    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<(TableCount, Vec<u64>)>> {
        let counts = self.count(requests).await?.into_iter();
        Ok(counts.map(|count| (count, Vec::new())).collect())
    }

    /// Lists large objects in the snapshot. See `LargeObjectSource::list_objects`.
    async fn large_objects(&self, _: std::ops::RangeInclusive<u32>) -> Result<Vec<LargeObject>> {
        Ok(Vec::new())
    }

    /// Reads the next chunks of large objects in the snapshot. See `LargeObjectSource::read_chunks`.
    async fn read_large_objects(&self, _: LargeObjectCursor) -> Result<Vec<LargeObjectChunk>> {
        Ok(Vec::new())
    }

    /// Releases the locks on [`SnapshotRequest::protected`], after which the snapshot can be exported.
    /// Call it at most once, and with no reader open.
    async fn unlock_protected(&mut self) -> Result<()> {
        Ok(())
    }

    /// Uses each idle session once; fails if no session is left.
    async fn keep_alive(&self) -> Result<()>;
}

/// Returns the error for a snapshot that this worker has lost. Other workers may still hold it.
pub fn snapshot_lost_error(cause: &str) -> Error {
    Error::transient(
        Code::SnapshotLost,
        format!("the source snapshot was lost: {cause}"),
    )
}

/// Returns the error for a table whose rows as of the snapshot can no longer be read by any worker.
pub fn table_invalidated_error(table: &TableSchema, cause: &str) -> Error {
    let name = table.full_name();
    let mut error = snapshot_lost_error(&format!("cannot read table {name}: {cause}"));
    error.failure.table = Some(name);
    error
}
