//! The MySQL and MariaDB connector.
//!
//! It implements the connector traits for schema inspection, reading, bulk loading, change data
//! capture (CDC) and cutover. Both flavors share one implementation, which detects their
//! differences at run time.

#![warn(unreachable_pub)]

mod apply;
pub mod catalog;
pub mod cdc;
mod connection;
mod cutover;
mod ddl;
mod error;
pub mod load;
mod preflight;
mod read;

use std::collections::BTreeMap;

use async_trait::async_trait;
use common::archive::ddl_log::DdlLog;
use common::base::id::{JobUid, PartitionNo};
use common::cdc::lineage::{Lineage, SourceOrigin};
use common::cdc::{CdcAvailability, Checkpoint, LogState, Position, StartPosition};
use common::cutover::block_scope::BlockScope;
use common::cutover::named_sequences::{Sequence, SequenceAdvance, SequenceState};
use common::plan::preflight_result::Check;
use common::plan::{Plan, TablePlan};
use common::protocol::job_records::JobRecords;
use common::protocol::lease::TxnId;
use common::protocol::observations::IndexProgress;
use common::protocol::server_capacity::ServerCapacity;
use common::protocol::snapshot_task::OutdatedPartitions;
use common::row::batch::RowBatch;
use common::row::digest::Digest;
use common::schema::access_control::AccessRule;
use common::schema::counters::{CounterFloor, LaggingCounter};
use common::schema::history::{SchemaHistory, SchemaTrace, TableHistory};
use common::schema::inventory::reconcile::CatalogEntry;
use common::schema::inventory::{Item, Notes};
use common::schema::locale::DatabaseLocale;
use common::schema::object_owners::TargetAccounts;
use common::schema::{
    Engine, InspectedTable, KeySample, SchemaObject, TableRef, TableSchema, WriteCounters,
};
use common::spec::job::{Endpoint, JobSpec};
use common::verify::SchemaDifference;
use connector_base::api::access_control::{AccessGap, AccessRequest};
use connector_base::api::applier_tables::ApplierTables;
use connector_base::api::databases::DatabaseServer;
use connector_base::api::foreign_keys::ParentTable;
use connector_base::api::native_value_conversion::ArchiveSupport;
use connector_base::api::object_editor::ObjectEditor;
use connector_base::api::row_evaluator::RowEvaluator;
use connector_base::api::snapshot::{Snapshot, SnapshotRequest};
use connector_base::shared::connection::scratch_database::{ScratchServer, ScratchSession};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::preflight::privileged_query_result::NotVisible;
use connector_base::shared::read::null_count::ServerCounts;
use connector_base::shared::recovery::job_records;
use connector_base::shared::recovery::{resolve_and_fence_job, table_creation_lock};
use connector_base::{
    ApplierRequest, CaptureSetupRequest, CdcSource, ChangeStream, CheckRequest, Connector,
    ConnectorDescriptor, DatabaseIdentity, DdlRequest, HostInfo, IdentityMarker, Inspection,
    LoadProbe, ReadRequest, ResolveRequest, Result, Role, SourceHistory, SourceReader,
    SourceTransaction, StreamRequest, TargetApplier, TargetConnector, TargetTableState,
    TargetWriter, WaitCondition, WriteBlocker,
};

use self::apply::change_applier;
use self::catalog::roles_and_grants::AccountScope;
use self::catalog::{inspection, object_visibility, occupancy, roles_and_grants, value_format};
use self::cdc::binlog::position;
use self::cdc::schema_trace::{SchemaTracer, ddl_log};
use self::connection::scratch_database::MysqlScratch;
use self::connection::session::{MysqlHost, SessionUse};
use self::connection::{capacity, load_probe, lock_holders, lock_probe, quote};
use self::ddl::{dry_run, schema_tasks, sql_builder};
use self::load::{
    discard_partitions, metadata_tables, partition_writer, prepared_transaction_recovery,
};
use self::preflight::{constraint_violations, same_database};
use self::read::reader::{self, row_count};
use self::read::{checksum, key_sampling, snapshot, source_write_detection};

