//! The members of a group that merges several databases into one.
//!
//! Every member appends. A reference table belongs to all of them, so that foreign keys, views and
//! write blocks cover it, but only the primary selects its rows.

use super::{GroupKind, GroupMember};
use crate::base::error_code::{Code, Failure};
use crate::spec::job::{DriftMode, JobSpec, TargetMode};

/// Makes a job the member of a merge.
pub(crate) fn configure_member(spec: &mut JobSpec) -> Result<(), Failure> {
    if spec.overwrites_target() {
        let what =
            "in a merge, truncate, recreate and --resync would delete the rows of other sources";
        return Err(
            Failure::new(Code::Usage, what).fix("empty the target first, and omit the option")
        );
    }
    if spec.drift == DriftMode::Apply {
        let what = "a merge does not coordinate the schema changes of its sources";
        return Err(Failure::new(Code::Usage, what).fix("omit --drift apply"));
    }
    spec.target_mode = TargetMode::Append;
    Ok(())
}

impl JobSpec {
    /// Returns whether the job reads one of several sources of its target.
    pub fn is_merged(&self) -> bool {
        self.placement()
            .is_some_and(|member| matches!(member.kind, GroupKind::Merge(_)))
    }

    /// Returns whether the job is merged, and no shard key tells its rows from those of other sources.
    pub fn is_merged_without_shards(&self) -> bool {
        self.is_merged() && !self.is_sharded()
    }

    /// Returns the job's place in its merge.
    pub(crate) fn merge_member(&self) -> Option<GroupMember> {
        self.placement().filter(|_| self.is_merged()).cloned()
    }

    /// Returns the patterns of the tables whose rows another member of the merge provides.
    pub(crate) fn foreign_reference_tables(&self) -> Vec<String> {
        match self.merge_member() {
            Some(GroupMember {
                index: 1..,
                kind: GroupKind::Merge(map),
                ..
            }) => map.reference,
            _ => Vec::new(),
        }
    }
}
