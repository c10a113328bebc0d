//! Plans tables without a key as one partition in CDC jobs.

use super::Plan;
use crate::job::FollowMode;
use crate::partition::Split;

/// In a CDC job, makes each table without a key one partition, even if a rowid or an uncopied key
/// could split it. Its changes are not idempotent, so replay must skip those visible in the single
/// snapshot that it was read in. An archive source is exempt, because it is consistent throughout.
pub(super) fn whole(mut plan: Plan) -> Plan {
    if plan.follow != FollowMode::Off && plan.source.archive.is_none() {
        for table in &mut plan.tables {
            if table.change_key().is_empty() {
                table.split = Split::Whole;
            }
        }
    }
    plan
}
