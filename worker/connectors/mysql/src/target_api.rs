//! The MySQL implementation of the traits for writing to a target.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::{JobUid, PartitionNo};
use common::cdc::Checkpoint;
use common::plan::preflight_result::Check;
use common::plan::{Plan, TablePlan};
use common::protocol::job_records::JobRecords;
use common::protocol::lease::TxnId;
use common::protocol::snapshot_task::OutdatedPartitions;
use common::schema::access_limits::AccessLimits;
use common::schema::inventory::{Item, Notes};
use common::schema::locale::DatabaseLocale;
use common::schema::object_owners::TargetAccounts;
use common::schema::{SchemaObject, TableRef, TableSchema};
use common::spec::job::JobSpec;
use common::verify::SchemaDifference;
use connector_base::api::access_control::{AccessGap, AccessRequest};
use connector_base::api::applier_tables::ApplierTables;
use connector_base::api::foreign_keys::{KeyOperation, ParentTable};
use connector_base::api::large_objects::LargeObjectWriter;
use connector_base::api::object_editor::{ObjectEditor, ObjectObstacle};
use connector_base::shared::recovery::{job_records, resolve_and_fence_job, table_creation_lock};
use connector_base::{
    ApplierRequest, BulkLoader, DdlRequest, Error, ReadRequest, ResolveRequest, Result, Role,
    TargetApplier, TargetConnector, TargetDdl, TargetSchema, TargetTableState, TargetWriter,
};

use crate::apply::change_applier;
use crate::catalog::{inspection, occupancy};
use crate::connection::session::SessionUse;
use crate::ddl::{dry_run, schema_tasks, sql_builder};
use crate::load::{
    discard_partitions, metadata_tables, partition_writer, prepared_transaction_recovery,
};
use crate::{MysqlConnector, apply, ddl, preflight};

#[async_trait]
impl TargetConnector for MysqlConnector {
    fn schema(&self) -> &dyn TargetSchema {
        self
    }

    async fn applier_for(
        &self,
        work: ApplierRequest,
        tables: ApplierTables,
    ) -> Result<Box<dyn TargetApplier>> {
        change_applier::open_applier(&self.host, work, tables)
    }

    async fn checkpoint(&self, job: &JobUid) -> Result<Option<Checkpoint>> {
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
}

#[async_trait]
impl TargetDdl for MysqlConnector {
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

    fn ddl(&self, plan: &Plan) -> Vec<String> {
        sql_builder::plan_statements(&self.host, plan)
    }

    async fn define_restricted(&self, work: DdlRequest, _: AccessLimits) -> Result<()> {
        schema_tasks::run_ddl_task(&self.host, work).await
    }

    fn enforces_access_limits(&self) -> bool {
        false
    }

    async fn alter_foreign_keys(&self, work: DdlRequest, operation: KeyOperation) -> Result<()> {
        match operation {
            KeyOperation::Add => self.define(work).await,
            KeyOperation::Validate | KeyOperation::Drop => Ok(()),
        }
    }

    async fn fires_triggers(&self) -> Result<bool> {
        Ok(false)
    }

    async fn sync_access(&self, request: AccessRequest) -> Result<Vec<AccessGap>> {
        ddl::sync_access::sync_access(&self.host, request).await
    }

    async fn accounts(&self) -> Result<TargetAccounts> {
        ddl::sync_access::read_target_accounts(&self.host).await
    }

    async fn record_locale(&self, _: &DatabaseLocale) -> Result<()> {
        Ok(())
    }

    async fn drop_staging_tables(&self, staging: &str) -> Result<()> {
        let mut session = self.host.open(Role::Target, SessionUse::Ddl).await?;
        change_applier::drop_staging_databases(&mut session, staging).await
    }
}

#[async_trait]
impl BulkLoader for MysqlConnector {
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

    async fn large_object_writer(&self, _: DdlRequest) -> Result<Box<dyn LargeObjectWriter>> {
        Err(Error::permanent(
            Code::Usage,
            "this target cannot store large objects",
        ))
    }

    async fn discard_partitions(
        &self,
        work: &DdlRequest,
        outdated: &OutdatedPartitions,
        rows: &ReadRequest,
    ) -> Result<()> {
        discard_partitions::discard_partitions(&self.host, work, outdated, rows).await
    }

    async fn resolve_with_notes(&self, work: ResolveRequest, _: &Notes) -> Result<(u32, u32)> {
        let mut session = self.host.open(Role::Target, SessionUse::Load).await?;
        // The server would log an aborted connection for each idle session that this task kills.
        self.host.pool.close_idle();
        // First kill any create task, which may be about to create the metadata tables.
        table_creation_lock::kill_holder(&mut session, &work.job).await?;
        let metadata = metadata_tables::find_metadata(&mut session, &self.host.database).await?;
        resolve_and_fence_job::run(session, metadata, work).await
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        let mut session = self.host.open(Role::Target, SessionUse::Load).await?;
        Ok(prepared_transaction_recovery::list_prepared(&mut session).await?)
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
}

#[async_trait]
impl TargetSchema for MysqlConnector {
    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        let mut session = self.host.open(Role::Target, SessionUse::Read).await?;
        let database = inspection::current_database(&mut session, &self.host.database).await?;
        inspection::read_tables(&mut session, &database, None, &mut Notes::default()).await
    }

    async fn other_definitions(&self, schema: &str) -> Result<Vec<TableSchema>> {
        inspection::read_other_database(&self.host, schema).await
    }

    async fn parent_tables(&self, tables: &[TableRef]) -> Result<Vec<ParentTable>> {
        let mut session = self.host.open(Role::Target, SessionUse::Ddl).await?;
        apply::alter_table::parent_tables(&mut session, &self.host.database, tables).await
    }

    async fn broken_keys(&self, tables: &[TablePlan]) -> Result<Vec<Vec<Item>>> {
        Ok(vec![Vec::new(); tables.len()])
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

    async fn object_obstacles(
        &self,
        _: &JobSpec,
        _: &[SchemaObject],
    ) -> Result<std::collections::BTreeMap<String, ObjectObstacle>> {
        Ok(Default::default())
    }

    async fn object_editor(&self, work: DdlRequest) -> Result<Box<dyn ObjectEditor>> {
        Ok(Box::new(
            ddl::object_editor::MysqlObjectEditor::open(&self.host, &work).await?,
        ))
    }

    async fn keep_target_only(&self, work: DdlRequest, live: &[TablePlan]) -> Result<()> {
        ddl::target_only::run_task(&self.host, &work, live).await
    }
}
