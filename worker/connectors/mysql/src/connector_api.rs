//! The MySQL implementation of the traits for inspecting and reading a database.

use async_trait::async_trait;
use common::base::error_code::Code;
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
use common::verify::split::KeyProperties;
use connector_base::api::databases::DatabaseServer;
use connector_base::api::extension_data::ExtensionData;
use connector_base::api::object_editor::ViewRefresh;
use connector_base::api::row_evaluator::RowEvaluator;
use connector_base::api::snapshot::{Snapshot, SnapshotRequest};
use connector_base::shared::connection::scratch_database::{ScratchServer, ScratchSession};
use connector_base::shared::preflight::privileged_query_result::NotVisible;
use connector_base::shared::read::null_count::ServerCounts;
use connector_base::shared::read::row_versions::RowVersionScanner;
use connector_base::{
    CatalogReader, CdcSource, CheckRequest, Connector, Counters, DatabaseIdentity, Error, HostInfo,
    IdentityMarker, Inspection, LargeObjectSource, LoadProbe, Monitor, Privileges, ReadRequest,
    Result, Role, RowQueries, RowSource, ServerObjects, SourceReader, TargetConnector, Unsupported,
    WaitCondition, WriteBlocker,
};

use crate::catalog::roles_and_grants::AccountScope;
use crate::catalog::{inspection, object_visibility, roles_and_grants};
use crate::connection::scratch_database::MysqlScratch;
use crate::connection::session::SessionUse;
use crate::connection::{capacity, load_probe, lock_holders, lock_probe, quote};
use crate::preflight::{constraint_violations, same_database};
use crate::read::reader::row_count;
use crate::read::{checksum, key_sampling, reader, snapshot, source_write_detection};
use crate::{MysqlConnector, catalog, cdc, connection, cutover, ddl, error, preflight};

#[async_trait]
impl Connector for MysqlConnector {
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
        &Unsupported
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
        Err(Error::permanent(
            Code::NotBuilt,
            "this engine has no extensions",
        ))
    }

    fn change_log(&self) -> Result<&dyn CdcSource> {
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

    fn write_blocker(&self) -> Result<&dyn WriteBlocker> {
        Ok(self)
    }
}

#[async_trait]
impl CatalogReader for MysqlConnector {
    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection> {
        inspection::inspect(&self.host, role, spec).await
    }

    async fn inspect_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        inspection::inspect_with_items(&self.host, Role::Source, spec).await
    }

    async fn source_tables(&self, spec: &JobSpec) -> Result<Vec<TableSchema>> {
        Ok(self.inspect(Role::Source, spec).await?.tables)
    }

    async fn enumerate(&self, spec: &JobSpec) -> Result<Vec<CatalogEntry>> {
        Box::pin(catalog::inventory::enumerate(&self.host, spec)).await
    }

    async fn locale(&self, _: &JobSpec) -> Result<Option<DatabaseLocale>> {
        Box::pin(catalog::inventory::read_locale(&self.host)).await
    }

    async fn refresh_objects(&self, objects: &mut Vec<SchemaObject>, _: &JobSpec) -> Result<()> {
        cdc::refresh_sequences(&self.host, objects).await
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

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        preflight::run_checks(&self.host, &request).await
    }

    async fn identity(&self) -> Result<DatabaseIdentity> {
        same_database::read_identity_markers(&self.host).await
    }

    async fn matches_marker(&self, marker: &IdentityMarker) -> Result<bool> {
        same_database::matches_identity_marker(&self.host, marker).await
    }

    async fn write_counters(&self) -> Result<Option<WriteCounters>> {
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        source_write_detection::read_write_marker(&mut session).await
    }
}

#[async_trait]
impl RowSource for MysqlConnector {
    async fn sample(&self, mut table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        inspection::require_supported_types(&table)?;
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        let key =
            key_sampling::sample_key_bounds(&mut session, &self.host.database, &mut table, buckets)
                .await?;
        Ok(InspectedTable { schema: table, key })
    }

    async fn sample_busy(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        self.sample(table, buckets).await
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(
            reader::MysqlReader::open(&self.host, &request).await?,
        ))
    }

    async fn read_back(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        self.read(request).await
    }

    async fn read_view(
        &self,
        request: ReadRequest,
        limit: std::time::Duration,
    ) -> Result<Box<dyn SourceReader>> {
        let reader = reader::MysqlReader::open_view(&self.host, &request, limit);
        Ok(Box::new(reader.await?))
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
}

#[async_trait]
impl Counters for MysqlConnector {
    async fn next_values(&self, tables: &[&TableSchema]) -> Result<Vec<Option<u64>>> {
        cdc::source_auto_increments(&self.host, tables).await
    }

