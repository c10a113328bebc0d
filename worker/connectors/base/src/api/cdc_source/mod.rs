//! The interface of a source that supports change data capture (CDC): retaining, reading and
//! releasing its change log.

mod continuity;
mod positions;
mod publications;
mod schema_tracing;

use async_trait::async_trait;
use common::base::id::{JobUid, TableNo};
use common::cdc::{CdcAvailability, LogOrder, Position, StartPosition};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::TableSchema;
use common::schema::history::SchemaHistory;
use common::schema::server_identity::ServerInstance;
use common::spec::job::JobSpec;

pub use self::continuity::LogContinuity;
pub use self::positions::LogPositions;
pub use self::publications::Publications;
pub use self::schema_tracing::SchemaTracing;
use super::change_stream_and_applier::{
    CaptureSetupRequest, ChangeStream, FetchRequest, StreamRequest,
};
use super::error::Result;
use super::row_reader::{ReadRequest, SourceReader};

/// A source whose changes can be captured from a change log.
#[async_trait]
pub trait CdcSource: LogPositions {
    fn continuity(&self) -> &dyn LogContinuity;

    fn schema_tracing(&self) -> &dyn SchemaTracing;

    fn publications(&self) -> &dyn Publications;

    /// Reports whether CDC is possible for `tables`, based on server settings, privileges, and
    /// unlogged data for which the job cannot compensate. Modifies nothing.
    async fn availability(&self, tables: &[TableSchema], spec: &JobSpec)
    -> Result<CdcAvailability>;

    /// Returns whether the change log contains the rows changed by cascading foreign key actions.
    /// If not, Sterna emulates these actions (`Cascades`).
    async fn logs_cascades(&self) -> Result<bool>;

    /// Reads the current rows whose `columns` equal one of `values`, using the source's comparison
    /// rules. Called only if the change log omits foreign key cascades.
    async fn search_rows(
        &self,
        request: ReadRequest,
        columns: &[String],
        values: &RowBatch,
    ) -> Result<Box<dyn SourceReader>>;

    /// Establishes the CDC start position. Creates the replication slot, publication or triggers,
    /// named after the job, then waits for all open transactions to end.
    ///
    /// On timeout, the error names the blocking transactions. Repeating it, as a resync does,
    /// discards the changes retained so far.
    async fn establish_start_position(&self, work: CaptureSetupRequest) -> Result<StartPosition>;

    /// Updates the captured tables, on engines whose change log identifies tables by number.
    /// `tables` lists all tables of the job, with `None` for suspended ones. Changes to the
    /// reloaded tables in `copied` are logged from this call on.
    async fn update_captured_tables(
        &self,
        job: &JobUid,
        tables: &[Option<TablePlan>],
        copied: &[TableNo],
    ) -> Result<()>;

    /// Removes the job's replication slot, publication or triggers, and terminates any session that
    /// uses them. Succeeds if none exist.
    async fn release(&self, job: &JobUid) -> Result<()>;

    async fn changes(&self, request: StreamRequest) -> Result<Box<dyn ChangeStream>>;

    /// Like [`CdcSource::changes`], for plans that may be ahead of the start position. The stream
    /// omits the schema changes that `history` includes, and projects earlier rows onto the plans.
    async fn projected_changes(
        &self,
        request: StreamRequest,
        history: &SchemaHistory,
    ) -> Result<Box<dyn ChangeStream>>;

    /// Opens a snapshot for reading values that the change log omits. Returns `None` if this engine
    /// always logs complete rows.
    async fn open_lookup_snapshot(&self) -> Result<Option<LookupSnapshot>>;

    /// Returns the jobs of any Sterna cluster for which this source is known to capture changes.
    async fn capturing_jobs(&self) -> Result<Vec<JobUid>>;
}

/// What a job has read from its source before a failover.
#[derive(Clone, Debug)]
pub struct SourceHistory {
    /// The previous server's [`StartPosition::identity`].
    pub identity: String,
    /// The previous server, if the job's account could identify it.
    pub server: Option<ServerInstance>,
    /// The position after which the job still needs every change.
    pub resume: Position,
    /// The latest position whose changes may have reached the target, through CDC or in copied
    /// rows. It is never before `resume`.
    pub seen: Position,
    /// The snapshots that may still be passed to [`LogPositions::is_in_snapshot`].
    pub snapshots: Vec<String>,
}

/// A source snapshot for reading values that the change log omits. The snapshot stays open until
/// this value is dropped.
pub struct LookupSnapshot {
    /// Description of the transactions visible in the snapshot. See [`LogPositions::is_in_snapshot`].
    pub snapshot: String,
    /// A log position after all transactions that are visible in the snapshot.
    pub end: LogOrder,
    pub past: Box<dyn SnapshotRowFetcher>,
}

impl LookupSnapshot {
    /// Returns the snapshot's rows with the requested keys, in any order. Keys without a row are
    /// ignored.
    pub async fn fetch(&mut self, request: FetchRequest) -> Result<RowBatch> {
        self.past.fetch(request).await
    }
}

/// Reads rows by key from a source snapshot.
#[async_trait]
pub trait SnapshotRowFetcher: Send {
    /// Returns the snapshot's rows with the requested keys. See [`LookupSnapshot::fetch`].
    async fn fetch(&mut self, request: FetchRequest) -> Result<RowBatch>;
}
