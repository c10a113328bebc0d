//! Stands in for a target database that the job has yet to create, so that checks, plans and
//! assessments change nothing. The database appears empty, and its server answers everything else.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::JobUid;
use common::cdc::Checkpoint;
use common::plan::preflight_result::Check;
use common::plan::{Plan, TablePlan};
use common::protocol::lease::TxnId;
use common::protocol::server_capacity::ServerCapacity;
use common::schema::access_control::AccessKind;
use common::schema::object_owners::TargetAccounts;
use common::schema::{InspectedTable, SchemaObject, TableRef, TableSchema, WriteCounters};
use common::spec::job::JobSpec;
use connector_base::api::access_control::{AccessGap, AccessMode, AccessRequest};
use connector_base::api::extension_data::ExtensionData;
use connector_base::api::row_evaluator::RowEvaluator;
use connector_base::{
    ApplierRequest, CheckRequest, Connector, DatabaseIdentity, DdlRequest, Error, HostInfo,
    IdentityMarker, Inspection, LoadProbe, ReadRequest, ResolveRequest, Result, Role, SourceReader,
    TargetApplier, TargetConnector, TargetTableState, TargetWriter, WriteBlocker,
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
    async fn inspect(&self, _: Role, spec: &JobSpec) -> Result<Inspection> {
        self.server
            .database_server()?
            .inspect_new_database(spec)
            .await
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

    async fn default_time_zone(&self) -> Result<Option<String>> {
        self.server.default_time_zone().await
    }

    async fn row_evaluator(&self) -> Result<Box<dyn RowEvaluator>> {
        self.server.row_evaluator().await
    }

    async fn server_capacity(&self) -> Result<ServerCapacity> {
        self.server.server_capacity().await
    }

    async fn gauge(&self) -> Result<Box<dyn LoadProbe>> {
        self.server.gauge().await
    }

    async fn machine(&self) -> Result<HostInfo> {
        self.server.machine().await
    }

    async fn signs(&self) -> Result<DatabaseIdentity> {
        self.server.signs().await
    }

    async fn sees(&self, _: &IdentityMarker) -> Result<bool> {
        Ok(false)
    }

    async fn mark(&self) -> Result<Option<WriteCounters>> {
        Ok(None)
    }

    async fn sample(&self, _: TableSchema, _: u32) -> Result<InspectedTable> {
        absent()
    }

    async fn count(&self, _: &TableRef, _: u64) -> Result<u64> {
        Ok(0)
    }

    async fn read(&self, _: ReadRequest) -> Result<Box<dyn SourceReader>> {
        absent()
    }

    async fn refresh(&self, _: &mut Vec<SchemaObject>, _: &JobSpec) -> Result<()> {
        absent()
    }

    async fn next_value(&self, _: &TableSchema) -> Result<Option<u64>> {
        Ok(None)
    }

    fn extension_data(&self) -> Result<&dyn ExtensionData> {
        self.database.extension_data()
    }

    fn guardable(&self) -> Result<&dyn WriteBlocker> {
        self.server.guardable()
    }

    fn writable(&self) -> Result<&dyn TargetConnector> {
        Ok(self)
    }
}

#[async_trait]
impl TargetConnector for AbsentDatabase {
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<TargetTableState>> {
        if self.has_databases {
            return self.server.writable()?.occupied(tables).await;
        }
        Ok(vec![TargetTableState::Absent; tables.len()])
    }

    fn ddl(&self, plan: &Plan) -> Vec<String> {
        self.database
            .writable()
            .map_or_else(|_| Vec::new(), |it| it.ddl(plan))
    }

    fn enforces_access_limits(&self) -> bool {
        self.database
            .writable()
            .is_ok_and(|it| it.enforces_access_limits())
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

    async fn define(&self, _: DdlRequest) -> Result<()> {
        absent()
    }

    async fn writer(&self, _: TxnId, _: TablePlan) -> Result<Box<dyn TargetWriter>> {
        absent()
    }

    async fn resolve(&self, _: ResolveRequest) -> Result<(u32, u32)> {
        Ok((0, 0))
    }

    async fn discard(&self, _: &str) -> Result<()> {
        Ok(())
    }

    async fn applier(&self, _: ApplierRequest) -> Result<Box<dyn TargetApplier>> {
        absent()
    }

    async fn follow_mark(&self, _: &JobUid) -> Result<Option<Checkpoint>> {
        Ok(None)
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        Ok(Vec::new())
    }
}
