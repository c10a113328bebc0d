//! Options that don't go together, or that nobody sets.

use crate::job::{Dropped, FollowMode, JobSpec, TargetMode};

impl JobSpec {
    /// Each with its path in a job file, and what is wrong.
    pub(super) fn contradictions(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let from = self.from.is_some();
        let found = [
            (self.reload.is_some(), "reload", "is for `sterna reload`"),
            (self.reverse.is_some(), "reverse", "is for `sterna cutover`"),
            (
                from && !self.purpose.is_migration(),
                "follow.from",
                "a job that compares or repairs follows nothing",
            ),
            (
                from && self.follow != FollowMode::Live,
                "follow.from",
                "a position to follow from needs mode = \"live\"",
            ),
            (
                from && self.target_mode != TargetMode::Append,
                "target.mode",
                "the target must hold the rows of that position: only append fits",
            ),
            (
                self.dropped == Dropped::Drop && self.target_mode == TargetMode::Append && !from,
                "follow.dropped",
                "with the mode append a table may hold others' rows too: it isn't the job's to drop",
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
                "accounts and rights are carried between servers of one engine only",
            ),
        ];
        let found = found.into_iter().filter(|(is_found, ..)| *is_found);
        found.map(|(_, path, message)| (path, message))
    }
}
