//! The PostgreSQL implementation of the traits for inspecting and reading a database.

use async_trait::async_trait;
use common::base::id::JobUid;
use common::cutover::block_scope::BlockScope;
use common::cutover::named_sequences::{Sequence, SequenceAdvance, SequenceState};
use common::plan::preflight_result::Check;
use common::protocol::observations::IndexProgress;
use common::protocol::server_capacity::ServerCapacity;
use common::row::digest::Digest;
use common::row::key_range::HeapLayout;
use common::schema::access_control::AccessRule;
use common::schema::counters::{CounterFloor, LaggingCounter};
use common::schema::inventory::Item;
use common::schema::inventory::reconcile::CatalogEntry;
use common::schema::locale::DatabaseLocale;
use common::schema::{
    Engine, InspectedTable, KeySample, SchemaObject, TableRef, TableSchema, WriteCounters,
};
use common::spec::job::JobSpec;
use connector_base::api::databases::DatabaseServer;
use connector_base::api::extension_data::ExtensionData;
use connector_base::api::large_objects::{LargeObject, LargeObjectChunk, LargeObjectCursor};
use connector_base::api::object_editor::ViewRefresh;
use connector_base::api::row_evaluator::RowEvaluator;
use connector_base::api::snapshot::{Snapshot, SnapshotRequest};
use connector_base::shared::connection::scratch_database::{ScratchServer, ScratchSession};
use connector_base::shared::preflight::privileged_query_result::NotVisible;
use connector_base::shared::read::null_count::ServerCounts;
use connector_base::shared::read::row_versions::RowVersionScanner;
use connector_base::{
    CatalogReader, CdcSource, CheckRequest, Connector, Counters, DatabaseIdentity, HostInfo,
    IdentityMarker, Inspection, LargeObjectSource, LoadProbe, Monitor, Privileges, ReadRequest,
    Result, Role, RowQueries, RowSource, ServerObjects, SourceReader, TargetConnector,
    WaitCondition, WriteBlocker,
};

use crate::catalog::{inspection, roles_and_grants, standby_unlogged_tables};
use crate::cdc::source_operations;
use crate::connection::scratch_database::PgScratch;
use crate::connection::session::PgPurpose;
use crate::connection::{capacity, load_probe, lock_holders, quote};
use crate::ddl::sql_builder;
use crate::load::large_objects;
use crate::preflight::{constraint_violations, same_database};
use crate::read::reader::row_count;
use crate::read::{checksum, key_sampling, reader, snapshot, source_write_detection};
use crate::{Postgres, catalog, connection, ddl, error, preflight, read};

#[async_trait]
impl Connector for Postgres {
    fn queries(&self) -> &dyn RowQueries {
        self
    }

    fn monitor(&self) -> &dyn Monitor {
        self
    }

    fn privileges(&self) -> &dyn Privileges {
        self
    }

    fn server_objects(&self) -> &dyn ServerObjects {
        self
    }

    fn large_object_source(&self) -> &dyn LargeObjectSource {
        self
    }

    async fn row_evaluator(&self) -> Result<Box<dyn RowEvaluator>> {
        preflight::row_evaluator::open(&self.host).await
    }

    fn pin_instance(&mut self, pin: connector_base::InstancePin) {
        self.host.instance = Some(pin);
    }

    async fn verify_checksums(&self, _: &JobSpec) -> Result<()> {
        Ok(())
    }

    fn writable(&self) -> Result<&dyn TargetConnector> {
        Ok(self)
    }

    fn database_server(&self) -> Result<&dyn DatabaseServer> {
        Ok(&self.host)
    }

    fn extension_data(&self) -> Result<&dyn ExtensionData> {
        Ok(&self.host)
    }

    fn change_log(&self) -> Result<&dyn CdcSource> {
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

    fn write_blocker(&self) -> Result<&dyn WriteBlocker> {
        Ok(self)
    }
}

#[async_trait]
impl CatalogReader for Postgres {
    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection> {
        inspection::inspect(&self.host, role, spec).await
    }

