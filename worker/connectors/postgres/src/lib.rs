//! The connector for PostgreSQL 14 and newer, as source and target.
//!
//! Rows are read and loaded with COPY, partitions are committed with prepared transactions, and CDC
//! uses logical replication with `pgoutput`. This file implements the connector traits by
//! delegating to the submodules.

#![warn(unreachable_pub)]

mod apply;
mod catalog;
mod cdc;
pub mod connection;
mod cutover;
mod ddl;
mod error;
mod load;
mod preflight;
mod read;

use async_trait::async_trait;
use common::base::id::{JobUid, PartitionNo};
use common::cdc::lineage::{Lineage, SourceOrigin};
use common::cdc::{CdcAvailability, Checkpoint, LogOrder, LogState, Position, StartPosition};
use common::cutover::block_scope::BlockScope;
use common::cutover::named_sequences::{Sequence, SequenceAdvance, SequenceState};
use common::plan::preflight_result::Check;
use common::plan::{Plan, TablePlan};
use common::protocol::job_records::JobRecords;
use common::protocol::lease::TxnId;
use common::protocol::observations::IndexProgress;
use common::protocol::server_capacity::ServerCapacity;
use common::protocol::snapshot_task::OutdatedPartitions;
use common::row::digest::Digest;
use common::row::key_range::HeapLayout;
use common::schema::access_control::AccessRule;
use common::schema::access_limits::AccessLimits;
use common::schema::counters::{CounterFloor, LaggingCounter};
use common::schema::history::{SchemaHistory, SchemaTrace};
use common::schema::inventory::Item;
use common::schema::inventory::reconcile::CatalogEntry;
use common::schema::locale::DatabaseLocale;
use common::schema::object_owners::TargetAccounts;
use common::schema::{
    Engine, InspectedTable, KeySample, SchemaObject, TableRef, TableSchema, WriteCounters,
};
use common::spec::job::{Endpoint, JobSpec};
use connector_base::api::access_control::{AccessGap, AccessRequest};
use connector_base::api::applier_tables::ApplierTables;
use connector_base::api::databases::DatabaseServer;
use connector_base::api::extension_data::ExtensionData;
use connector_base::api::foreign_keys::{KeyOperation, ParentTable};
use connector_base::api::large_objects::{
    LargeObject, LargeObjectChunk, LargeObjectCursor, LargeObjectWriter,
};
use connector_base::api::native_value_conversion::ArchiveSupport;
use connector_base::api::object_editor::{ObjectEditor, ObjectObstacle, ViewRefresh};
use connector_base::api::row_evaluator::RowEvaluator;
use connector_base::api::snapshot::{Snapshot, SnapshotRequest};
use connector_base::shared::connection::scratch_database::{ScratchServer, ScratchSession};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::preflight::privileged_query_result::NotVisible;
use connector_base::shared::read::null_count::ServerCounts;
use connector_base::shared::read::row_versions::RowVersionScanner;
use connector_base::shared::recovery::job_records;
use connector_base::shared::recovery::{resolve_and_fence_job, table_creation_lock};
use connector_base::{
    ApplierRequest, CaptureSetupRequest, CdcResource, CdcSource, ChangeStream, CheckRequest,
    Connector, ConnectorDescriptor, DatabaseIdentity, DdlRequest, HostInfo, IdentityMarker,
    Inspection, LoadProbe, LookupSnapshot, ReadRequest, ResolveRequest, Result, Role,
    SourceHistory, SourceReader, SourceTransaction, StreamRequest, TargetApplier, TargetConnector,
    TargetTableState, TargetWriter, WaitCondition, WriteBlocker,
};

use self::apply::change_applier;
use self::catalog::{
    inspection, occupancy, roles_and_grants, standby_unlogged_tables, value_format,
};
use self::cdc::{position, slot_and_publication, source_operations, toast_fetch, wal_end};
use self::connection::scratch_database::PgScratch;
use self::connection::session::{PgEndpoint, PgPurpose};
use self::connection::{capacity, load_probe, lock_holders, quote};
use self::ddl::{dry_run, foreign_keys, reload_staging_tables, sql_builder};
use self::load::{
    discard_partitions, large_objects, metadata_tables, partition_writer,
    prepared_transaction_recovery,
};
use self::preflight::{constraint_violations, same_database};
use self::read::reader::{self, row_count};
use self::read::{checksum, key_sampling, snapshot, source_write_detection};