/// A connector for one MySQL or MariaDB database.
#[derive(Clone)]
pub struct MysqlConnector {
    host: MysqlHost,
    block_scope: BlockScope,
    tracer: SchemaTracer,
}

impl MysqlConnector {
    pub fn new(endpoint: &Endpoint, secrets: &Secrets) -> Result<MysqlConnector> {
        Ok(MysqlConnector {
            block_scope: BlockScope::default(),
            tracer: SchemaTracer::default(),
            host: MysqlHost::new(endpoint, secrets.password(endpoint)?)?,
        })
    }
}

/// The warning for point-in-time restores of MariaDB backups. MariaDB logs only the time of a
/// transaction's last statement, whereas MySQL also logs the commit time.
const COMMIT_TIME_WARNING: &str = "MariaDB's binlog records when a transaction's last statement started, not when it \
     committed: transactions still running at the requested time may be included; use \
     --to-position for an exact result";

pub const KIND: ConnectorDescriptor = ConnectorDescriptor {
    open: |endpoint, secrets| Ok(Box::new(MysqlConnector::new(endpoint, secrets)?)),
    to_staging: change_applier::redirect_to_staging,
    archive_support: ArchiveSupport {
        value_format: value_format::column_value_format,
        dynamic_typing: None,
        parse_position: position::parse_position_order,
        point_in_time_caveat: |version| version.contains("MariaDB").then_some(COMMIT_TIME_WARNING),
    },
};

#[async_trait]
impl Connector for MysqlConnector {
    fn is_unique_conflict(&self, rejection: &connector_base::Error) -> bool {
        error::is_duplicate_key(rejection)
    }

    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection> {
        inspection::inspect(&self.host, role, spec).await
    }

    async fn enumerate(&self, spec: &JobSpec) -> Result<Vec<CatalogEntry>> {
        Box::pin(catalog::inventory::enumerate(&self.host, spec)).await
    }

    async fn default_time_zone(&self) -> Result<Option<String>> {
        Box::pin(catalog::inventory::read_time_zone(&self.host)).await
    }

    async fn locale(&self, _: &JobSpec) -> Result<Option<DatabaseLocale>> {
        Box::pin(catalog::inventory::read_locale(&self.host)).await
    }