    async fn inspect_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        inspection::inspect_with_items(&self.host, Role::Source, spec).await
    }

    async fn source_tables(&self, spec: &JobSpec) -> Result<Vec<TableSchema>> {
        inspection::source_tables(&self.host, spec).await
    }

    async fn enumerate(&self, spec: &JobSpec) -> Result<Vec<CatalogEntry>> {
        Box::pin(catalog::inventory::enumerate(&self.host, spec)).await
    }

    async fn locale(&self, _: &JobSpec) -> Result<Option<DatabaseLocale>> {
        Box::pin(catalog::inventory::read_locale(&self.host)).await
    }

    async fn refresh_objects(&self, objects: &mut Vec<SchemaObject>, spec: &JobSpec) -> Result<()> {
        source_operations::refresh_objects(&self.host, objects, spec).await
    }

    async fn access_rules(&self, spec: &JobSpec) -> Result<Vec<AccessRule>> {
        let mut session = self.host.open_new(Role::Source, PgPurpose::Read).await?;
        roles_and_grants::read_job_rules(&mut session, &self.host.schema, spec).await
    }

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        preflight::run_preflight(&self.host, &request).await
    }

    async fn identity(&self) -> Result<DatabaseIdentity> {
        same_database::identity_markers(&self.host).await
    }

    async fn matches_marker(&self, marker: &IdentityMarker) -> Result<bool> {
        same_database::matches_marker(&self.host, marker).await
    }

    async fn write_counters(&self) -> Result<Option<WriteCounters>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        Ok(source_write_detection::read_write_marker(&mut session).await?)
    }
}

#[async_trait]
impl RowSource for Postgres {
    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        let key =
            key_sampling::sample_key_bounds(&mut session, &self.host, &table, buckets).await?;
        Ok(InspectedTable { schema: table, key })
    }

    async fn sample_busy(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        self.sample(table, buckets).await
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
}

#[async_trait]
impl Counters for Postgres {
    async fn next_values(&self, tables: &[&TableSchema]) -> Result<Vec<Option<u64>>> {
        source_operations::next_sequence_values(&self.host, tables).await
    }

    async fn lagging_counters(&self, floors: &[CounterFloor<'_>]) -> Result<Vec<LaggingCounter>> {
        ddl::sequence_advance::find_lagging(&self.host, floors).await
    }

    async fn advance_counters(&self, floors: &[CounterFloor<'_>]) -> Result<()> {
        ddl::sequence_advance::advance_to_floors(&self.host, floors).await
    }
}

#[async_trait]
impl RowQueries for Postgres {
    async fn correct_size_estimates(&self, _: &mut [TableSchema], _: u64) -> Result<()> {
        Ok(())
    }

    async fn heap_layout(&self, table: &InspectedTable) -> Result<Option<HeapLayout>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        read::heap_layout::inspect_heap(&mut session, &self.host, table).await
    }

    async fn sample_target(&self, table: TableSchema, parts: u32) -> Result<KeySample> {
        let mut session = self.host.open(Role::Target, PgPurpose::Read).await?;
        key_sampling::ctid_bounds(&mut session, &self.host, &table, parts).await
    }

    async fn key_properties(
        &self,
        table: &TableSchema,
    ) -> Result<common::verify::split::KeyProperties> {
        read::key_properties::read(&self.host, table).await
    }

    async fn count_rows(&self, request: ReadRequest) -> Result<Option<u64>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        let counts = row_count::count_on_session(&mut session, &self.host, &request).await?;
        Ok(Some(counts.rows))
    }

    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<Option<ServerCounts>>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        let counts = row_count::count_tables(&mut session, &self.host, requests).await?;
        Ok(counts.into_iter().map(Some).collect())
    }

    async fn count_table(&self, request: ReadRequest) -> Result<Option<u64>> {
        row_count::count_table(&self.host, &request).await.map(Some)
    }

    async fn count_coverage(
        &self,
        request: ReadRequest,
    ) -> Result<Option<connector_base::Coverage>> {
        row_count::count_coverage(&self.host, &request)
            .await
            .map(Some)
    }

    async fn snapshot(&self, request: &SnapshotRequest) -> Result<Box<dyn Snapshot>> {
        Ok(Box::new(
            snapshot::open_snapshot(&self.host, request).await?,
        ))
    }

    async fn checksum(&self, request: ReadRequest) -> Result<Option<Digest>> {
        checksum::compute_checksum(&self.host, &request).await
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

    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
        constraint_violations::check_rows(&self.host, tables, to).await
    }

    fn is_unique_conflict(&self, rejection: &connector_base::Error) -> bool {
        error::is_duplicate_key(rejection) || error::is_exclusion_violation(rejection)
    }

    async fn describe_blockers(&self, waiting: WaitCondition) -> Result<Option<String>> {
        lock_holders::describe_blockers(&self.host, waiting).await
    }
}

