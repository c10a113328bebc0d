//! What a job's things at a source are called.

use common::id::JobUid;

/// Returns the name of a job's replication slot and publication.
pub fn name(job: &JobUid) -> String {
    format!("sterna_{job}")
}