    async fn inspect_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        inspection::inspect_with_items(&self.host, Role::Source, spec).await
    }

    async fn correct_size_estimates(
        &self,
        tables: &mut [TableSchema],
        split_bytes_min: u64,
    ) -> Result<()> {
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        let database = &self.host.database;
        key_sampling::size_estimates::correct_size_estimates(
            &mut session,
            database,
            tables,
            split_bytes_min,
        )
        .await?;
        Ok(())
    }

    async fn sample(&self, mut table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        inspection::require_supported_types(&table)?;
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        let key =
            key_sampling::sample_key_bounds(&mut session, &self.host.database, &mut table, buckets)
                .await?;
        Ok(InspectedTable { schema: table, key })
    }

    async fn sample_target(&self, mut table: TableSchema, parts: u32) -> Result<KeySample> {
        let mut session = self.host.open(Role::Target, SessionUse::Read).await?;
        key_sampling::sample_key_bounds(&mut session, &self.host.database, &mut table, parts).await
    }

    async fn confirm_gone(&self, table: &TableRef) -> Result<()> {
        cdc::confirm_table_dropped(&self.host, table).await
    }

    async fn mark(&self) -> Result<Option<WriteCounters>> {
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        source_write_detection::read_write_marker(&mut session).await
    }

    async fn checksum_outside_snapshots(&self, request: &ReadRequest) -> Result<Option<String>> {
        Box::pin(source_write_detection::checksum_table(&self.host, request)).await
    }

    async fn row_evaluator(&self) -> Result<Box<dyn RowEvaluator>> {
        preflight::row_evaluator::open(&self.host).await
    }

    async fn count(&self, table: &TableRef, limit: u64) -> Result<u64> {
        let mut session = self.host.open(Role::Target, SessionUse::Read).await?;
        let database = table.schema.as_deref().unwrap_or(&self.host.database);
        let name = format!(
            "{}.{}",
            quote::quote_ident(database),
            quote::quote_ident(&table.name)
        );
        let sql =
            format!("SELECT COUNT(*) FROM (SELECT 1 FROM {name} LIMIT {limit}) AS rows_of_it");
        let rows = session.query_value(&sql).await?;
        Ok(rows.and_then(|rows| rows.parse().ok()).unwrap_or(0))
    }

    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<Option<ServerCounts>>> {
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        let counts = row_count::count_tables(&mut session, &self.host, requests).await?;
        Ok(counts.into_iter().map(Some).collect())
    }

    async fn count_rows(&self, request: ReadRequest) -> Result<Option<u64>> {
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        let counts = row_count::count_on_session(&mut session, &self.host, &request).await?;
        Ok(Some(counts.rows))
    }

    async fn count_coverage(
        &self,
        request: ReadRequest,
    ) -> Result<Option<connector_base::Coverage>> {
        row_count::count_coverage(&self.host, &request)
            .await
            .map(Some)
    }

    async fn read_view(
        &self,
        request: ReadRequest,
        limit: std::time::Duration,
    ) -> Result<Box<dyn SourceReader>> {
        let reader = reader::MysqlReader::open_view(&self.host, &request, limit);
        Ok(Box::new(reader.await?))
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(
            reader::MysqlReader::open(&self.host, &request).await?,
        ))
    }

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        preflight::run_checks(&self.host, &request).await
    }

    async fn hidden(&self, spec: &JobSpec, tables: &[TableSchema]) -> Result<Vec<NotVisible>> {
        object_visibility::find_hidden_objects(&self.host, spec, tables).await
    }

    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
        constraint_violations::check_source_rows(&self.host, tables, to).await
    }

    async fn fold(&self, request: ReadRequest) -> Result<Option<Digest>> {
        checksum::compute_checksum(&self.host, &request).await
    }

    async fn machine(&self) -> Result<HostInfo> {
        cdc::read_host_info(&self.host).await
    }

    async fn snapshot(&self, request: &SnapshotRequest) -> Result<Box<dyn Snapshot>> {
        Ok(Box::new(
            snapshot::open_snapshot(&self.host, request).await?,
        ))
    }

    async fn start_scheduled_jobs(
        &self,
        objects: &[SchemaObject],
        only_passive: bool,
    ) -> Result<Vec<String>> {
        cutover::events::start_migrated(&self.host, objects, only_passive).await
    }

    async fn refresh(&self, objects: &mut Vec<SchemaObject>, _: &JobSpec) -> Result<()> {
        cdc::refresh_sequences(&self.host, objects).await
    }

    async fn automatic_grantees(&self, role: Role) -> Result<Vec<String>> {
        let mut session = self.host.open(role, SessionUse::Read).await?;
        roles_and_grants::database_grantees(&mut session).await
    }

    async fn access_rules(&self, spec: &JobSpec) -> Result<Vec<AccessRule>> {
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        let scope = if spec.target.is_archive() {
            AccountScope::Backup
        } else {
            AccountScope::Source
        };
        roles_and_grants::read_rules(&mut session, &self.host, scope, Some(spec)).await
    }

    async fn index_progress(&self, table: &TableSchema) -> Result<Option<IndexProgress>> {
        connection::index_progress::read(&self.host, table).await
    }

    async fn waits_for(&self, waiting: WaitCondition) -> Result<Option<String>> {
        lock_holders::describe_blockers(&self.host, waiting).await
    }

    async fn lock_visibility_fixes(&self) -> Result<Vec<String>> {
        lock_probe::visibility_fixes(&self.host).await
    }

    async fn server_capacity(&self) -> Result<ServerCapacity> {
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        capacity::server_capacity(&mut session).await
    }

    async fn gauge(&self) -> Result<Box<dyn LoadProbe>> {
        Ok(Box::new(load_probe::open_load_probe(&self.host).await?))
    }

    async fn next_value(&self, table: &TableSchema) -> Result<Option<u64>> {
        Ok(self.next_values(&[table]).await?.pop().flatten())
    }

    async fn lagging_counters(&self, floors: &[CounterFloor<'_>]) -> Result<Vec<LaggingCounter>> {
        ddl::auto_increment::find_lagging(&self.host, floors).await
    }

    async fn advance_counters(&self, floors: &[CounterFloor<'_>]) -> Result<()> {
        cutover::sequences::advance_counters(&self.host, floors).await
    }

    async fn sequences(&self, role: Role, _: bool) -> Result<Vec<Sequence>> {
        cutover::sequences::list_named(&self.host, role).await
    }

    async fn sequence_states(
        &self,
        role: Role,
        names: &[TableRef],
    ) -> Result<Vec<Option<SequenceState>>> {
        cutover::sequences::read_states(&self.host, role, names).await
    }

    async fn advance_sequences(&self, role: Role, advances: &[SequenceAdvance]) -> Result<()> {
        cutover::sequences::advance_named(&self.host, role, advances).await
    }

    async fn next_values(&self, tables: &[&TableSchema]) -> Result<Vec<Option<u64>>> {
        cdc::source_auto_increments(&self.host, tables).await
    }

    fn pin_instance(&mut self, pin: connector_base::InstancePin) {
        self.host.instance = Some(pin);
    }

    async fn signs(&self) -> Result<DatabaseIdentity> {
        same_database::read_identity_markers(&self.host).await
    }

    async fn configured_upstream(&self) -> Result<Vec<IdentityMarker>> {
        same_database::configured_upstream(&self.host).await
    }

    async fn sees(&self, marker: &IdentityMarker) -> Result<bool> {
        same_database::matches_identity_marker(&self.host, marker).await
    }

    fn database_server(&self) -> Result<&dyn DatabaseServer> {
        Ok(&self.host)
    }

    fn writable(&self) -> Result<&dyn TargetConnector> {
        Ok(self)
    }

    fn followable(&self) -> Result<&dyn CdcSource> {
        Ok(self)
    }

    fn set_block_scope(&mut self, scope: BlockScope) {
        self.block_scope = scope;
    }

    async fn scratch_server(&self) -> Result<Box<dyn ScratchServer>> {
        Ok(Box::new(MysqlScratch::open_server(&self.host).await?))
    }

    async fn scratch_session(&self) -> Result<Box<dyn ScratchSession>> {
        Ok(Box::new(MysqlScratch::open_client(&self.host).await?))
    }

    fn guardable(&self) -> Result<&dyn WriteBlocker> {
        Ok(self)
    }
}

#[async_trait]
impl TargetConnector for MysqlConnector {
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<TargetTableState>> {
        let mut session = self.host.open(Role::Target, SessionUse::Read).await?;
        let names = Vec::from_iter(tables.iter().map(|table| {
            (
                table.schema.as_deref().unwrap_or(&self.host.database),
                table.name.as_str(),
            )
        }));
        occupancy::table_states(&mut session, &names).await
    }

    async fn keep_target_only(&self, work: DdlRequest, live: &[TablePlan]) -> Result<()> {
        ddl::target_only::run_task(&self.host, &work, live).await
    }

    async fn parent_tables(&self, tables: &[TableRef]) -> Result<Vec<ParentTable>> {
        let mut session = self.host.open(Role::Target, SessionUse::Ddl).await?;
        apply::alter_table::parent_tables(&mut session, &self.host.database, tables).await
    }

    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        let mut session = self.host.open(Role::Target, SessionUse::Read).await?;
        let database = inspection::current_database(&mut session, &self.host.database).await?;
        inspection::read_tables(&mut session, &database, None, &mut Notes::default()).await
    }

    async fn other_definitions(&self, schema: &str) -> Result<Vec<TableSchema>> {
        inspection::read_other_database(&self.host, schema).await
    }

    fn ddl(&self, plan: &Plan) -> Vec<String> {
        sql_builder::plan_statements(&self.host, plan)
    }

    async fn rehearse(&self, plan: &Plan) -> Result<Option<connector_base::DdlDryRunResult>> {
        dry_run::dry_run_ddl(&self.host, plan).await.map(Some)
    }

    async fn check_namesakes(&self, plan: &Plan, spec: &JobSpec) -> Result<Option<Check>> {
        ddl::create_objects::check_namesakes(&self.host, plan, spec).await
    }

    async fn check_definers(&self, plan: &Plan, spec: &JobSpec) -> Result<Option<Check>> {
        preflight::check_definers(&self.host, plan, spec).await
    }

    async fn check_replacements(&self, changes: &[SchemaDifference]) -> Result<Option<Check>> {
        ddl::routine_grants::check(&self.host, changes).await
    }

    async fn sync_access(&self, request: AccessRequest) -> Result<Vec<AccessGap>> {
        ddl::sync_access::sync_access(&self.host, request).await
    }

    async fn object_editor(&self, work: DdlRequest) -> Result<Box<dyn ObjectEditor>> {
        Ok(Box::new(
            ddl::object_editor::MysqlObjectEditor::open(&self.host, &work).await?,
        ))
    }

    async fn accounts(&self) -> Result<TargetAccounts> {
        ddl::sync_access::read_target_accounts(&self.host).await
    }

    async fn define(&self, work: DdlRequest) -> Result<()> {
        schema_tasks::run_ddl_task(&self.host, work).await
    }

    async fn writer(&self, txn: TxnId, table: TablePlan) -> Result<Box<dyn TargetWriter>> {
        let tables = [(txn.partition, table)];
        self.group_writer(txn, &tables)
    }

    fn group_writer(
        &self,
        txn: TxnId,
        tables: &[(PartitionNo, TablePlan)],
    ) -> Result<Box<dyn TargetWriter>> {
        Ok(Box::new(partition_writer::open_writer(
            &self.host, txn, tables,
        )))
    }

    async fn discard_partitions(
        &self,
        work: &DdlRequest,
        outdated: &OutdatedPartitions,
        rows: &ReadRequest,
    ) -> Result<()> {
        discard_partitions::discard_partitions(&self.host, work, outdated, rows).await
    }

    async fn resolve(&self, work: ResolveRequest) -> Result<(u32, u32)> {
        let mut session = self.host.open(Role::Target, SessionUse::Load).await?;
        // The server would log an aborted connection for each idle session that this task kills.
        self.host.pool.close_idle();
        // First kill any create task, which may be about to create the metadata tables.
        table_creation_lock::kill_holder(&mut session, &work.job).await?;
        let metadata = metadata_tables::find_metadata(&mut session, &self.host.database).await?;
        resolve_and_fence_job::run(session, metadata, work).await
    }

    async fn discard(&self, staging: &str) -> Result<()> {
        let mut session = self.host.open(Role::Target, SessionUse::Ddl).await?;
        change_applier::drop_staging_databases(&mut session, staging).await
    }

    async fn applier(&self, mut work: ApplierRequest) -> Result<Box<dyn TargetApplier>> {
        let tables = ApplierTables::Owned(std::mem::take(&mut work.tables));
        self.applier_for(work, tables).await
    }

    async fn applier_for(
        &self,
        work: ApplierRequest,
        tables: ApplierTables,
    ) -> Result<Box<dyn TargetApplier>> {
        change_applier::open_applier(&self.host, work, tables)
    }

    async fn ledger_rows(&self, job: &JobUid) -> Result<Option<u64>> {
        let mut session = self.host.open(Role::Target, SessionUse::Read).await?;
        match metadata_tables::find_metadata(&mut session, &self.host.database).await? {
            Some(metadata) => metadata.ledger_rows(&mut session, job).await,
            None => Ok(None),
        }
    }

    async fn job_records(&self, job: &JobUid) -> Result<JobRecords> {
        let mut session = self.host.open(Role::Target, SessionUse::Read).await?;
        let metadata = metadata_tables::find_metadata(&mut session, &self.host.database).await?;
        job_records::read(&mut session, metadata, job).await
    }

    async fn fenced_jobs(&self) -> Result<Vec<JobUid>> {
        let mut session = self.host.open(Role::Target, SessionUse::Read).await?;
        let metadata = metadata_tables::find_metadata(&mut session, &self.host.database).await?;
        job_records::fenced_jobs(&mut session, metadata).await
    }

    async fn follow_mark(&self, job: &JobUid) -> Result<Option<Checkpoint>> {
        let mut session = self.host.open(Role::Target, SessionUse::Read).await?;
        match metadata_tables::find_metadata(&mut session, &self.host.database).await? {
            Some(metadata) => metadata.read_checkpoint(&mut session, job).await,
            None => Ok(None),
        }
    }

    async fn lane_of_all_jobs(&self, lane: u32) -> Result<Vec<String>> {
        let mut session = self.host.open(Role::Target, SessionUse::Read).await?;
        match metadata_tables::find_metadata(&mut session, &self.host.database).await? {
            Some(metadata) => metadata.read_lane_of_all_jobs(&mut session, lane).await,
            None => Ok(Vec::new()),
        }
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        let mut session = self.host.open(Role::Target, SessionUse::Load).await?;
        Ok(prepared_transaction_recovery::list_prepared(&mut session).await?)
    }
}

