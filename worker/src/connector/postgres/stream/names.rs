//! What a job's things at a source are called.

use common::id::JobUid;

/// The name of a job's slot and publication.
pub fn name(job: &JobUid) -> String {
    format!("sterna_{job}")
}
