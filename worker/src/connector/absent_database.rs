//! Stands in for a target database that the job has yet to create, so that checks, plans and
//! assessments change nothing. The database appears empty, and its server answers everything else.

use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::{JobUid, PartitionNo};
use common::cdc::Checkpoint;
use common::cutover::block_scope::BlockScope;
use common::plan::preflight_result::Check;
use common::plan::{Plan, TablePlan};
use common::protocol::job_records::JobRecords;
use common::protocol::lease::TxnId;
use common::protocol::snapshot_task::OutdatedPartitions;
use common::schema::access_control::{AccessKind, AccessRule};
use common::schema::access_limits::AccessLimits;
use common::schema::counters::{CounterFloor, LaggingCounter};
use common::schema::inventory::reconcile::CatalogEntry;
use common::schema::inventory::{Item, Notes};
use common::schema::locale::DatabaseLocale;
use common::schema::object_owners::TargetAccounts;
use common::schema::{InspectedTable, SchemaObject, TableRef, TableSchema, WriteCounters};
use common::spec::job::JobSpec;
use connector_base::api::access_control::{AccessGap, AccessMode, AccessRequest};
use connector_base::api::applier_tables::ApplierTables;
use connector_base::api::databases::DatabaseServer;
use connector_base::api::extension_data::ExtensionData;
use connector_base::api::foreign_keys::KeyOperation;
use connector_base::api::large_objects::LargeObjectWriter;
use connector_base::api::row_evaluator::RowEvaluator;
use connector_base::shared::connection::scratch_database::{ScratchServer, ScratchSession};
use connector_base::{
    ApplierRequest, BulkLoader, CatalogReader, CdcSource, CheckRequest, Connector, Counters,
    DatabaseIdentity, DdlRequest, Error, IdentityMarker, Inspection, InstancePin,
    LargeObjectSource, Monitor, Privileges, ReadRequest, ResolveRequest, Result, Role, RowQueries,
    RowSource, ServerObjects, SourceReader, TargetApplier, TargetConnector, TargetDdl,
    TargetSchema, TargetTableState, TargetWriter, Unsupported, WriteBlocker,
};

/// The checks of a target whose results are the same in each of its databases.
const SERVER_CHECKS: [&str; 10] = [
    "version",
    "connections",
    "read-only",
    "row-security",
    "replication-role",
    "two-phase",
    "durability",
    "local-infile",
    "primary-keys",
    "table-names",
];

pub(super) struct AbsentDatabase {
    /// The connector of the database itself, which cannot connect.
    pub database: Box<dyn Connector>,
    /// The connector of the maintenance database.
    pub server: Box<dyn Connector>,
    /// Whether the job's schemas are databases, about which `server` can answer too.
    pub has_databases: bool,
}

fn absent<T>() -> Result<T> {
    Err(Error::permanent(
        Code::NoSuchDatabase,
        "the target database has not been created yet",
    ))
}

#[async_trait]
impl Connector for AbsentDatabase {
    fn queries(&self) -> &dyn RowQueries {
        &Unsupported
    }

    fn monitor(&self) -> &dyn Monitor {
        self.server.monitor()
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
        self.server.row_evaluator().await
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
        self.database.extension_data()
    }

    fn change_log(&self) -> Result<&dyn CdcSource> {
        let what = "this engine has no change log, so it does not support CDC";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    fn set_block_scope(&mut self, _: BlockScope) {}

    async fn scratch_server(&self) -> Result<Box<dyn ScratchServer>> {
        absent()
    }

    async fn scratch_session(&self) -> Result<Box<dyn ScratchSession>> {
        absent()
    }

    fn write_blocker(&self) -> Result<&dyn WriteBlocker> {
        self.server.write_blocker()
    }
}

#[async_trait]
impl CatalogReader for AbsentDatabase {
    async fn inspect(&self, _: Role, spec: &JobSpec) -> Result<Inspection> {
        self.server
            .database_server()?
            .inspect_new_database(spec)
            .await
    }

    async fn inspect_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        Ok((self.inspect(Role::Source, spec).await?, Vec::new()))
    }

    async fn source_tables(&self, spec: &JobSpec) -> Result<Vec<TableSchema>> {
        Ok(self.inspect(Role::Source, spec).await?.tables)
    }

    async fn enumerate(&self, _: &JobSpec) -> Result<Vec<CatalogEntry>> {
        Ok(Vec::new())
    }

    async fn locale(&self, _: &JobSpec) -> Result<Option<DatabaseLocale>> {
        Ok(None)
    }

    async fn refresh_objects(&self, _: &mut Vec<SchemaObject>, _: &JobSpec) -> Result<()> {
        absent()
    }

    async fn access_rules(&self, _: &JobSpec) -> Result<Vec<AccessRule>> {
        Ok(Vec::new())
    }

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        let mut checks = self.server.check(request).await;
        checks.retain(|check| {
            SERVER_CHECKS.contains(&check.name.as_str())
                || (self.has_databases
                    && ["privileges", "objects", "triggers"].contains(&check.name.as_str()))
        });
        checks
    }

    async fn identity(&self) -> Result<DatabaseIdentity> {
        self.server.identity().await
    }

    async fn matches_marker(&self, _: &IdentityMarker) -> Result<bool> {
        Ok(false)
    }

    async fn write_counters(&self) -> Result<Option<WriteCounters>> {
        Ok(None)
    }
}

