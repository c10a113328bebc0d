//! The SQLite implementation of the traits for inspecting and reading a database.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::cutover::block_scope::BlockScope;
use common::plan::preflight_result::Check;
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
use connector_base::api::row_evaluator::RowEvaluator;
use connector_base::api::snapshot::{Snapshot, SnapshotRequest};
use connector_base::shared::connection::scratch_database::{ScratchServer, ScratchSession};
use connector_base::shared::read::null_count::ServerCounts;
use connector_base::shared::read::row_versions::RowVersionScanner;
use connector_base::{
    CatalogReader, CdcSource, CheckRequest, Connector, Counters, DatabaseIdentity, Error,
    IdentityMarker, Inspection, InstancePin, LargeObjectSource, Monitor, Privileges, ReadRequest,
    Result, Role, RowQueries, RowSource, ServerObjects, SourceReader, TargetConnector, Unsupported,
    WaitCondition, WriteBlocker,
};

use crate::catalog::rowid;
use crate::connection::lock_holders;
use crate::connection::session::{OpenMode, args, quote};
use crate::ddl::schema_tasks;
use crate::preflight::index_key_size;
use crate::read::reader::row_count;
use crate::read::{key_sampling, reader, snapshot, source_write_detection};
use crate::{SqliteConnector, catalog, cdc, connection, error, preflight, read};

#[async_trait]
impl Connector for SqliteConnector {
    fn queries(&self) -> &dyn RowQueries {
        self
    }

    fn monitor(&self) -> &dyn Monitor {
        &Unsupported
    }

    fn privileges(&self) -> &dyn Privileges {
        &Unsupported
    }

    fn server_objects(&self) -> &dyn ServerObjects {
        &Unsupported
    }

    fn large_object_source(&self) -> &dyn LargeObjectSource {
        &Unsupported
    }

    async fn row_evaluator(&self) -> Result<Box<dyn RowEvaluator>> {
        Ok(Box::new(preflight::row_evaluator::SqliteEvaluator))
    }

    fn pin_instance(&mut self, _: InstancePin) {}

    async fn verify_checksums(&self, _: &JobSpec) -> Result<()> {
        Ok(())
    }

    fn writable(&self) -> Result<&dyn TargetConnector> {
        Ok(self)
    }

    fn database_server(&self) -> Result<&dyn DatabaseServer> {
        Err(Error::permanent(
            Code::NotBuilt,
            "this engine has no server",
        ))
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
        let what = "this engine cannot create scratch databases";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    async fn scratch_session(&self) -> Result<Box<dyn ScratchSession>> {
        connection::scratch_database::open_client(&self.path).await
    }

    fn write_blocker(&self) -> Result<&dyn WriteBlocker> {
        Ok(self)
    }
}

#[async_trait]
impl CatalogReader for SqliteConnector {
    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection> {
        match role {
            Role::Source => Ok(self.read_source(spec).await?.0),
            Role::Target => self.inspect_target().await,
        }
    }

    async fn inspect_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        self.read_source(spec).await
    }

    async fn source_tables(&self, spec: &JobSpec) -> Result<Vec<TableSchema>> {
        Ok(self.inspect(Role::Source, spec).await?.tables)
    }

    async fn enumerate(&self, _: &JobSpec) -> Result<Vec<CatalogEntry>> {
        let mut session = self.open_source().await?;
        let entries = catalog::inventory::enumerate(&mut session).await;
        session.close().await;
        entries
    }

    async fn locale(&self, _: &JobSpec) -> Result<Option<DatabaseLocale>> {
        Ok(None)
    }

    async fn refresh_objects(&self, objects: &mut Vec<SchemaObject>, _: &JobSpec) -> Result<()> {
        cdc::refresh_pragmas(&self.path, objects).await
    }

    async fn access_rules(&self, _: &JobSpec) -> Result<Vec<AccessRule>> {
        Ok(Vec::new())
    }

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        preflight::run_checks(self, &request).await
    }

    async fn identity(&self) -> Result<DatabaseIdentity> {
        Ok(DatabaseIdentity {
            own: vec![IdentityMarker::of_file(&self.path)],
            upstream: Vec::new(),
            folds_names: true,
            held: None,
        })
    }

    async fn matches_marker(&self, marker: &IdentityMarker) -> Result<bool> {
        Ok(IdentityMarker::of_file(&self.path).is_file_of(marker))
    }

    async fn write_counters(&self) -> Result<Option<WriteCounters>> {
        source_write_detection::change_marker(&self.path)
            .await
            .map(Some)
    }
}

