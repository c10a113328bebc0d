//! Handles a failure to re-read unchanged TOAST values from the source.
//!
//! The source is ahead of the change stream, so the table may already be dropped, renamed or
//! altered. Such a failure is handled as a schema change whose statement has not been read yet.

use common::change::Mark;
use common::code::Code;
use common::id::TableNo;

use super::write::ApplyBuffer;
use super::{Follow, drift};
use crate::connector::{Error, Result};
use crate::task::altered;

impl Follow<'_> {
    /// Suspends a table whose rows cannot be re-read from the source, or stops the job with a
    /// schema change error. Returns the original error if the table is unchanged. The result has
    /// the same meaning as that of [`Follow::once`].
    pub(super) async fn without_unread(
        &mut self,
        no: TableNo,
        refused: Error,
    ) -> Result<Option<Mark>> {
        let mut buffer =
            ApplyBuffer::open(self.ctx, self.strict(), &self.from, &self.apart).await?;
        let Some(plan) = buffer.plan(no).cloned() else {
            return Err(refused);
        };
        let error = altered::if_changed(self.ctx, &plan, refused, false).await;
        if error.failure.code != Code::SchemaDrift {
            return Err(error);
        }
        let drift = drift::unlogged(
            &buffer,
            no,
            &plan,
            "the table was dropped or renamed, or its columns changed",
            "values that the change log omits can no longer be read from the table",
        );
        self.drifted(&mut buffer, &drift).await?;
        Ok(self.has_news(&buffer).then(|| buffer.checkpoint().clone()))
    }
}
