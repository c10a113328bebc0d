//! The implementation of the target traits, with which a job writes a backup.

use async_trait::async_trait;
use common::base::id::{JobUid, PartitionNo};
use common::cdc::Checkpoint;
use common::plan::{Plan, TablePlan};
use common::protocol::job_records::JobRecords;
use common::protocol::lease::TxnId;
use common::protocol::task::TaskKind;
use common::schema::TableRef;
use common::schema::access_limits::AccessLimits;
use common::schema::inventory::Notes;
use common::schema::locale::DatabaseLocale;
use common::schema::object_owners::TargetAccounts;
use connector_base::api::access_control::{AccessGap, AccessRequest};
use connector_base::api::applier_tables::ApplierTables;
use connector_base::api::foreign_keys::KeyOperation;
use connector_base::api::large_objects::LargeObjectWriter;
use connector_base::api::target_connector::no_groups_error;
use connector_base::{
    ApplierRequest, BulkLoader, DdlRequest, ReadRequest, ResolveRequest, Result, TargetApplier,
    TargetConnector, TargetDdl, TargetSchema, TargetTableState, TargetWriter, Unsupported,
};

use super::ArchiveConnector;
use crate::backup::change_staging_applier::ArchiveApplier;
use crate::backup::large_objects::LargeObjectArchiver;
use crate::backup::partition_writer::ArchivePartitionWriter;
use crate::backup::two_phase_commit_records::{
    ACCOUNTS_PATH, BackupJobRecords, LOCALE_PATH, SCHEMA_OBJECTS_PATH,
};
use crate::backup::{change_staging_applier, finalize, merge_changes};
use crate::restore::open_backup;
use crate::store::schema_file::archived_objects;

#[async_trait]
impl TargetConnector for ArchiveConnector {
    fn schema(&self) -> &dyn TargetSchema {
        &Unsupported
    }

    async fn applier_for(
        &self,
        mut work: ApplierRequest,
        tables: ApplierTables,
    ) -> Result<Box<dyn TargetApplier>> {
        work.tables = tables.into_vec();
        Ok(Box::new(ArchiveApplier::new(
            BackupJobRecords(self.backup_folder()?),
            work,
            self.engine,
        )))
    }

    async fn checkpoint(&self, _: &JobUid) -> Result<Option<Checkpoint>> {
        change_staging_applier::read_checkpoint(&BackupJobRecords(self.backup_folder()?)).await
    }

    async fn lane_of_all_jobs(&self, _: u32) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl TargetDdl for ArchiveConnector {
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<TargetTableState>> {
        // Each job writes a new backup, so no table exists yet.
        Ok(vec![TargetTableState::Absent; tables.len()])
    }

    fn ddl(&self, _: &Plan) -> Vec<String> {
        Vec::new()
    }

    async fn define_restricted(&self, work: DdlRequest, _: AccessLimits) -> Result<()> {
        match &work.kind {
            TaskKind::Create => self.start_backup(&work).await,
            TaskKind::Index { table } => {
                merge_changes::merge_table(
                    BackupJobRecords(self.backup_folder()?),
                    self.engine,
                    *table,
                    &work,
                )
                .await
            }
            // Record the current schema objects. The schema file has them as of the start of the
            // job.
            TaskKind::Objects => {
                let records = BackupJobRecords(self.backup_folder()?);
                records
                    .put_encrypted(SCHEMA_OBJECTS_PATH, &archived_objects(&work))
                    .await
            }
            // Keys and other definitions are already in the schema file.
            _ => Ok(()),
        }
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
        let records = BackupJobRecords(self.backup_folder()?);
        request.current.still_ours().await?;
        records.put_encrypted(ACCOUNTS_PATH, &request.rules).await?;
        Ok(Vec::new())
    }

    async fn accounts(&self) -> Result<TargetAccounts> {
        Ok(TargetAccounts::default())
    }

    async fn record_locale(&self, locale: &DatabaseLocale) -> Result<()> {
        let records = BackupJobRecords(self.backup_folder()?);
        records.put_encrypted(LOCALE_PATH, locale).await
    }

    async fn drop_staging_tables(&self, _: &str) -> Result<()> {
        Ok(())
    }
}

#[async_trait]
impl BulkLoader for ArchiveConnector {
    async fn writer(&self, txn: TxnId, table: TablePlan) -> Result<Box<dyn TargetWriter>> {
        let records = BackupJobRecords(self.backup_folder()?);
        Ok(Box::new(ArchivePartitionWriter::new(
            records,
            txn,
            table,
            self.engine,
        )))
    }

    fn group_writer(
        &self,
        _: TxnId,
        _: &[(PartitionNo, TablePlan)],
    ) -> Result<Box<dyn TargetWriter>> {
        Err(no_groups_error())
    }

    async fn large_object_writer(&self, work: DdlRequest) -> Result<Box<dyn LargeObjectWriter>> {
        let records = BackupJobRecords(self.backup_folder()?);
        Ok(Box::new(
            LargeObjectArchiver::open(&self.bucket, records, &work).await?,
        ))
    }

    async fn discard_partitions(
        &self,
        _: &DdlRequest,
        outdated: &common::protocol::snapshot_task::OutdatedPartitions,
        rows: &ReadRequest,
    ) -> Result<()> {
        let table = crate::store::schema_file::table_folder_name(&rows.table.full_name());
        BackupJobRecords(self.backup_folder()?)
            .discard(&table, &outdated.partitions)
            .await
    }

    async fn resolve_with_notes(&self, work: ResolveRequest, notes: &Notes) -> Result<(u32, u32)> {
        let folder = if self.backup.is_empty() {
            open_backup::find_job_backup(&self.bucket, &work.job).await?
        } else {
            Some(self.backup_folder()?)
        };
        match folder {
            Some(folder) => finalize::finalize_backup(&self.bucket, folder, &work, notes).await,
            None => Ok((0, 0)),
        }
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
