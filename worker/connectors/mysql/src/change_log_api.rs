//! The MySQL implementation of the traits for capturing changes.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use common::archive::ddl_log::DdlLog;
use common::base::id::{JobUid, TableNo};
use common::cdc::lineage::{Lineage, SourceOrigin};
use common::cdc::{CdcAvailability, LogOrder, LogState, Position, StartPosition};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::TableSchema;
use common::schema::history::{SchemaHistory, SchemaTrace, TableHistory};
use common::spec::job::JobSpec;
use connector_base::{
    CaptureSetupRequest, CdcSource, ChangeStream, Inspection, LogContinuity, LogPositions,
    LookupSnapshot, Publications, ReadRequest, Result, SchemaTracing, SourceHistory, SourceReader,
    SourceTransaction, StreamRequest, Unsupported,
};

use crate::apply::change_applier;
use crate::cdc::schema_trace::ddl_log;
use crate::{MysqlConnector, cdc};

#[async_trait]
impl CdcSource for MysqlConnector {
    fn continuity(&self) -> &dyn LogContinuity {
        self
    }

    fn schema_tracing(&self) -> &dyn SchemaTracing {
        self
    }

    fn publications(&self) -> &dyn Publications {
        &Unsupported
    }

    async fn availability(
        &self,
        tables: &[TableSchema],
        spec: &JobSpec,
    ) -> Result<CdcAvailability> {
        cdc::check_cdc_support(&self.host, tables, spec).await
    }

    async fn logs_cascades(&self) -> Result<bool> {
        cdc::logs_cascades(&self.host).await
    }

    async fn search_rows(
        &self,
        request: ReadRequest,
        columns: &[String],
        values: &RowBatch,
    ) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(
            change_applier::search_source(&self.host, &request, columns, values).await?,
        ))
    }

    async fn establish_start_position(&self, work: CaptureSetupRequest) -> Result<StartPosition> {
        cdc::start_position(&self.host, work).await
    }

    async fn update_captured_tables(
        &self,
        _: &JobUid,
        _: &[Option<TablePlan>],
        _: &[TableNo],
    ) -> Result<()> {
        Ok(())
    }

    async fn release(&self, job: &JobUid) -> Result<()> {
        cdc::release_source(&self.host, job).await
    }

    async fn changes(&self, request: StreamRequest) -> Result<Box<dyn ChangeStream>> {
        cdc::open_change_stream(&self.host, request).await
    }

    async fn projected_changes(
        &self,
        request: StreamRequest,
        history: &SchemaHistory,
    ) -> Result<Box<dyn ChangeStream>> {
        cdc::open_projected_stream(&self.host, request, history).await
    }

    async fn open_lookup_snapshot(&self) -> Result<Option<LookupSnapshot>> {
        Ok(None)
    }

    async fn capturing_jobs(&self) -> Result<Vec<JobUid>> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl LogPositions for MysqlConnector {
    async fn log_end(&self) -> Result<Position> {
        cdc::current_position(&self.host).await
    }

    async fn visible_end(&self) -> Result<Position> {
        Ok(cdc::start_position_and_lag::visible_position(&self.host)
            .await?
            .position)
    }

    async fn resumable_end(&self) -> Result<Position> {
        cdc::resumable_position(&self.host).await
    }

    async fn written_end(&self) -> Result<Position> {
        self.log_end().await
    }

    async fn log_state(&self, job: &JobUid, position: &Position) -> Result<LogState> {
        cdc::position_state(&self.host, job, position).await
    }

    async fn log_position(&self, text: &str) -> Result<StartPosition> {
        cdc::resolve_position(&self.host, text).await
    }

    async fn lineage(&self, origin: &SourceOrigin) -> Result<Lineage> {
        cdc::failover::lineage(&self.host, origin).await
    }

    fn is_in_snapshot(&self, origin: &SourceTransaction, snapshot: &str) -> Result<bool> {
        cdc::is_in_snapshot(origin, snapshot)
    }

    fn snapshot_end(&self, _: &str) -> Option<LogOrder> {
        None
    }

    fn rewind(&self, _: &Position, _: LogOrder) -> Option<Position> {
        None
    }
}

#[async_trait]
impl LogContinuity for MysqlConnector {
    async fn check_retained(&self, start: &StartPosition) -> Result<()> {
        cdc::check_retained(&self.host, start).await
    }

    async fn ensure_not_superseded(&self) -> Result<()> {
        Ok(())
    }

    async fn continuous_for_ms(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    async fn continue_history(&self, _: &JobUid, history: &SourceHistory) -> Result<String> {
        cdc::failover::continue_history(&self.host, history).await
    }
}

#[async_trait]
impl SchemaTracing for MysqlConnector {
    /// An `ALTER` lets other sessions read the definition until it ends.
    async fn is_catalog_locked(&self) -> Result<bool> {
        Ok(false)
    }

    async fn trace_schema(
        &self,
        request: &StreamRequest,
        history: &SchemaHistory,
        spec: &JobSpec,
    ) -> Result<Option<(SchemaTrace, Inspection)>> {
        self.tracer
            .trace(&self.host, request, history, spec)
            .await
            .map(Some)
    }

    async fn identify_tables(&self, _: &StreamRequest, _: &SchemaHistory) -> Result<SchemaHistory> {
        Ok(SchemaHistory::new())
    }

    async fn read_ddl_log(
        &self,
        from: &StartPosition,
        end: &Position,
        _tables: &BTreeMap<String, TableHistory>,
    ) -> Result<DdlLog> {
        Box::pin(ddl_log::read_ddl_log(&self.host, from, end)).await
    }

    async fn find_logged_new_tables(&self, _: &StartPosition) -> Result<BTreeSet<u64>> {
        Ok(BTreeSet::new())
    }
}
