//! The [`BulkLoader`] part of [`TargetConnector`](super::TargetConnector).

use async_trait::async_trait;
use common::base::id::{JobUid, PartitionNo};
use common::plan::TablePlan;
use common::protocol::job_records::JobRecords;
use common::protocol::lease::TxnId;
use common::protocol::snapshot_task::OutdatedPartitions;
use common::schema::inventory::Notes;

use super::{DdlRequest, ResolveRequest, TargetWriter};
use crate::api::error::Result;
use crate::api::large_objects::LargeObjectWriter;
use crate::api::row_reader::ReadRequest;

/// Loads partitions with two-phase commit, and ends the transactions of a job.
#[async_trait]
pub trait BulkLoader: Send + Sync {
    /// Creates a writer for one partition's transaction, without modifying the target.
    async fn writer(&self, txn: TxnId, table: TablePlan) -> Result<Box<dyn TargetWriter>>;

    /// Creates a writer that loads several small tables in one transaction, in the given order. See
    /// [`TargetWriter::end_table`]. Plans for files and archives have no groups.
    fn group_writer(
        &self,
        txn: TxnId,
        tables: &[(PartitionNo, TablePlan)],
    ) -> Result<Box<dyn TargetWriter>>;

    /// Opens a writer that is fenced like [`Self::define`].
    async fn large_object_writer(&self, work: DdlRequest) -> Result<Box<dyn LargeObjectWriter>>;

    /// Deletes committed partitions, whose rows are `rows`, together with their ledger rows.
    /// Idempotent: it never deletes a later copy of them.
    async fn discard_partitions(
        &self,
        work: &DdlRequest,
        outdated: &OutdatedPartitions,
        rows: &ReadRequest,
    ) -> Result<()>;

    /// Ends the job's remaining transactions ([`TaskKind::Resolve`]). Returns the numbers of
    /// committed and rolled-back transactions.
    async fn resolve(&self, work: ResolveRequest) -> Result<(u32, u32)> {
        self.resolve_with_notes(work, &Notes::default()).await
    }

    /// Like [`Self::resolve`]. A backup that this completes stores `notes` and their items.
    async fn resolve_with_notes(&self, work: ResolveRequest, notes: &Notes) -> Result<(u32, u32)>;

    /// Lists Sterna's prepared transactions on the server, for `operator txn list` and tests.
    async fn prepared(&self) -> Result<Vec<TxnId>>;

    /// Returns the number of the job's partitions in the server's ledger. Returns `None` for a file
    /// or an archive, or if the ledger table is missing, which every write reports.
    async fn ledger_rows(&self, job: &JobUid) -> Result<Option<u64>>;

    /// Returns the job's fence and ledger rows. An archive has neither.
    async fn job_records(&self, job: &JobUid) -> Result<JobRecords>;

    /// Returns the jobs of any cluster that have fence rows on this target.
    async fn fenced_jobs(&self) -> Result<Vec<JobUid>>;
}
