//! Handles a failure to re-read unchanged TOAST values from the source.
//!
//! The source is ahead of the change stream, so the table may already be dropped, renamed or
//! altered. Such a failure is handled as a schema change whose statement has not been read yet.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::Checkpoint;
use connector_base::{Error, Result};

use super::ddl_events;
use crate::task::cdc::CdcTask;
use crate::task::cdc::apply::buffer::ApplyBuffer;
use crate::task::inspect::schema_drift;

impl CdcTask<'_> {
    /// Suspends a table whose rows cannot be re-read from the source, or stops the job with a
    /// schema change error. Returns the original error if the table is unchanged. The result has
    /// the same meaning as that of [`CdcTask::run_stream`].
    pub(crate) async fn handle_reread_failure(
        &mut self,
        no: TableNo,
        refused: Error,
    ) -> Result<Option<Checkpoint>> {
        let mut buffer =
            ApplyBuffer::open(self.ctx, self.strict(), &self.from, &self.suspended).await?;
        let Some(plan) = buffer.plan(no).cloned() else {
            return Err(refused);
        };
        let error = schema_drift::explain_table_error(self.ctx, &plan, refused, false).await;
        if error.failure.code != Code::SchemaDrift {
            return Err(error);
        }
        let drift = ddl_events::unlogged_change_event(
            &buffer,
            no,
            &plan,
            "the table was dropped or renamed, or its columns changed",
            "values that the change log omits can no longer be read from the table",
        );
        self.handle_schema_change(&mut buffer, &drift).await?;
        Ok(self
            .must_report_tables(&buffer)
            .then(|| buffer.checkpoint().clone()))
    }
}