/// The connector for one PostgreSQL database.
#[derive(Clone)]
pub struct Postgres {
    host: PgEndpoint,
    block_scope: BlockScope,
}

impl Postgres {
    pub fn new(endpoint: &Endpoint, secrets: &Secrets) -> Result<Postgres> {
        Ok(Postgres {
            block_scope: BlockScope::default(),
            host: PgEndpoint::new(endpoint, secrets.password(endpoint)?)?,
        })
    }
}

pub const KIND: ConnectorDescriptor = ConnectorDescriptor {
    open: |endpoint, secrets| Ok(Box::new(Postgres::new(endpoint, secrets)?)),
    to_staging: reload_staging_tables::plan_staging_tables,
    archive_support: ArchiveSupport {
        value_format: value_format::column_format,
        dynamic_typing: None,
        parse_position: position::parse_order,
        point_in_time_caveat: |_| None,
    },
};

#[async_trait]
impl Connector for Postgres {
    fn is_unique_conflict(&self, rejection: &connector_base::Error) -> bool {
        error::is_duplicate_key(rejection) || error::is_exclusion_violation(rejection)
    }

    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection> {
        inspection::inspect(&self.host, role, spec).await
    }

    async fn enumerate(&self, spec: &JobSpec) -> Result<Vec<CatalogEntry>> {
        Box::pin(catalog::inventory::enumerate(&self.host, spec)).await
    }

    async fn default_time_zone(&self) -> Result<Option<String>> {
        let session = Box::pin(self.host.open(Role::Source, PgPurpose::Read)).await?;
        Ok(Some(session.default_time_zone()))
    }

    async fn locale(&self, _: &JobSpec) -> Result<Option<DatabaseLocale>> {
        Box::pin(catalog::inventory::read_locale(&self.host)).await
    }

