//! The measurements for the write downtime estimate, which the worker repeats in every report so
//! that a new leader has them too.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use common::base::id::JobUid;
use common::cutover::downtime_estimate::DowntimeMeasurement;

/// Only this many jobs keep their measurement, which bounds the size of a report.
const JOBS_MAX: usize = 64;

/// The latest measurement of each job, newest first.
#[derive(Default)]
pub(crate) struct DowntimeMeasurements(Mutex<VecDeque<(String, DowntimeMeasurement)>>);

impl DowntimeMeasurements {
    pub(crate) fn record(&self, job: &JobUid, measurement: DowntimeMeasurement) {
        let mut jobs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        jobs.retain(|(uid, _)| *uid != job.0);
        jobs.push_front((job.0.clone(), measurement));
        jobs.truncate(JOBS_MAX);
    }

    pub(crate) fn by_job(&self) -> BTreeMap<String, DowntimeMeasurement> {
        let jobs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        jobs.iter().cloned().collect()
    }
}
