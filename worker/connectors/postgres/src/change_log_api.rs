//! The PostgreSQL implementation of the traits for capturing changes.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::{JobUid, TableNo};
use common::cdc::lineage::{Lineage, SourceOrigin};
use common::cdc::{CdcAvailability, LogOrder, LogState, Position, StartPosition};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::TableSchema;
use common::schema::history::{SchemaHistory, SchemaTrace};
use common::spec::job::JobSpec;
use connector_base::{
    CaptureSetupRequest, CdcResource, CdcSource, ChangeStream, Error, Inspection, LogContinuity,
    LogPositions, LookupSnapshot, Publications, ReadRequest, Result, SchemaTracing, SourceHistory,
    SourceReader, SourceTransaction, StreamRequest,
};

use crate::cdc::{slot_and_publication, source_operations, toast_fetch, wal_end};
use crate::{Postgres, cdc, cutover};

#[async_trait]
impl CdcSource for Postgres {
    fn continuity(&self) -> &dyn LogContinuity {
        self
    }

    fn schema_tracing(&self) -> &dyn SchemaTracing {
        self
    }

    fn publications(&self) -> &dyn Publications {
        self
    }

    async fn availability(
        &self,
        tables: &[TableSchema],
        spec: &JobSpec,
    ) -> Result<CdcAvailability> {
        source_operations::cdc_availability(&self.host, tables, spec).await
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
        source_operations::establish_start_position(&self.host, work).await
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
        source_operations::release_slot(&self.host, job).await
    }

    async fn changes(&self, request: StreamRequest) -> Result<Box<dyn ChangeStream>> {
        self.projected_changes(request, &SchemaHistory::new()).await
    }

    async fn projected_changes(
        &self,
        request: StreamRequest,
        history: &SchemaHistory,
    ) -> Result<Box<dyn ChangeStream>> {
        Box::pin(cdc::open_stream(&self.host, request, history)).await
    }

    async fn open_lookup_snapshot(&self) -> Result<Option<LookupSnapshot>> {
        Ok(Some(toast_fetch::hold_snapshot(&self.host).await?))
    }

    async fn capturing_jobs(&self) -> Result<Vec<JobUid>> {
        Ok(self
            .list_slots()
            .await?
            .into_iter()
            .map(|slot| slot.job)
            .collect())
    }
}

#[async_trait]
impl LogPositions for Postgres {
    async fn log_end(&self) -> Result<Position> {
        wal_end::followed_wal_end(&self.host).await
    }

    async fn visible_end(&self) -> Result<Position> {
        let end = self.log_end().await?;
        cdc::slot_and_publication::wait_for_logged_commits(&self.host).await?;
        Ok(end)
    }

    async fn resumable_end(&self) -> Result<Position> {
        self.log_end().await
    }

    async fn written_end(&self) -> Result<Position> {
        wal_end::written_wal_end(&self.host).await
    }

    async fn log_state(&self, job: &JobUid, position: &Position) -> Result<LogState> {
        source_operations::read_wal_state(&self.host, job, position).await
    }

    async fn log_position(&self, text: &str) -> Result<StartPosition> {
        source_operations::resolve_start_position(&self.host, text).await
    }

    async fn lineage(&self, origin: &SourceOrigin) -> Result<Lineage> {
        cdc::failover::lineage(&self.host, origin).await
    }

    fn is_in_snapshot(&self, origin: &SourceTransaction, snapshot: &str) -> Result<bool> {
        source_operations::is_visible_in_snapshot(origin, snapshot)
    }

    fn snapshot_end(&self, _: &str) -> Option<LogOrder> {
        None
    }

    fn rewind(&self, position: &Position, order: LogOrder) -> Option<Position> {
        Some(source_operations::rewind(position, order.1))
    }
}

#[async_trait]
impl LogContinuity for Postgres {
    async fn check_retained(&self, start: &StartPosition) -> Result<()> {
        source_operations::check_retained(&self.host, start).await
    }

    async fn ensure_not_superseded(&self) -> Result<()> {
        cdc::continuity::promoted_standby::ensure_not_superseded(&self.host).await
    }

    async fn continuous_for_ms(&self) -> Result<Option<u64>> {
        cdc::continuity::reverted_wal::uptime_ms(&self.host).await
    }

    async fn continue_history(&self, _: &JobUid, history: &SourceHistory) -> Result<String> {
        cdc::failover::continue_history(&self.host, history).await
    }
}

#[async_trait]
impl SchemaTracing for Postgres {
    async fn is_catalog_locked(&self) -> Result<bool> {
        cdc::source_operations::is_catalog_locked(&self.host).await
    }

    async fn trace_schema(
        &self,
        request: &StreamRequest,
        history: &SchemaHistory,
        spec: &JobSpec,
    ) -> Result<Option<(SchemaTrace, Inspection)>> {
        let traced = cdc::schema_trace::trace_schema(&self.host, request, history, spec);
        let (trace, catalog) = traced.await?;
        if !trace.changed.is_empty() {
            let identity = cdc::position::SlotIdentity::parse(&request.identity)?;
            cdc::shared_connection::record_schema_change(&identity.slot);
        }
        Ok(Some((trace, catalog)))
    }

    async fn identify_tables(
        &self,
        request: &StreamRequest,
        history: &SchemaHistory,
    ) -> Result<SchemaHistory> {
        cdc::schema_trace::identify_tables(&self.host, request, history).await
    }

    async fn read_ddl_log(
        &self,
        from: &StartPosition,
        end: &Position,
        tables: &std::collections::BTreeMap<String, common::schema::history::TableHistory>,
    ) -> Result<common::archive::ddl_log::DdlLog> {
        Box::pin(cdc::ddl_log::read_ddl_log(
            &self.host,
            from,
            end.order.1,
            tables,
        ))
        .await
    }

    async fn find_logged_new_tables(
        &self,
        from: &StartPosition,
    ) -> Result<std::collections::BTreeSet<u64>> {
        Box::pin(cdc::ddl_log::find_logged_new_tables(&self.host, from)).await
    }
}

#[async_trait]
impl Publications for Postgres {
    async fn publish(&self, job: &JobUid, tables: &[TablePlan], sets: bool) -> Result<()> {
        cdc::add_to_publication(&self.host, job, tables, sets).await
    }

    async fn unpublish_blocked_tables(
        &self,
        jobs: &std::collections::BTreeSet<JobUid>,
    ) -> Result<Vec<String>> {
        cdc::replica_identity::unpublish_blocked_tables(&self.host, jobs).await
    }

    async fn full_row_logging_sql(&self, tables: &[TableSchema]) -> Result<Vec<String>> {
        source_operations::full_row_logging_sql(&self.host, tables).await
    }

    async fn enable_full_row_logging(&self, tables: &[TableSchema]) -> Result<()> {
        cutover::set_full_identity(&self.host, tables).await
    }

    async fn hold_liveness_lock(&self, job: &JobUid) -> Result<()> {
        slot_and_publication::hold_liveness_lock(&self.host, job).await
    }

    async fn list_slots(&self) -> Result<Vec<CdcResource>> {
        slot_and_publication::list_slots(&self.host).await
    }
}
