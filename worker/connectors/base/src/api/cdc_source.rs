//! The interface of a source that supports change data capture (CDC): retaining, reading and
//! releasing its change log.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use common::archive::ddl_log::DdlLog;
use common::base::error_code::Code;
use common::base::id::{JobUid, TableNo};
use common::cdc::lineage::{Lineage, SourceOrigin};
use common::cdc::{CdcAvailability, LogOrder, LogState, Position, StartPosition};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::TableSchema;
use common::schema::history::{SchemaHistory, SchemaTrace, TableHistory};
use common::schema::server_identity::ServerInstance;
use common::spec::job::JobSpec;

use super::change_stream_and_applier::{
    CaptureSetupRequest, ChangeStream, FetchRequest, SourceTransaction, StreamRequest,
};
use super::databases::Inspection;
use super::endpoint_role_and_diagnostics::CdcResource;
use super::error::{Error, Result};
use super::row_reader::{ReadRequest, SourceReader};

/// A source whose changes can be captured from a change log.
#[async_trait]
pub trait CdcSource: Send + Sync {
    /// Reports whether CDC is possible for `tables`, based on server settings, privileges, and
    /// unlogged data for which the job cannot compensate. Modifies nothing.
    async fn log_facts(&self, tables: &[TableSchema], spec: &JobSpec) -> Result<CdcAvailability>;

    /// Returns whether the change log contains the rows changed by cascading foreign key actions.
    /// If not, Sterna emulates these actions (`Cascades`).
    async fn logs_cascades(&self) -> Result<bool> {
        Ok(true)
    }

    /// Reads the current rows whose `columns` equal one of `values`, using the source's comparison
    /// rules. Called only if the change log omits foreign key cascades.
    async fn having(
        &self,
        request: ReadRequest,
        columns: &[String],
        values: &RowBatch,
    ) -> Result<Box<dyn SourceReader>> {
        let _ = (request, columns, values);
        Err(Error::permanent(
            Code::NotBuilt,
            "this source does not support searching rows by column value",
        ))
    }

    /// Establishes the CDC start position. Creates the replication slot, publication or triggers,
    /// named after the job, then waits for all open transactions to end.
    ///
    /// On timeout, the error names the blocking transactions. Repeating it, as a resync does,
    /// discards the changes retained so far.
    async fn secure(&self, work: CaptureSetupRequest) -> Result<StartPosition>;

    /// Adds `tables` to the change log of a running CDC job, on engines that require this. Must be
    /// called before their rows are read. For `sets`, see [`CaptureSetupRequest::sets_identity`].
    async fn publish(&self, job: &JobUid, tables: &[TablePlan], sets: bool) -> Result<()> {
        let _ = (job, tables, sets);
        Ok(())
    }

    /// Removes from the change logs of `jobs` the tables on which the server rejects writes because
    /// they are published. Their streams report the removal as a schema change. Returns a warning
    /// for each such table, which tells whether it was removed.
    async fn unpublish_blocked_tables(&self, jobs: &BTreeSet<JobUid>) -> Result<Vec<String>> {
        let _ = jobs;
        Ok(Vec::new())
    }

    /// Updates the captured tables, on engines whose change log identifies tables by number.
    /// `tables` lists all tables of the job, with `None` for suspended ones. Changes to the
    /// reloaded tables in `copied` are logged from this call on.
    async fn watch(
        &self,
        job: &JobUid,
        tables: &[Option<TablePlan>],
        copied: &[TableNo],
    ) -> Result<()> {
        let _ = (job, tables, copied);
        Ok(())
    }

    /// Removes the job's replication slot, publication or triggers, and terminates any session that
    /// uses them. Succeeds if none exist.
    async fn release(&self, job: &JobUid) -> Result<()>;

    /// Returns the current end position of the change log.
    async fn log_end(&self) -> Result<Position>;

    /// Like [`CdcSource::log_end`], but waits until readers see every commit before that position.
    async fn visible_end(&self) -> Result<Position> {
        self.log_end().await
    }

    /// Like [`CdcSource::log_end`], but a replica that is promoted later can find the position too,
    /// unless other commits are in progress. It is cheap enough to call while writes are blocked.
    async fn resumable_end(&self) -> Result<Position> {
        self.log_end().await
    }

    /// Returns a position after every commit that is visible now. Unlike [`CdcSource::log_end`], it
    /// writes nothing, and a stream need not reach it promptly.
    async fn written_end(&self) -> Result<Position> {
        self.log_end().await
    }

    /// Returns the distance of `position` from the end and from the start of the retained change
    /// log.
    async fn log_state(&self, job: &JobUid, position: &Position) -> Result<LogState>;

    /// Fails if the source is another server, or no longer has its change log from `start` on.
    async fn check_retained(&self, start: &StartPosition) -> Result<()> {
        let _ = start;
        Ok(())
    }

    /// Fails with `SourceOther` if another host of the URL was promoted to replace this server.
    async fn ensure_not_superseded(&self) -> Result<()> {
        Ok(())
    }

