//! Decides which workers may run a job.

use super::cluster_observations::ClusterView;
use crate::base::id::{JobId, WorkerId};

impl ClusterView {
    /// Returns whether the worker may be given work of the job.
    pub fn may_run(&self, _worker: WorkerId, _job: JobId) -> bool {
        true
    }
}
