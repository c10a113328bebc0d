//! Detects job options that conflict with each other or are reserved for internal use.

use crate::job::{Dropped, FollowMode, JobSpec, TargetMode};

impl JobSpec {
    /// Returns each conflicting option's job file key with an error message.
    pub(super) fn contradictions(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let from = self.from.is_some();
        let found = [
            (self.reload.is_some(), "reload", "is reserved for `sterna reload` and cannot be submitted"),
            (self.reverse.is_some(), "reverse", "is reserved for `sterna cutover` and cannot be submitted"),
            (
                from && !self.purpose.is_migration(),
                "follow.from",
                "cannot be set for a verification or repair job",
            ),
            (
                from && self.follow != FollowMode::Live,
                "follow.from",
                "requires mode = \"live\"",
            ),
            (
                from && self.target_mode != TargetMode::Append,
                "target.mode",
                "must be append when follow.from is set, because the target must already hold \
                 the rows as of that position",
            ),
            (
                self.dropped == Dropped::Drop && self.target_mode == TargetMode::Append && !from,
                "follow.dropped",
                "cannot be drop with target mode append, because the target tables may \
                 contain rows from other sources",
            ),
            (
                self.snapshot.always
                    && (self.follow != FollowMode::Auto || self.allow_changing_source),
                "snapshot.always",
                "--snapshot cannot be combined with a follow mode, --no-replay, --keep-log, --since or \
                 --allow-changing-source",
            ),
            (
                self.grants && self.source.engine() != self.target.engine(),
                "grants",
                "accounts and privileges can be migrated only between servers of the same \
                 engine",
            ),
        ];
        let found = found.into_iter().filter(|(is_found, ..)| *is_found);
        found.map(|(_, path, message)| (path, message))
    }
}
