//! Values that the log leaves out are read at the source, which is ahead of the log: their table may have been dropped,
//! renamed or altered by then. That is drift, met before its statement.

use common::change::Mark;
use common::code::Code;
use common::id::TableNo;

use super::write::ApplyBuffer;
use super::{Follow, drift};
use crate::connector::{Error, Result};
use crate::task::altered;

impl Follow<'_> {
    /// Goes on without the table whose rows the source has refused, or stops by its name; the refusal stands if the
    /// table is as it was. Returns as [`Follow::once`].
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