    /// Returns the time since the server could last have lost commits beyond a job's position
    /// unnoticed, or `None` if no such moment is known.
    async fn continuous_for_ms(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    /// Proves that this server continues `history`, which the job read from another server or
    /// timeline, and returns the server's [`StartPosition::identity`]. With that identity, a stream
    /// can start from `history.resume` or any later position of the job.
    ///
    /// The error is transient if the server may still receive what it lacks, and otherwise
    /// permanent with the code `SourceOther`.
    async fn continue_history(&self, job: &JobUid, history: &SourceHistory) -> Result<String> {
        let _ = (job, history);
        Err(Error::permanent(
            Code::SourceOther,
            "the source was replaced, and its change log cannot be continued",
        ))
    }

    /// Returns how this server relates to the one that a job has replicated. Modifies nothing, and
    /// does not need the change log that the job has read.
    async fn lineage(&self, origin: &SourceOrigin) -> Result<Lineage> {
        let _ = origin;
        Ok(Lineage::Unknown)
    }

    /// Parses a position given with `--from` and combines it with this server's identity.
    async fn log_position(&self, text: &str) -> Result<StartPosition>;

    async fn changes(&self, request: StreamRequest) -> Result<Box<dyn ChangeStream>>;

    /// Like [`CdcSource::changes`], for plans that may be ahead of the start position. The stream
    /// omits the schema changes that `history` includes, and projects earlier rows onto the plans.
    async fn projected_changes(
        &self,
        request: StreamRequest,
        history: &SchemaHistory,
    ) -> Result<Box<dyn ChangeStream>> {
        let _ = history;
        self.changes(request).await
    }

    /// Traces the tables of `request`, except suspended ones, from their plans to the current
    /// catalog, which it also returns. A table that is being altered meanwhile may be left to the
    /// next call. Returns `None` if the source has no evidence other than names.
    async fn trace_schema(
        &self,
        request: &StreamRequest,
        history: &SchemaHistory,
        spec: &JobSpec,
    ) -> Result<Option<(SchemaTrace, Inspection)>> {
        let _ = (request, history, spec);
        Ok(None)
    }

    /// Returns the first history of each table that `history` lacks and that still has its planned
    /// definition. Unlike a trace, it reads neither the whole catalog nor the change log.
    async fn identify_tables(
        &self,
        request: &StreamRequest,
        history: &SchemaHistory,
    ) -> Result<SchemaHistory> {
        let _ = (request, history);
        Ok(SchemaHistory::new())
    }

    /// Lists the database's DDL between `from` and `end`. `tables` has the identities at `from`, by full
    /// name. The job's stream must be closed.
    async fn read_ddl_log(
        &self,
        from: &StartPosition,
        end: &Position,
        tables: &BTreeMap<String, TableHistory>,
    ) -> Result<DdlLog> {
        let _ = (from, end, tables);
        Ok(DdlLog {
            incomplete: Some("the source does not log DDL".to_owned()),
            ..DdlLog::default()
        })
    }

    /// Returns the server's identifiers of the tables that were created after `from`, and whose rows are
    /// all in the change log although it shows no DDL.
    async fn find_logged_new_tables(&self, from: &StartPosition) -> Result<BTreeSet<u64>> {
        let _ = from;
        Ok(BTreeSet::new())
    }

    /// Returns whether the transaction's changes are visible in `snapshot`. See
    /// [`SourceReader::snapshot`].
    fn is_in(&self, origin: &SourceTransaction, snapshot: &str) -> Result<bool>;

    /// Returns the end of `snapshot` if this engine's streams merge transactions. They must then
    /// omit the table's changes up to there, because [`CdcSource::is_in`] cannot separate them.
    fn snapshot_end(&self, _snapshot: &str) -> Option<LogOrder> {
        None
    }

    /// Returns `position` moved back to the transaction boundary `order`, keeping what it records
    /// about the catalog. Returns `None` if this engine's streams lose nothing by starting from an
    /// older position instead.
    fn rewind(&self, _position: &Position, _order: LogOrder) -> Option<Position> {
        None
    }

    /// Opens a snapshot for reading values that the change log omits. Returns `None` if this engine
    /// always logs complete rows.
    async fn hold(&self) -> Result<Option<LookupSnapshot>> {
        Ok(None)
    }

    /// Marks the job as active on the source, as reported by [`CdcSource::kept`], until the future
    /// is dropped or fails. Returns immediately on engines that do not track this.
    async fn attend(&self, job: &JobUid) -> Result<()> {
        let _ = job;
        Ok(())
    }

    /// Returns the statements that the source needs to log the complete old rows of `tables`.
    async fn full_row_logging_sql(&self, tables: &[TableSchema]) -> Result<Vec<String>> {
        let _ = tables;
        Ok(Vec::new())
    }

    /// Enables full row logging (`REPLICA IDENTITY FULL`) on keyless tables, which would otherwise
    /// reject updates once they are published.
    async fn identify(&self, tables: &[TableSchema]) -> Result<()> {
        let _ = tables;
        Ok(())
    }

    /// Returns the jobs of any Sterna cluster for which this source is known to capture changes.
    async fn capturing_jobs(&self) -> Result<Vec<JobUid>> {
        Ok(self.kept().await?.into_iter().map(|it| it.job).collect())
    }

    /// Lists the CDC resources, such as replication slots, that jobs of any Sterna cluster have on
    /// this source.
    async fn kept(&self) -> Result<Vec<CdcResource>> {
        Ok(Vec::new())
    }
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
    /// The snapshots that may still be passed to [`CdcSource::is_in`].
    pub snapshots: Vec<String>,
}

/// A source snapshot for reading values that the change log omits. The snapshot stays open until
/// this value is dropped.
pub struct LookupSnapshot {
    /// Description of the transactions visible in the snapshot. See [`CdcSource::is_in`].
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
