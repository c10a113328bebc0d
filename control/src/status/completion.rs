//! The effects of completing a CDC job, which a user confirms in the terminal or the dashboard.

use super::JobStatus;
use common::cutover::Side;

/// Lists the target tables that completion drops, if there are any.
pub fn describe_dropped_tables(status: &JobStatus) -> Option<String> {
    let to_drop = { status.tables.iter() }.filter(|table| table.goes);
    let to_drop: Vec<String> = to_drop
        .map(|table| format!("  {}\n", table.target))
        .collect();
    (!to_drop.is_empty()).then(|| {
        format!(
            "These tables were dropped or renamed on the source. Completing the job will drop \
             them in {}:\n\
             {}Their rows will be lost.",
            status.target,
            to_drop.concat()
        )
    })
}

/// States what completion leaves on the inactive side. Only a switch stops the application's writes,
/// so only a switch can make both sides equal.
pub fn describe_retired(side: Side) -> String {
    format!("the {side} may lack rows, tables and other changes made since the last switch")
}

/// Lists what completion removes and keeps after a cutover.
pub fn describe_cleanup(status: &JobStatus, lift: bool) -> String {
    let authority = status.authority.unwrap_or_default();
    let other = authority.other();
    let consequence = match authority {
        Side::Source => "this job can no longer cut over",
        Side::Target => "failback will no longer be possible",
    };
    let write_block = if lift {
        format!("and on the {other}, which accepts writes again but no longer receives changes")
    } else {
        format!(
            "but not on the {other}, where it prevents accidental writes (use --lift to \
             remove it)"
        )
    };
    let retired = describe_retired(other);
    format!(
        "the {authority} remains the active side, and {consequence}\n\
         {retired}\n\
         to be removed: any replication slot or capture triggers on the {authority}, and \
         Sterna's metadata tables on both sides\n\
         to be removed: the write block on the {authority}, {write_block}\n\
         to be kept: a record on the {authority} that protects its tables from later jobs"
    )
}