    async fn inspect_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        inspection::inspect_with_items(&self.host, Role::Source, spec).await
    }

    async fn source_tables(&self, spec: &JobSpec) -> Result<Vec<TableSchema>> {
        inspection::source_tables(&self.host, spec).await
    }

    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        let key =
            key_sampling::sample_key_bounds(&mut session, &self.host, &table, buckets).await?;
        Ok(InspectedTable { schema: table, key })
    }

    async fn heap_layout(&self, table: &InspectedTable) -> Result<Option<HeapLayout>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        read::heap_layout::inspect_heap(&mut session, &self.host, table).await
    }

    async fn sample_target(&self, table: TableSchema, parts: u32) -> Result<KeySample> {
        let mut session = self.host.open(Role::Target, PgPurpose::Read).await?;
        key_sampling::ctid_bounds(&mut session, &self.host, &table, parts).await
    }

    async fn mark(&self) -> Result<Option<WriteCounters>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        Ok(source_write_detection::read_write_marker(&mut session).await?)
    }

    async fn checksum_outside_snapshots(&self, request: &ReadRequest) -> Result<Option<String>> {
        Box::pin(source_write_detection::checksum_foreign_rows(
            &self.host, request,
        ))
        .await
    }

    fn row_versions(&self) -> Option<&dyn RowVersionScanner> {
        Some(&self.host)
    }

    async fn row_evaluator(&self) -> Result<Box<dyn RowEvaluator>> {
        preflight::row_evaluator::open(&self.host).await
    }

    async fn count(&self, table: &TableRef, limit: u64) -> Result<u64> {
        let mut session = self.host.open(Role::Target, PgPurpose::Read).await?;
        let schema = self.host.schema_of(table.schema.as_deref());
        let name = quote::qualified(schema, &table.name);
        let sql = format!(
            "SELECT count(*)::text FROM (SELECT 1 FROM {name} LIMIT {limit}) AS rows_of_it"
        );
        let rows = session.scalar(&sql).await?;
        Ok(rows.and_then(|rows| rows.parse().ok()).unwrap_or(0))
    }

    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<Option<ServerCounts>>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        let counts = row_count::count_tables(&mut session, &self.host, requests).await?;
        Ok(counts.into_iter().map(Some).collect())
    }

    async fn count_rows(&self, request: ReadRequest) -> Result<Option<u64>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        let counts = row_count::count_on_session(&mut session, &self.host, &request).await?;
        Ok(Some(counts.rows))
    }

    async fn count_table(&self, request: ReadRequest) -> Result<Option<u64>> {
        row_count::count_table(&self.host, &request).await.map(Some)
    }

    async fn key_properties(
        &self,
        table: &TableSchema,
    ) -> Result<common::verify::split::KeyProperties> {
        read::key_properties::read(&self.host, table).await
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
        let mut session = Box::new(self.host.open(Role::Source, PgPurpose::Read).await?);
        session.read_deadline_ms = limit.as_millis() as u64;
        session.run(reader::BEGIN_SNAPSHOT).await?;
        session
            .run(&format!(
                "SET LOCAL statement_timeout = {}",
                limit.as_millis()
            ))
            .await?;
        Ok(Box::new(
            reader::PostgresReader::on_session(session, &self.host, &request, true).await?,
        ))
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(
            reader::PostgresReader::open(&self.host, &request).await?,
        ))
    }

    async fn read_back(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let mut reader = reader::PostgresReader::open(&self.host, &request).await?;
        reader.request_strings_as_text(&request);
        Ok(Box::new(reader))
    }

    async fn fold(&self, request: ReadRequest) -> Result<Option<Digest>> {
        checksum::compute_checksum(&self.host, &request).await
    }

    async fn machine(&self) -> Result<HostInfo> {
        source_operations::read_host_info(&self.host).await
    }

    async fn snapshot(&self, request: &SnapshotRequest) -> Result<Box<dyn Snapshot>> {
        Ok(Box::new(
            snapshot::open_snapshot(&self.host, request).await?,
        ))
    }

    fn extension_data(&self) -> Result<&dyn ExtensionData> {
        Ok(&self.host)
    }

    async fn start_scheduled_jobs(
        &self,
        _: &[SchemaObject],
        only_passive: bool,
    ) -> Result<Vec<String>> {
        let mut session = self.host.open_new(Role::Target, PgPurpose::Ddl).await?;
        ddl::extension_data::schedulers::resume(&mut session, only_passive).await
    }

    async fn refresh(&self, objects: &mut Vec<SchemaObject>, spec: &JobSpec) -> Result<()> {
        source_operations::refresh_objects(&self.host, objects, spec).await
    }

    async fn object_secrets(&self) -> Result<std::collections::BTreeMap<String, String>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        session.set_search_path(&[&self.host.schema]).await?;
        catalog::objects::read_secrets(&mut session).await
    }

    async fn large_objects(
        &self,
        range: std::ops::RangeInclusive<u32>,
    ) -> Result<Vec<LargeObject>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        catalog::large_objects::list_objects(&mut session, range).await
    }

    async fn copied_large_objects(
        &self,
        job: &JobUid,
        numbers: &[u32],
    ) -> Result<std::collections::BTreeMap<u32, String>> {
        large_objects::copied_by(&self.host, job, numbers).await
    }

    async fn pieces(&self, read: LargeObjectCursor) -> Result<Vec<LargeObjectChunk>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        large_objects::read_chunks(&mut session, read).await
    }

    async fn automatic_grantees(&self, role: Role) -> Result<Vec<String>> {
        let mut session = self.host.open(role, PgPurpose::Read).await?;
        let trusted = &self.host.trusted_roles;
        Ok(catalog::default_privileges::default_grantees(&mut session, trusted).await?)
    }

    async fn access_rules(&self, spec: &JobSpec) -> Result<Vec<AccessRule>> {
        let mut session = self.host.open_new(Role::Source, PgPurpose::Read).await?;
        roles_and_grants::read_job_rules(&mut session, &self.host.schema, spec).await
    }

    async fn irrevocable_privileges(
        &self,
        objects: &[SchemaObject],
    ) -> Result<Vec<(String, String)>> {
        preflight::schema_objects::irrevocable_privileges(&self.host, objects).await
    }

    async fn index_progress(&self, table: &TableSchema) -> Result<Option<IndexProgress>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        let name = sql_builder::qualified_table_name(table, &self.host.schema);
        connection::index_progress::read(&mut session, table, &name).await
    }

    async fn waits_for(&self, waiting: WaitCondition) -> Result<Option<String>> {
        lock_holders::describe_blockers(&self.host, waiting).await
    }

    async fn server_capacity(&self) -> Result<ServerCapacity> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        capacity::server_capacity(&mut session).await
    }

    async fn gauge(&self) -> Result<Box<dyn LoadProbe>> {
        Ok(Box::new(load_probe::open_load_probe(&self.host).await?))
    }

    async fn next_value(&self, table: &TableSchema) -> Result<Option<u64>> {
        Ok(self.next_values(&[table]).await?.pop().flatten())
    }

    async fn lagging_counters(&self, floors: &[CounterFloor<'_>]) -> Result<Vec<LaggingCounter>> {
        ddl::sequence_advance::find_lagging(&self.host, floors).await
    }

    async fn advance_counters(&self, floors: &[CounterFloor<'_>]) -> Result<()> {
        ddl::sequence_advance::advance_to_floors(&self.host, floors).await
    }

    async fn sequences(&self, role: Role, finds_links: bool) -> Result<Vec<Sequence>> {
        catalog::sequence_links::list_sequences(&self.host, role, finds_links).await
    }

    async fn sequence_states(
        &self,
        role: Role,
        names: &[TableRef],
    ) -> Result<Vec<Option<SequenceState>>> {
        ddl::sequence_advance::read_states(&self.host, role, names).await
    }

    async fn advance_sequences(&self, role: Role, advances: &[SequenceAdvance]) -> Result<()> {
        ddl::sequence_advance::advance_named(&self.host, role, advances).await
    }

    async fn refresh_views(&self, request: ViewRefresh) -> Result<Vec<Item>> {
        ddl::materialized_views::refresh(&self.host, &request).await
    }

    async fn next_values(&self, tables: &[&TableSchema]) -> Result<Vec<Option<u64>>> {
        source_operations::next_sequence_values(&self.host, tables).await
    }

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        preflight::run_preflight(&self.host, &request).await
    }

    async fn hidden(&self, spec: &JobSpec, _: &[TableSchema]) -> Result<Vec<NotVisible>> {
        standby_unlogged_tables::unreadable_on_standby(&self.host, spec).await
    }

    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
        constraint_violations::check_rows(&self.host, tables, to).await
    }

    fn pin_instance(&mut self, pin: connector_base::InstancePin) {
        self.host.instance = Some(pin);
    }

    async fn signs(&self) -> Result<DatabaseIdentity> {
        same_database::identity_markers(&self.host).await
    }

    async fn sees(&self, marker: &IdentityMarker) -> Result<bool> {
        same_database::matches_marker(&self.host, marker).await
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
        Ok(Box::new(PgScratch::open_server(&self.host).await?))
    }

    async fn scratch_session(&self) -> Result<Box<dyn ScratchSession>> {
        Ok(Box::new(PgScratch::open_client(&self.host).await?))
    }

    fn guardable(&self) -> Result<&dyn WriteBlocker> {
        Ok(self)
    }
}