#[async_trait]
impl RowSource for AbsentDatabase {
    async fn sample(&self, _: TableSchema, _: u32) -> Result<InspectedTable> {
        absent()
    }

    async fn sample_busy(&self, _: TableSchema, _: u32) -> Result<InspectedTable> {
        absent()
    }

    async fn read(&self, _: ReadRequest) -> Result<Box<dyn SourceReader>> {
        absent()
    }

    async fn read_back(&self, _: ReadRequest) -> Result<Box<dyn SourceReader>> {
        absent()
    }

    async fn read_view(&self, _: ReadRequest, _: Duration) -> Result<Box<dyn SourceReader>> {
        absent()
    }

    async fn count(&self, _: &TableRef, _: u64) -> Result<u64> {
        Ok(0)
    }
}

#[async_trait]
impl Counters for AbsentDatabase {
    async fn next_values(&self, tables: &[&TableSchema]) -> Result<Vec<Option<u64>>> {
        Ok(vec![None; tables.len()])
    }

    async fn lagging_counters(&self, floors: &[CounterFloor<'_>]) -> Result<Vec<LaggingCounter>> {
        self.counters_below(floors).await
    }

    async fn advance_counters(&self, _: &[CounterFloor<'_>]) -> Result<()> {
        Ok(())
    }
}

#[async_trait]
impl TargetConnector for AbsentDatabase {
    fn schema(&self) -> &dyn TargetSchema {
        &Unsupported
    }

    async fn applier_for(
        &self,
        _: ApplierRequest,
        _: ApplierTables,
    ) -> Result<Box<dyn TargetApplier>> {
        absent()
    }

    async fn checkpoint(&self, _: &JobUid) -> Result<Option<Checkpoint>> {
        Ok(None)
    }

    async fn lane_of_all_jobs(&self, _: u32) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl TargetDdl for AbsentDatabase {
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<TargetTableState>> {
        if self.has_databases {
            return self.server.writable()?.occupied(tables).await;
        }
        Ok(vec![TargetTableState::Absent; tables.len()])
    }

    fn ddl(&self, plan: &Plan) -> Vec<String> {
        self.database
            .writable()
            .map_or_else(|_| Vec::new(), |target| target.ddl(plan))
    }

    async fn define_restricted(&self, _: DdlRequest, _: AccessLimits) -> Result<()> {
        absent()
    }

    fn enforces_access_limits(&self) -> bool {
        self.database
            .writable()
            .is_ok_and(|target| target.enforces_access_limits())
    }

    async fn alter_foreign_keys(&self, _: DdlRequest, _: KeyOperation) -> Result<()> {
        absent()
    }

    async fn fires_triggers(&self) -> Result<bool> {
        self.server.writable()?.fires_triggers().await
    }

    /// Rehearses only the accounts, which belong to the server.
    async fn sync_access(&self, mut request: AccessRequest) -> Result<Vec<AccessGap>> {
        request
            .rules
            .retain(|rule| rule.kind <= AccessKind::Membership);
        if request.rules.is_empty() || !matches!(request.mode, AccessMode::Rehearse(_)) {
            return Ok(Vec::new());
        }
        request.mode = AccessMode::Rehearse(Vec::new());
        self.server.writable()?.sync_access(request).await
    }

    async fn accounts(&self) -> Result<TargetAccounts> {
        self.server.writable()?.accounts().await
    }

    async fn record_locale(&self, _: &DatabaseLocale) -> Result<()> {
        Ok(())
    }

    async fn drop_staging_tables(&self, _: &str) -> Result<()> {
        Ok(())
    }
}

#[async_trait]
impl BulkLoader for AbsentDatabase {
    async fn writer(&self, _: TxnId, _: TablePlan) -> Result<Box<dyn TargetWriter>> {
        absent()
    }

    fn group_writer(
        &self,
        _: TxnId,
        _: &[(PartitionNo, TablePlan)],
    ) -> Result<Box<dyn TargetWriter>> {
        absent()
    }

    async fn large_object_writer(&self, _: DdlRequest) -> Result<Box<dyn LargeObjectWriter>> {
        absent()
    }

    async fn discard_partitions(
        &self,
        _: &DdlRequest,
        _: &OutdatedPartitions,
        _: &ReadRequest,
    ) -> Result<()> {
        absent()
    }

    async fn resolve_with_notes(&self, _: ResolveRequest, _: &Notes) -> Result<(u32, u32)> {
        Ok((0, 0))
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        Ok(Vec::new())
    }

    async fn ledger_rows(&self, _: &JobUid) -> Result<Option<u64>> {
        Ok(None)
    }

    async fn job_records(&self, _: &JobUid) -> Result<JobRecords> {
        Ok(JobRecords::default())
    }

    async fn fenced_jobs(&self) -> Result<Vec<JobUid>> {
        Ok(Vec::new())
    }
}