#[async_trait]
impl RowSource for SqliteConnector {
    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        let rowid = rowid::rowid_name(&table);
        key_sampling::sample_table(self.open_reader(Role::Source).await?, table, rowid, buckets)
            .await
    }

    async fn sample_busy(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        if table.change_key().is_empty() {
            let key = read::hash_classes::sample(&table, buckets);
            return Ok(InspectedTable { schema: table, key });
        }
        let rowid = rowid::stable_rowid_name(&table);
        key_sampling::sample_table(self.open_reader(Role::Source).await?, table, rowid, buckets)
            .await
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let mut session = self.open_reader(Role::Source).await?;
        let wide = session.is_utf16().await?;
        Ok(Box::new(
            reader::SqliteReader::start(session, request, wide).await?,
        ))
    }

    async fn read_back(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        self.read(request).await
    }

    async fn read_view(
        &self,
        mut request: ReadRequest,
        _: std::time::Duration,
    ) -> Result<Box<dyn SourceReader>> {
        // A view has no rowid by which an error could name a row.
        request.table.native_options = "WITHOUT ROWID".to_owned();
        self.read(request).await
    }

    async fn count(&self, table: &TableRef, limit: u64) -> Result<u64> {
        let mut session = self.open_reader(Role::Target).await?;
        let name = quote(&table.name);
        let sql = format!("SELECT count(*) FROM (SELECT 1 FROM {name} LIMIT {limit})");
        let rows = session.query_i64(&sql, args([])).await?;
        session.close().await;
        Ok(rows.map_or(0, i64::unsigned_abs))
    }
}

#[async_trait]
impl Counters for SqliteConnector {
    async fn next_values(&self, tables: &[&TableSchema]) -> Result<Vec<Option<u64>>> {
        let mut values = Vec::new();
        for table in tables {
            values.push(cdc::read_next_value(&self.path, table).await?);
        }
        Ok(values)
    }

    async fn lagging_counters(&self, floors: &[CounterFloor<'_>]) -> Result<Vec<LaggingCounter>> {
        self.counters_below(floors).await
    }

    async fn advance_counters(&self, floors: &[CounterFloor<'_>]) -> Result<()> {
        let mut session = self.open(Role::Target, OpenMode::Write).await?;
        let advanced = schema_tasks::advance_to_floors(&mut session, floors).await;
        session.close().await;
        advanced
    }
}

#[async_trait]
impl RowQueries for SqliteConnector {
    async fn correct_size_estimates(&self, _: &mut [TableSchema], _: u64) -> Result<()> {
        Ok(())
    }

    async fn heap_layout(&self, _: &InspectedTable) -> Result<Option<HeapLayout>> {
        Ok(None)
    }

    async fn sample_target(&self, table: TableSchema, parts: u32) -> Result<KeySample> {
        let (session, rowid) = (
            self.open_reader(Role::Target).await?,
            rowid::rowid_name(&table),
        );
        Ok(key_sampling::sample_table(session, table, rowid, parts)
            .await?
            .key)
    }

    async fn key_properties(&self, _: &TableSchema) -> Result<KeyProperties> {
        Ok(KeyProperties::default())
    }

    async fn count_rows(&self, request: ReadRequest) -> Result<Option<u64>> {
        let mut session = self.open_reader(Role::Source).await?;
        let count = row_count::count_in_ranges(&mut session, &request)
            .await?
            .rows;
        session.close().await;
        Ok(Some(count))
    }

    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<Option<ServerCounts>>> {
        let mut session = self.open_reader(Role::Source).await?;
        let mut counts = Vec::with_capacity(requests.len());
        for request in requests {
            counts.push(Some(
                row_count::count_in_ranges(&mut session, request).await?,
            ));
        }
        session.close().await;
        Ok(counts)
    }

    async fn count_table(&self, mut request: ReadRequest) -> Result<Option<u64>> {
        request.ranges.clear();
        self.count_rows(request).await
    }

    async fn count_coverage(
        &self,
        request: ReadRequest,
    ) -> Result<Option<connector_base::Coverage>> {
        let session = self.open_reader(Role::Source).await?;
        row_count::count_coverage(session, &request).await.map(Some)
    }

    async fn snapshot(&self, request: &SnapshotRequest) -> Result<Box<dyn Snapshot>> {
        Ok(Box::new(
            snapshot::open_snapshot(&self.path, request).await?,
        ))
    }

    async fn checksum(&self, _: ReadRequest) -> Result<Option<Digest>> {
        Ok(None)
    }

    async fn checksum_outside_snapshots(&self, _: &ReadRequest) -> Result<Option<String>> {
        Ok(None)
    }

    fn row_versions(&self) -> Option<&dyn RowVersionScanner> {
        None
    }

    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
        index_key_size::check_key_lengths(self, &tables, to).await
    }

    fn is_unique_conflict(&self, rejection: &Error) -> bool {
        error::is_duplicate_key(rejection)
    }

    async fn describe_blockers(&self, _: WaitCondition) -> Result<Option<String>> {
        Ok(lock_holders::describe_blockers(&self.path).await)
    }
}
