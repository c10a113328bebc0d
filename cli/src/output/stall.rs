//! Describes a job that makes no progress.

use common::base::count_formatting::format_seconds;
use control::status::JobStatus;

/// Returns the status line of a job that makes no progress.
pub fn stall_line(status: &JobStatus) -> Option<String> {
    let stall = status.stalled.as_ref()?;
    let time = format_seconds(status.now_ms.since(stall.since_ms));
    Some(format!(
        "stalled     no progress for {time}: {}",
        stall.reason
    ))
}
