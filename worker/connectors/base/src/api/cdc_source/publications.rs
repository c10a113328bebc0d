//! The [`Publications`] part of [`CdcSource`](super::CdcSource).

use std::collections::BTreeSet;

use async_trait::async_trait;
use common::base::id::JobUid;
use common::plan::TablePlan;
use common::schema::TableSchema;

use crate::api::endpoint_role_and_diagnostics::CdcResource;
use crate::api::error::Result;
use crate::api::unsupported::Unsupported;

/// Manages the replication slots and publications of an engine that has them.
#[async_trait]
pub trait Publications: Send + Sync {
    /// Adds `tables` to the change log of a running CDC job, on engines that require this. Must be
    /// called before their rows are read. For `sets`, see [`CaptureSetupRequest::sets_identity`].
    async fn publish(&self, job: &JobUid, tables: &[TablePlan], sets: bool) -> Result<()>;

    /// Removes from the change logs of `jobs` the tables on which the server rejects writes because
    /// they are published. Their streams report the removal as a schema change. Returns a warning
    /// for each such table, which tells whether it was removed.
    async fn unpublish_blocked_tables(&self, jobs: &BTreeSet<JobUid>) -> Result<Vec<String>>;

    /// Returns the statements that the source needs to log the complete old rows of `tables`.
    async fn full_row_logging_sql(&self, tables: &[TableSchema]) -> Result<Vec<String>>;

    /// Enables full row logging (`REPLICA IDENTITY FULL`) on keyless tables, which would otherwise
    /// reject updates once they are published.
    async fn enable_full_row_logging(&self, tables: &[TableSchema]) -> Result<()>;

    /// Marks the job as active on the source, as reported by [`Publications::list_slots`], until the future
    /// is dropped or fails. Returns immediately on engines that do not track this.
    async fn hold_liveness_lock(&self, job: &JobUid) -> Result<()>;

    /// Lists the CDC resources, such as replication slots, that jobs of any Sterna cluster have on
    /// this source.
    async fn list_slots(&self) -> Result<Vec<CdcResource>>;
}

#[async_trait]
impl Publications for Unsupported {
    async fn publish(&self, _: &JobUid, _: &[TablePlan], _: bool) -> Result<()> {
        Ok(())
    }

    async fn unpublish_blocked_tables(&self, _: &BTreeSet<JobUid>) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    async fn full_row_logging_sql(&self, _: &[TableSchema]) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    async fn enable_full_row_logging(&self, _: &[TableSchema]) -> Result<()> {
        Ok(())
    }

    async fn hold_liveness_lock(&self, _: &JobUid) -> Result<()> {
        Ok(())
    }

    async fn list_slots(&self) -> Result<Vec<CdcResource>> {
        Ok(Vec::new())
    }
}
