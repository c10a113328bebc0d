//! Finds the CDC jobs that write the tables of a repair, and must therefore perform it.

use crate::base::id::TableNo;
use crate::cdc::FollowMode;
use crate::state::Job;

impl Job {
    /// Returns whether the job can rewrite single rows of a table, even if it cannot sync the table.
    /// Their keys must be older than the checkpoint, so that the replay does not insert them again.
    pub(crate) fn can_sync_listed_keys(&self, table: TableNo) -> bool {
        self.spec.follow == FollowMode::Live
            && self
                .plan
                .iter()
                .any(|plan| !plan.table(table).change_key().is_empty())
    }
}
