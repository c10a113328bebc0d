//! Validates a job's options: rejects conflicting and internal ones, and limits the patterns and
//! windows that cost the coordinator time for every table or tick.

use super::{FollowMode, JobSpec};

impl JobSpec {
    /// Returns why a job with these options can never resync, if that is the case.
    pub fn resync_obstacle(&self) -> Option<&'static str> {
        Some(if !self.purpose.is_migration() {
            "a verification or repair job cannot resync"
        } else if self.source.is_archive() || self.target.is_archive() {
            "a backup or restore cannot resync"
        } else if self.follow == FollowMode::Off || self.snapshot.always {
            "a resync needs the source's change log: omit --no-replay and --snapshot"
        } else if self.shares_tables() && !self.has_filters() {
            "a job with target mode append cannot resync, because a resync would delete rows from \
             other sources"
        } else {
            return None;
        })
    }
}