#[async_trait]
impl Monitor for Postgres {
    async fn default_time_zone(&self) -> Result<Option<String>> {
        let session = Box::pin(self.host.open(Role::Source, PgPurpose::Read)).await?;
        Ok(Some(session.default_time_zone()))
    }

    async fn server_capacity(&self) -> Result<ServerCapacity> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        capacity::server_capacity(&mut session).await
    }

    async fn open_load_probe(&self) -> Result<Box<dyn LoadProbe>> {
        Ok(Box::new(load_probe::open_load_probe(&self.host).await?))
    }

    async fn host_info(&self) -> Result<HostInfo> {
        source_operations::read_host_info(&self.host).await
    }

    async fn index_progress(&self, table: &TableSchema) -> Result<Option<IndexProgress>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        let name = sql_builder::qualified_table_name(table, &self.host.schema);
        connection::index_progress::read(&mut session, table, &name).await
    }
}

#[async_trait]
impl Privileges for Postgres {
    async fn hidden_objects(&self, spec: &JobSpec, _: &[TableSchema]) -> Result<Vec<NotVisible>> {
        standby_unlogged_tables::unreadable_on_standby(&self.host, spec).await
    }

    async fn confirm_gone(&self, _: &TableRef) -> Result<()> {
        Ok(())
    }

    async fn automatic_grantees(&self, role: Role) -> Result<Vec<String>> {
        let mut session = self.host.open(role, PgPurpose::Read).await?;
        let trusted = &self.host.trusted_roles;
        Ok(catalog::default_privileges::default_grantees(&mut session, trusted).await?)
    }

    async fn irrevocable_privileges(
        &self,
        objects: &[SchemaObject],
    ) -> Result<Vec<(String, String)>> {
        preflight::schema_objects::irrevocable_privileges(&self.host, objects).await
    }

    async fn lock_visibility_fixes(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl ServerObjects for Postgres {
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

    async fn start_scheduled_jobs(
        &self,
        _: &[SchemaObject],
        only_passive: bool,
    ) -> Result<Vec<String>> {
        let mut session = self.host.open_new(Role::Target, PgPurpose::Ddl).await?;
        ddl::extension_data::schedulers::resume(&mut session, only_passive).await
    }

    async fn object_secrets(&self) -> Result<std::collections::BTreeMap<String, String>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        session.set_search_path(&[&self.host.schema]).await?;
        catalog::objects::read_secrets(&mut session).await
    }

    async fn configured_upstream(&self) -> Result<Vec<IdentityMarker>> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl LargeObjectSource for Postgres {
    async fn list_objects(&self, range: std::ops::RangeInclusive<u32>) -> Result<Vec<LargeObject>> {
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

    async fn read_chunks(&self, read: LargeObjectCursor) -> Result<Vec<LargeObjectChunk>> {
        let mut session = self.host.open(Role::Source, PgPurpose::Read).await?;
        large_objects::read_chunks(&mut session, read).await
    }
}
