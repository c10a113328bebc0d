//! Progress of a verification or repair: rows and key ranges compared, and differences found so
//! far.

use control::state::Phase;
use control::status::{JobStatus, VerifyStatus};

use super::total_counts;
use crate::output;

/// Returns the number of rows compared, counting each row once although both sides are read. `None`
/// if no comparison has started.
pub fn rows_compared(status: &JobStatus) -> Option<u64> {
    let verify = started_verification(status)?;
    let rows = { verify.tables.iter() }.map(|t| t.at_source.rows.max(t.at_target.rows));
    Some(rows.sum())
}

/// Returns the percentage of key ranges compared. `None` if no comparison has started.
pub fn percent_compared(status: &JobStatus) -> Option<u64> {
    let (done, all) = range_counts(started_verification(status)?);
    Some((done * 100).checked_div(all).unwrap_or(0))
}

/// Returns the fields of a progress line, such as `12 of 40 ranges` and `3 rows differ`.
pub fn progress_fields(status: &JobStatus) -> Option<Vec<String>> {
    let verify = started_verification(status)?;
    let (done, all) = range_counts(verify);
    let mut parts = vec![format!(
        "{} of {}",
        output::format_count(done),
        output::plural(all, "range")
    )];
    let repaired = |t: &common::verify::TableVerdict| t.inserted + t.updated + t.deleted;
    let repaired: u64 = verify.tables.iter().map(repaired).sum();
    if repaired > 0 {
        let what = if verify.dry_run {
            "rows to repair"
        } else {
            "rows repaired"
        };
        parts.push(format!("{} {what}", output::format_count(repaired)));
    }
    let counts = total_counts(verify);
    if counts.differing() > 0 {
        parts.push(output::plural(counts.differing(), "differing row"));
    }
    if counts.in_flight > 0 {
        parts.push(format!(
            "{} in flight",
            output::format_count(counts.in_flight)
        ));
    }
    Some(parts)
}

fn started_verification(status: &JobStatus) -> Option<&VerifyStatus> {
    let now = matches!(
        status.phase,
        Phase::Verifying | Phase::Repairing | Phase::Completed
    );
    status.verify.as_deref().filter(|_| now)
}

fn range_counts(verify: &VerifyStatus) -> (u64, u64) {
    let tables = || verify.tables.iter();
    (
        tables().map(|table| u64::from(table.ranges_done)).sum(),
        tables().map(|table| u64::from(table.ranges)).sum(),
    )
}
