//! The names that reloads and reverse replication derive from the UID of their parent job.

use crate::base::id::JobUid;

/// Derives the UID of a child job deterministically, so that every coordinator gets the same one.
pub fn child_job_uid(parent: &JobUid, number: u64) -> JobUid {
    let text = format!("{parent}/{number}");
    let hash = xxhash_rust::xxh3::xxh3_128(text.as_bytes());
    JobUid(format!("{hash:032x}"))
}

/// Returns the text with which the names of a reload's staging tables or schemas begin.
pub fn staging_prefix(reload: &JobUid) -> String {
    format!("sterna_{}", &reload.0[..12])
}