#[async_trait]
impl CdcSource for MysqlConnector {
    async fn log_facts(&self, tables: &[TableSchema], spec: &JobSpec) -> Result<CdcAvailability> {
        cdc::check_cdc_support(&self.host, tables, spec).await
    }

    async fn logs_cascades(&self) -> Result<bool> {
        cdc::logs_cascades(&self.host).await
    }

    async fn having(
        &self,
        request: ReadRequest,
        columns: &[String],
        values: &RowBatch,
    ) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(
            change_applier::search_source(&self.host, &request, columns, values).await?,
        ))
    }

    async fn secure(&self, work: CaptureSetupRequest) -> Result<StartPosition> {
        cdc::start_position(&self.host, work).await
    }

    async fn release(&self, job: &JobUid) -> Result<()> {
        cdc::release_source(&self.host, job).await
    }

    async fn visible_end(&self) -> Result<Position> {
        Ok(cdc::start_position_and_lag::visible_position(&self.host)
            .await?
            .position)
    }

    async fn resumable_end(&self) -> Result<Position> {
        cdc::resumable_position(&self.host).await
    }

    async fn log_end(&self) -> Result<Position> {
        cdc::current_position(&self.host).await
    }

    async fn log_state(&self, job: &JobUid, position: &Position) -> Result<LogState> {
        cdc::position_state(&self.host, job, position).await
    }

    async fn check_retained(&self, start: &StartPosition) -> Result<()> {
        cdc::check_retained(&self.host, start).await
    }

    async fn continue_history(&self, _: &JobUid, history: &SourceHistory) -> Result<String> {
        cdc::failover::continue_history(&self.host, history).await
    }

    async fn lineage(&self, origin: &SourceOrigin) -> Result<Lineage> {
        cdc::failover::lineage(&self.host, origin).await
    }

    async fn log_position(&self, text: &str) -> Result<StartPosition> {
        cdc::resolve_position(&self.host, text).await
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

    async fn read_ddl_log(
        &self,
        from: &StartPosition,
        end: &Position,
        _tables: &BTreeMap<String, TableHistory>,
    ) -> Result<DdlLog> {
        Box::pin(ddl_log::read_ddl_log(&self.host, from, end)).await
    }

    fn is_in(&self, origin: &SourceTransaction, snapshot: &str) -> Result<bool> {
        cdc::is_in_snapshot(origin, snapshot)
    }
}