    async fn lagging_counters(&self, floors: &[CounterFloor<'_>]) -> Result<Vec<LaggingCounter>> {
        ddl::auto_increment::find_lagging(&self.host, floors).await
    }

    async fn advance_counters(&self, floors: &[CounterFloor<'_>]) -> Result<()> {
        cutover::sequences::advance_counters(&self.host, floors).await
    }
}

#[async_trait]
impl RowQueries for MysqlConnector {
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

    async fn heap_layout(&self, _: &InspectedTable) -> Result<Option<HeapLayout>> {
        Ok(None)
    }

    async fn sample_target(&self, mut table: TableSchema, parts: u32) -> Result<KeySample> {
        let mut session = self.host.open(Role::Target, SessionUse::Read).await?;
        key_sampling::sample_key_bounds(&mut session, &self.host.database, &mut table, parts).await
    }

    async fn key_properties(&self, _: &TableSchema) -> Result<KeyProperties> {
        Ok(KeyProperties::default())
    }

    async fn count_rows(&self, request: ReadRequest) -> Result<Option<u64>> {
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        let counts = row_count::count_on_session(&mut session, &self.host, &request).await?;
        Ok(Some(counts.rows))
    }

    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<Option<ServerCounts>>> {
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        let counts = row_count::count_tables(&mut session, &self.host, requests).await?;
        Ok(counts.into_iter().map(Some).collect())
    }

    async fn count_table(&self, mut request: ReadRequest) -> Result<Option<u64>> {
        request.ranges.clear();
        self.count_rows(request).await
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
        Box::pin(source_write_detection::checksum_table(&self.host, request)).await
    }

    fn row_versions(&self) -> Option<&dyn RowVersionScanner> {
        None
    }

    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
        constraint_violations::check_source_rows(&self.host, tables, to).await
    }

    fn is_unique_conflict(&self, rejection: &connector_base::Error) -> bool {
        error::is_duplicate_key(rejection)
    }

    async fn describe_blockers(&self, waiting: WaitCondition) -> Result<Option<String>> {
        lock_holders::describe_blockers(&self.host, waiting).await
    }
}

#[async_trait]
impl Monitor for MysqlConnector {
    async fn default_time_zone(&self) -> Result<Option<String>> {
        Box::pin(catalog::inventory::read_time_zone(&self.host)).await
    }

    async fn server_capacity(&self) -> Result<ServerCapacity> {
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        capacity::server_capacity(&mut session).await
    }

    async fn open_load_probe(&self) -> Result<Box<dyn LoadProbe>> {
        Ok(Box::new(load_probe::open_load_probe(&self.host).await?))
    }

    async fn host_info(&self) -> Result<HostInfo> {
        cdc::read_host_info(&self.host).await
    }

    async fn index_progress(&self, table: &TableSchema) -> Result<Option<IndexProgress>> {
        connection::index_progress::read(&self.host, table).await
    }
}

#[async_trait]
impl Privileges for MysqlConnector {
    async fn hidden_objects(
        &self,
        spec: &JobSpec,
        tables: &[TableSchema],
    ) -> Result<Vec<NotVisible>> {
        object_visibility::find_hidden_objects(&self.host, spec, tables).await
    }

    async fn confirm_gone(&self, table: &TableRef) -> Result<()> {
        cdc::confirm_table_dropped(&self.host, table).await
    }

    async fn automatic_grantees(&self, role: Role) -> Result<Vec<String>> {
        let mut session = self.host.open(role, SessionUse::Read).await?;
        roles_and_grants::database_grantees(&mut session).await
    }

    async fn irrevocable_privileges(&self, _: &[SchemaObject]) -> Result<Vec<(String, String)>> {
        Ok(Vec::new())
    }

    async fn lock_visibility_fixes(&self) -> Result<Vec<String>> {
        lock_probe::visibility_fixes(&self.host).await
    }
}

#[async_trait]
impl ServerObjects for MysqlConnector {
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

    async fn refresh_views(&self, _: ViewRefresh) -> Result<Vec<Item>> {
        Ok(Vec::new())
    }

    async fn start_scheduled_jobs(
        &self,
        objects: &[SchemaObject],
        only_passive: bool,
    ) -> Result<Vec<String>> {
        cutover::events::start_migrated(&self.host, objects, only_passive).await
    }

    async fn object_secrets(&self) -> Result<std::collections::BTreeMap<String, String>> {
        Ok(Default::default())
    }

    async fn configured_upstream(&self) -> Result<Vec<IdentityMarker>> {
        same_database::configured_upstream(&self.host).await
    }
}
