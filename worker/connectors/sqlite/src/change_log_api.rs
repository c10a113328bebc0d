//! The SQLite implementation of the traits for capturing changes.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::{JobUid, TableNo};
use common::cdc::lineage::{Lineage, SourceOrigin};
use common::cdc::{CdcAvailability, LogOrder, LogState, Position, StartPosition};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::TableSchema;
use common::schema::history::SchemaHistory;
use common::spec::job::JobSpec;
use connector_base::{
    CaptureSetupRequest, CdcSource, ChangeStream, Error, LogContinuity, LogPositions,
    LookupSnapshot, Publications, ReadRequest, Result, SchemaTracing, SourceReader,
    SourceTransaction, StreamRequest, Unsupported,
};

use crate::{SqliteConnector, cdc};

#[async_trait]
impl CdcSource for SqliteConnector {
    fn continuity(&self) -> &dyn LogContinuity {
        &Unsupported
    }

    fn schema_tracing(&self) -> &dyn SchemaTracing {
        &Unsupported
    }

    fn publications(&self) -> &dyn Publications {
        &Unsupported
    }

    async fn availability(&self, tables: &[TableSchema], _: &JobSpec) -> Result<CdcAvailability> {
        cdc::check_cdc_support(&self.path, tables).await
    }

    async fn logs_cascades(&self) -> Result<bool> {
        Ok(true)
    }

    async fn search_rows(
        &self,
        _: ReadRequest,
        _: &[String],
        _: &RowBatch,
    ) -> Result<Box<dyn SourceReader>> {
        Err(Error::permanent(
            Code::NotBuilt,
            "this source does not support searching rows by column value",
        ))
    }

    async fn establish_start_position(&self, work: CaptureSetupRequest) -> Result<StartPosition> {
        cdc::establish_start_position(&self.path, work).await
    }

    async fn update_captured_tables(
        &self,
        job: &JobUid,
        tables: &[Option<TablePlan>],
        copied: &[TableNo],
    ) -> Result<()> {
        cdc::update_captured_tables(&self.path, job, tables, copied).await
    }

    async fn release(&self, job: &JobUid) -> Result<()> {
        cdc::remove_capture(&self.path, job).await
    }

    async fn changes(&self, request: StreamRequest) -> Result<Box<dyn ChangeStream>> {
        cdc::open_change_stream(&self.path, request).await
    }

    async fn projected_changes(
        &self,
        request: StreamRequest,
        _: &SchemaHistory,
    ) -> Result<Box<dyn ChangeStream>> {
        self.changes(request).await
    }

    async fn open_lookup_snapshot(&self) -> Result<Option<LookupSnapshot>> {
        Ok(None)
    }

    async fn capturing_jobs(&self) -> Result<Vec<JobUid>> {
        if !self.exists().await? {
            return Ok(Vec::new());
        }
        cdc::capturing_jobs(&self.path).await
    }
}

#[async_trait]
impl LogPositions for SqliteConnector {
    async fn log_end(&self) -> Result<Position> {
        cdc::log_end(&self.path).await
    }

    async fn visible_end(&self) -> Result<Position> {
        self.log_end().await
    }

    async fn resumable_end(&self) -> Result<Position> {
        self.log_end().await
    }

    async fn written_end(&self) -> Result<Position> {
        self.log_end().await
    }

    async fn log_state(&self, job: &JobUid, position: &Position) -> Result<LogState> {
        cdc::log_state(&self.path, job, position).await
    }

    async fn log_position(&self, text: &str) -> Result<StartPosition> {
        cdc::log_position(&self.path, text).await
    }

    async fn lineage(&self, origin: &SourceOrigin) -> Result<Lineage> {
        cdc::lineage(&self.path, origin).await
    }

    fn is_in_snapshot(&self, origin: &SourceTransaction, snapshot: &str) -> Result<bool> {
        cdc::is_in_snapshot(origin, snapshot)
    }

    fn snapshot_end(&self, snapshot: &str) -> Option<LogOrder> {
        Some(LogOrder(0, snapshot.parse().ok()?))
    }

    fn rewind(&self, _: &Position, _: LogOrder) -> Option<Position> {
        None
    }
}
