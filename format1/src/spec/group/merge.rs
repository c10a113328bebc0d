//! The members of a group that merges several databases into one.
//!
//! Every member appends. A reference table belongs to all of them, so that foreign keys, views and
//! write blocks cover it, but only the primary selects its rows.

use super::GroupMember;
use super::shards::{MERGE_RULE, UNSHARDED_MERGE_RULE};
use crate::spec::job::JobSpec;

/// The row filter of a reference table in the other members.
pub const NO_ROWS: &str = "false // reference table";

impl JobSpec {
    /// Returns whether the job reads one of several sources of its target.
    pub fn is_merged(&self) -> bool {
        self.rules
            .first()
            .is_some_and(|rule| [MERGE_RULE, UNSHARDED_MERGE_RULE].contains(&rule.table.as_str()))
    }

    /// Returns whether the job is merged, and no shard key tells its rows from those of other sources.
    pub fn is_merged_without_shards(&self) -> bool {
        self.is_merged() && !self.is_sharded()
    }

    /// Returns the job's place in its merge.
    pub(crate) fn merge_member(&self) -> Option<GroupMember> {
        let rule = self.rules.first().filter(|_| self.is_merged())?;
        serde_json::from_str(rule.filter.as_deref()?).ok()
    }
}