#[async_trait]
impl TargetConnector for Postgres {
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<TargetTableState>> {
        let mut session = self.host.open(Role::Target, PgPurpose::Read).await?;
        let names = Vec::from_iter(tables.iter().map(|table| {
            (
                self.host.schema_of(table.schema.as_deref()),
                table.name.as_str(),
            )
        }));
        occupancy::table_states(&mut session, &names).await
    }

    async fn keep_target_only(&self, work: DdlRequest, live: &[TablePlan]) -> Result<()> {
        let mut session = ddl::open_session(&self.host, &work).await?;
        ddl::target_only::run_task(&mut session, &work, live).await
    }

    async fn parent_tables(&self, tables: &[TableRef]) -> Result<Vec<ParentTable>> {
        foreign_keys::parent_tables(&self.host, tables, &self.definitions().await?).await
    }

    async fn fires_triggers(&self) -> Result<bool> {
        foreign_keys::fires_triggers(&self.host).await
    }

    async fn alter_foreign_keys(&self, work: DdlRequest, operation: KeyOperation) -> Result<()> {
        foreign_keys::alter_foreign_keys(&self.host, &work, operation).await
    }

    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        let mut session = self.host.open(Role::Target, PgPurpose::Read).await?;
        let schema = &self.host.schema;
        session.set_search_path(&[schema]).await?;
        inspection::existing_tables(&mut session, schema).await
    }

    fn ddl(&self, plan: &Plan) -> Vec<String> {
        sql_builder::plan_statements(plan, &self.host.schema)
    }

    async fn rehearse(&self, plan: &Plan) -> Result<Option<connector_base::DdlDryRunResult>> {
        dry_run::dry_run_ddl(&self.host, plan).await
    }

    async fn sync_access(&self, request: AccessRequest) -> Result<Vec<AccessGap>> {
        ddl::sync_access::sync_access(&self.host, request).await
    }

    async fn object_editor(&self, work: DdlRequest) -> Result<Box<dyn ObjectEditor>> {
        Ok(Box::new(ddl::open_session(&self.host, &work).await?))
    }

    async fn accounts(&self) -> Result<TargetAccounts> {
        ddl::sync_access::read_accounts(&self.host).await
    }

    async fn define(&self, work: DdlRequest) -> Result<()> {
        self.define_restricted(work, AccessLimits::default()).await
    }

    fn enforces_access_limits(&self) -> bool {
        true
    }

    async fn define_restricted(&self, work: DdlRequest, limits: AccessLimits) -> Result<()> {
        ddl::run_ddl_task(&self.host, work, limits).await
    }

    async fn object_obstacles(
        &self,
        spec: &JobSpec,
        objects: &[SchemaObject],
    ) -> Result<std::collections::BTreeMap<String, ObjectObstacle>> {
        dry_run::restricted_objects::find_obstacles(&self.host, spec, objects).await
    }

    async fn large_object_writer(&self, work: DdlRequest) -> Result<Box<dyn LargeObjectWriter>> {
        Ok(Box::new(
            large_objects::PgLargeObjectWriter::open(&self.host, work).await?,
        ))
    }

    async fn broken_keys(&self, tables: &[TablePlan]) -> Result<Vec<Vec<Item>>> {
        foreign_keys::describe_broken_keys(&self.host, tables).await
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
        discard_partitions::delete_partitions(&self.host, work, outdated, rows).await
    }

    async fn resolve(&self, work: ResolveRequest) -> Result<(u32, u32)> {
        let mut session = self.host.open(Role::Target, PgPurpose::Load).await?;
        // Closing idle sessions is faster than terminating them below.
        self.host.pool.close_idle();
        // Terminate any stale create task first, because it may be about to create the metadata
        // tables.
        table_creation_lock::kill_holder(&mut session, &work.job).await?;
        let metadata = metadata_tables::find(&mut session, &self.host).await?;
        resolve_and_fence_job::run(session, metadata, work).await
    }

    async fn discard(&self, prefix: &str) -> Result<()> {
        let mut session = self.host.open(Role::Target, PgPurpose::Ddl).await?;
        change_applier::drop_staging_schemas(&mut session, prefix).await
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
        let mut session = self.host.open(Role::Target, PgPurpose::Read).await?;
        match metadata_tables::find(&mut session, &self.host).await? {
            Some(metadata) => metadata.ledger_rows(&mut session, job).await,
            None => Ok(None),
        }
    }

    async fn job_records(&self, job: &JobUid) -> Result<JobRecords> {
        let mut session = self.host.open(Role::Target, PgPurpose::Read).await?;
        let metadata = metadata_tables::find(&mut session, &self.host).await?;
        job_records::read(&mut session, metadata, job).await
    }

    async fn fenced_jobs(&self) -> Result<Vec<JobUid>> {
        let mut session = self.host.open(Role::Target, PgPurpose::Read).await?;
        let metadata = metadata_tables::find(&mut session, &self.host).await?;
        job_records::fenced_jobs(&mut session, metadata).await
    }

    async fn follow_mark(&self, job: &JobUid) -> Result<Option<Checkpoint>> {
        let mut session = self.host.open(Role::Target, PgPurpose::Read).await?;
        match metadata_tables::find(&mut session, &self.host).await? {
            Some(metadata) => metadata.read_checkpoint(&mut session, job).await,
            None => Ok(None),
        }
    }

    async fn lane_of_all_jobs(&self, lane: u32) -> Result<Vec<String>> {
        let mut session = self.host.open(Role::Target, PgPurpose::Read).await?;
        match metadata_tables::find(&mut session, &self.host).await? {
            Some(metadata) => metadata.read_lane_of_all_jobs(&mut session, lane).await,
            None => Ok(Vec::new()),
        }
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        let mut session = self.host.open(Role::Target, PgPurpose::Load).await?;
        Ok(prepared_transaction_recovery::list_prepared(&mut session).await?)
    }
}

