//! Tables without a key in a job that follows. Their changes can't be applied twice, so those that the copy
//! holds are left out, by the one snapshot that it was read in: such a table is one partition, whatever else
//! it could be cut by (SQLite's rowid, a key that is generated or doesn't travel).

use super::Plan;
use crate::job::FollowMode;
use crate::partition::Split;

/// The plan with each of them whole. An archive is of one moment in all its parts.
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
