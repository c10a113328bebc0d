//! The PostgreSQL implementation of the traits for writing to a target.

use async_trait::async_trait;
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
    ApplierRequest, BulkLoader, DdlRequest, ReadRequest, ResolveRequest, Result, Role,
    TargetApplier, TargetConnector, TargetDdl, TargetSchema, TargetTableState, TargetWriter,
};

use crate::apply::change_applier;
use crate::catalog::{inspection, occupancy};
use crate::connection::session::PgPurpose;
use crate::ddl::{dry_run, foreign_keys, sql_builder};
use crate::load::{
    discard_partitions, large_objects, metadata_tables, partition_writer,
    prepared_transaction_recovery,
};
use crate::{Postgres, ddl};

#[async_trait]
impl TargetConnector for Postgres {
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
}

#[async_trait]
impl TargetDdl for Postgres {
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

    fn ddl(&self, plan: &Plan) -> Vec<String> {
        sql_builder::plan_statements(plan, &self.host.schema)
    }

    async fn define_restricted(&self, work: DdlRequest, limits: AccessLimits) -> Result<()> {
        ddl::run_ddl_task(&self.host, work, limits).await
    }

    fn enforces_access_limits(&self) -> bool {
        true
    }

    async fn alter_foreign_keys(&self, work: DdlRequest, operation: KeyOperation) -> Result<()> {
        foreign_keys::alter_foreign_keys(&self.host, &work, operation).await
    }

    async fn fires_triggers(&self) -> Result<bool> {
        foreign_keys::fires_triggers(&self.host).await
    }

    async fn sync_access(&self, request: AccessRequest) -> Result<Vec<AccessGap>> {
        ddl::sync_access::sync_access(&self.host, request).await
    }

    async fn accounts(&self) -> Result<TargetAccounts> {
        ddl::sync_access::read_accounts(&self.host).await
    }

    async fn record_locale(&self, _: &DatabaseLocale) -> Result<()> {
        Ok(())
    }

    async fn drop_staging_tables(&self, prefix: &str) -> Result<()> {
        let mut session = self.host.open(Role::Target, PgPurpose::Ddl).await?;
        change_applier::drop_staging_schemas(&mut session, prefix).await
    }
}

#[async_trait]
impl BulkLoader for Postgres {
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

    async fn large_object_writer(&self, work: DdlRequest) -> Result<Box<dyn LargeObjectWriter>> {
        Ok(Box::new(
            large_objects::PgLargeObjectWriter::open(&self.host, work).await?,
        ))
    }

    async fn discard_partitions(
        &self,
        work: &DdlRequest,
        outdated: &OutdatedPartitions,
        rows: &ReadRequest,
    ) -> Result<()> {
        discard_partitions::delete_partitions(&self.host, work, outdated, rows).await
    }

    async fn resolve_with_notes(&self, work: ResolveRequest, _: &Notes) -> Result<(u32, u32)> {
        let mut session = self.host.open(Role::Target, PgPurpose::Load).await?;
        // Closing idle sessions is faster than terminating them below.
        self.host.pool.close_idle();
        // Terminate any stale create task first, because it may be about to create the metadata
        // tables.
        table_creation_lock::kill_holder(&mut session, &work.job).await?;
        let metadata = metadata_tables::find(&mut session, &self.host).await?;
        resolve_and_fence_job::run(session, metadata, work).await
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        let mut session = self.host.open(Role::Target, PgPurpose::Load).await?;
        Ok(prepared_transaction_recovery::list_prepared(&mut session).await?)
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
}

#[async_trait]
impl TargetSchema for Postgres {
    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        let mut session = self.host.open(Role::Target, PgPurpose::Read).await?;
        let schema = &self.host.schema;
        session.set_search_path(&[schema]).await?;
        inspection::existing_tables(&mut session, schema).await
    }

    async fn other_definitions(&self, _: &str) -> Result<Vec<TableSchema>> {
        Ok(Vec::new())
    }

    async fn parent_tables(&self, tables: &[TableRef]) -> Result<Vec<ParentTable>> {
        foreign_keys::parent_tables(&self.host, tables, &self.definitions().await?).await
    }

    async fn broken_keys(&self, tables: &[TablePlan]) -> Result<Vec<Vec<Item>>> {
        foreign_keys::describe_broken_keys(&self.host, tables).await
    }

    async fn rehearse(&self, plan: &Plan) -> Result<Option<connector_base::DdlDryRunResult>> {
        dry_run::dry_run_ddl(&self.host, plan).await
    }

    async fn check_namesakes(&self, _: &Plan, _: &JobSpec) -> Result<Option<Check>> {
        Ok(None)
    }

    async fn check_definers(&self, _: &Plan, _: &JobSpec) -> Result<Option<Check>> {
        Ok(None)
    }

    async fn check_replacements(&self, _: &[SchemaDifference]) -> Result<Option<Check>> {
        Ok(None)
    }

    async fn object_obstacles(
        &self,
        spec: &JobSpec,
        objects: &[SchemaObject],
    ) -> Result<std::collections::BTreeMap<String, ObjectObstacle>> {
        dry_run::restricted_objects::find_obstacles(&self.host, spec, objects).await
    }

    async fn object_editor(&self, work: DdlRequest) -> Result<Box<dyn ObjectEditor>> {
        Ok(Box::new(ddl::open_session(&self.host, &work).await?))
    }

    async fn keep_target_only(&self, work: DdlRequest, live: &[TablePlan]) -> Result<()> {
        let mut session = ddl::open_session(&self.host, &work).await?;
        ddl::target_only::run_task(&mut session, &work, live).await
    }
}
