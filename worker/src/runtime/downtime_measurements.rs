//! The measurements for the write downtime estimate, which the worker repeats in every report so
//! that a new leader has them too.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use common::base::id::JobUid;
use common::cutover::downtime_measurement::DowntimeMeasurement;

/// Only this many jobs keep their measurement, which bounds the size of a report.
const JOBS_MAX: usize = 64;
/// An older measurement says little about current sizes and latency.
const AGE_MAX: Duration = Duration::from_secs(3_600);

/// The latest measurement of each job, newest first.
#[derive(Default)]
pub(crate) struct DowntimeMeasurements(Mutex<VecDeque<(String, DowntimeMeasurement, Instant)>>);

impl DowntimeMeasurements {
    pub(crate) fn record(&self, job: &JobUid, measurement: DowntimeMeasurement) {
        let mut jobs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        jobs.retain(|(uid, ..)| *uid != job.0);
        jobs.push_front((job.0.clone(), measurement, Instant::now()));
        jobs.truncate(JOBS_MAX);
    }

    pub(crate) fn by_job(&self) -> BTreeMap<String, DowntimeMeasurement> {
        let jobs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        jobs.iter()
            .take_while(|(.., at)| at.elapsed() < AGE_MAX)
            .map(|(uid, measurement, _)| (uid.clone(), measurement.clone()))
            .collect()
    }
}