#[async_trait]
impl CdcSource for Postgres {
    async fn log_facts(&self, tables: &[TableSchema], spec: &JobSpec) -> Result<CdcAvailability> {
        source_operations::cdc_availability(&self.host, tables, spec).await
    }

    async fn full_row_logging_sql(&self, tables: &[TableSchema]) -> Result<Vec<String>> {
        source_operations::full_row_logging_sql(&self.host, tables).await
    }

    async fn secure(&self, work: CaptureSetupRequest) -> Result<StartPosition> {
        source_operations::establish_start_position(&self.host, work).await
    }

    async fn publish(&self, job: &JobUid, tables: &[TablePlan], sets: bool) -> Result<()> {
        cdc::add_to_publication(&self.host, job, tables, sets).await
    }

    async fn unpublish_blocked_tables(
        &self,
        jobs: &std::collections::BTreeSet<JobUid>,
    ) -> Result<Vec<String>> {
        cdc::replica_identity::unpublish_blocked_tables(&self.host, jobs).await
    }

    async fn release(&self, job: &JobUid) -> Result<()> {
        source_operations::release_slot(&self.host, job).await
    }

    async fn visible_end(&self) -> Result<Position> {
        let end = self.log_end().await?;
        cdc::slot_and_publication::wait_for_logged_commits(&self.host).await?;
        Ok(end)
    }

