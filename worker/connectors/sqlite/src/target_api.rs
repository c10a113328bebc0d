//! The SQLite implementation of the traits for writing to a target.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::id::{JobUid, PartitionNo};
use common::cdc::Checkpoint;
use common::plan::preflight_result::Check;
use common::plan::{Plan, TablePlan};
use common::protocol::job_records::JobRecords;
use common::protocol::lease::TxnId;
use common::protocol::snapshot_task::OutdatedPartitions;
use common::protocol::task::TaskKind;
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
use connector_base::api::target_connector::no_groups_error;
use connector_base::shared::fault_injection;
use connector_base::{
    ApplierRequest, BulkLoader, DdlDryRunResult, DdlRequest, Error, ReadRequest, ResolveRequest,
    Result, Role, TargetApplier, TargetConnector, TargetDdl, TargetSchema, TargetTableState,
    TargetWriter,
};

use crate::apply::change_applier;
use crate::catalog::inspection;
use crate::connection::session::{OpenMode, SqliteSession, args, quote};
use crate::ddl::schema_tasks;
use crate::load::{discard_partitions, job_cleanup, metadata_tables, partition_writer};
use crate::{SqliteConnector, ddl};

#[async_trait]
impl TargetConnector for SqliteConnector {
    fn schema(&self) -> &dyn TargetSchema {
        self
    }

    async fn applier_for(
        &self,
        mut work: ApplierRequest,
        tables: ApplierTables,
    ) -> Result<Box<dyn TargetApplier>> {
        work.tables = tables.into_vec();
        change_applier::open_applier(&self.path, work).await
    }

    async fn checkpoint(&self, job: &JobUid) -> Result<Option<Checkpoint>> {
        if !self.exists().await? {
            return Ok(None);
        }
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let checkpoint = metadata_tables::read_checkpoint(&mut session, job).await;
        session.close().await;
        checkpoint
    }

    async fn lane_of_all_jobs(&self, lane: u32) -> Result<Vec<String>> {
        if !self.exists().await? {
            return Ok(Vec::new());
        }
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let texts = metadata_tables::read_lane_of_all_jobs(&mut session, lane).await;
        session.close().await;
        texts
    }
}

#[async_trait]
impl TargetDdl for SqliteConnector {
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<TargetTableState>> {
        if !self.exists().await? {
            return Ok(vec![TargetTableState::Absent; tables.len()]);
        }
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let mut found = Vec::with_capacity(tables.len());
        for table in tables {
            found.push(table_occupancy(&mut session, &table.name).await?);
        }
        session.close().await;
        Ok(found)
    }

    fn ddl(&self, plan: &Plan) -> Vec<String> {
        schema_tasks::plan_statements(plan)
    }

    async fn define_restricted(&self, work: DdlRequest, _: AccessLimits) -> Result<()> {
        if matches!(work.kind, TaskKind::Create) {
            fault_injection::point(Fault::CreateBeforeBooks).await?;
        }
        // Check the lease first, because opening the database creates the file.
        work.current.still_ours().await?;
        // Opening the database reports any error that matters.
        let _ = self.create_file(&work.spec.source);
        let mut session = self.open(Role::Target, OpenMode::Create).await?;
        let defined = schema_tasks::run_ddl_task(&mut session, &work).await;
        session.close().await;
        defined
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

    async fn sync_access(&self, _: AccessRequest) -> Result<Vec<AccessGap>> {
        Ok(Vec::new())
    }

    async fn accounts(&self) -> Result<TargetAccounts> {
        Ok(TargetAccounts::default())
    }

    async fn record_locale(&self, _: &DatabaseLocale) -> Result<()> {
        Ok(())
    }

    async fn drop_staging_tables(&self, prefix: &str) -> Result<()> {
        if !self.exists().await? {
            return Ok(());
        }
        let mut session = self.open(Role::Target, OpenMode::Write).await?;
        let discarded = change_applier::drop_staging_tables(&mut session, prefix).await;
        session.close().await;
        discarded
    }
}

#[async_trait]
impl BulkLoader for SqliteConnector {
    async fn writer(&self, txn: TxnId, table: TablePlan) -> Result<Box<dyn TargetWriter>> {
        let writer = partition_writer::SqlitePartitionWriter::new(self.path.clone(), txn, &table);
        Ok(Box::new(writer))
    }