    async fn log_end(&self) -> Result<Position> {
        wal_end::followed_wal_end(&self.host).await
    }

    async fn written_end(&self) -> Result<Position> {
        wal_end::written_wal_end(&self.host).await
    }

    async fn log_state(&self, job: &JobUid, position: &Position) -> Result<LogState> {
        source_operations::read_wal_state(&self.host, job, position).await
    }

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

    async fn lineage(&self, origin: &SourceOrigin) -> Result<Lineage> {
        cdc::failover::lineage(&self.host, origin).await
    }

    async fn log_position(&self, text: &str) -> Result<StartPosition> {
        source_operations::resolve_start_position(&self.host, text).await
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

    async fn trace_schema(
        &self,
        request: &StreamRequest,
        history: &SchemaHistory,
        spec: &JobSpec,
    ) -> Result<Option<(SchemaTrace, Inspection)>> {
        let traced = cdc::schema_trace::trace_schema(&self.host, request, history, spec);
        traced.await.map(Some)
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

    fn rewind(&self, position: &Position, order: LogOrder) -> Option<Position> {
        Some(source_operations::rewind(position, order.1))
    }

    fn is_in(&self, origin: &SourceTransaction, snapshot: &str) -> Result<bool> {
        source_operations::is_visible_in_snapshot(origin, snapshot)
    }

    async fn hold(&self) -> Result<Option<LookupSnapshot>> {
        Ok(Some(toast_fetch::hold_snapshot(&self.host).await?))
    }

    async fn attend(&self, job: &JobUid) -> Result<()> {
        slot_and_publication::hold_liveness_lock(&self.host, job).await
    }

    async fn identify(&self, tables: &[TableSchema]) -> Result<()> {
        cutover::set_full_identity(&self.host, tables).await
    }

    async fn kept(&self) -> Result<Vec<CdcResource>> {
        slot_and_publication::list_slots(&self.host).await
    }
}