    fn group_writer(
        &self,
        _: TxnId,
        _: &[(PartitionNo, TablePlan)],
    ) -> Result<Box<dyn TargetWriter>> {
        Err(no_groups_error())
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
        discard_partitions::delete_partitions(
            self.open(Role::Target, OpenMode::Write).await?,
            &work.job,
            outdated,
            rows,
        )
        .await
    }

    async fn resolve_with_notes(&self, work: ResolveRequest, _: &Notes) -> Result<(u32, u32)> {
        if !self.exists().await? {
            return Ok((0, 0));
        }
        job_cleanup::resolve_job(&self.path, &work).await
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        // SQLite has no prepared transactions. An open transaction is visible only to its own
        // process.
        Ok(Vec::new())
    }

    async fn ledger_rows(&self, _: &JobUid) -> Result<Option<u64>> {
        Ok(None)
    }

    async fn job_records(&self, job: &JobUid) -> Result<JobRecords> {
        if !self.exists().await? {
            return Ok(JobRecords::default());
        }
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let records = metadata_tables::read_job_records(&mut session, job).await;
        session.close().await;
        records
    }

    async fn fenced_jobs(&self) -> Result<Vec<JobUid>> {
        if !self.exists().await? {
            return Ok(Vec::new());
        }
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let jobs = metadata_tables::fenced_jobs(&mut session).await;
        session.close().await;
        jobs
    }
}

#[async_trait]
impl TargetSchema for SqliteConnector {
    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let tables = inspection::read_tables(&mut session).await?;
        session.close().await;
        Ok(tables)
    }

    async fn other_definitions(&self, _: &str) -> Result<Vec<TableSchema>> {
        Ok(Vec::new())
    }

    async fn parent_tables(&self, tables: &[TableRef]) -> Result<Vec<ParentTable>> {
        let existing = self.definitions().await?;
        let find = |name: &TableRef| match existing.iter().find(|table| table.place() == *name) {
            Some(table) => ParentTable::Found(Box::new(table.clone())),
            None => ParentTable::Missing,
        };
        Ok(tables.iter().map(find).collect())
    }

    async fn broken_keys(&self, tables: &[TablePlan]) -> Result<Vec<Vec<Item>>> {
        Ok(vec![Vec::new(); tables.len()])
    }

    async fn rehearse(&self, _: &Plan) -> Result<Option<DdlDryRunResult>> {
        Ok(None)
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
        _: &JobSpec,
        _: &[SchemaObject],
    ) -> Result<std::collections::BTreeMap<String, ObjectObstacle>> {
        Ok(Default::default())
    }

    async fn object_editor(&self, work: DdlRequest) -> Result<Box<dyn ObjectEditor>> {
        let session = self.open(Role::Target, OpenMode::Write).await?;
        Ok(Box::new(ddl::object_editor::SqliteObjectEditor {
            session,
            work,
        }))
    }

    async fn keep_target_only(&self, work: DdlRequest, live: &[TablePlan]) -> Result<()> {
        ddl::target_only::ensure_replaceable(&self.definitions().await?, &work.tables, live)
    }
}

async fn table_occupancy(session: &mut SqliteSession, table: &str) -> Result<TargetTableState> {
    let sql = "SELECT count(*) FROM sqlite_master WHERE type IN ('table', 'view') \
               AND name = ? COLLATE NOCASE";
    if session.query_i64(sql, args([table])).await? != Some(1) {
        return Ok(TargetTableState::Absent);
    }
    let sql = format!("SELECT 1 FROM {} LIMIT 1", quote(table));
    Ok(match session.query_row(&sql, args([])).await? {
        Some(_) => TargetTableState::HoldsRows,
        None => TargetTableState::Empty,
    })
}
