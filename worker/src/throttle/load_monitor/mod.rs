//! Monitors throttling inputs on behalf of all workers of a job: database load, replica lag, and
//! external HTTP or command checks.
//!
//! The latest measurements are kept for the next report. The leader decides how to throttle.

mod pollers;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::base::id::JobId;
use common::throttle::{
    LatencyProbe, LoadMeasurements, MonitorAssignment, PollResult, ThrottleCheck,
};
use connector_base::shared::connection::secrets::Secrets;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::policy::WorkerPolicy;
use crate::runtime::progress_meter::lock_unpoisoned;

/// Age after which a measurement is treated as unavailable.
const MEASUREMENT_MAX_AGE: Duration = Duration::from_secs(4);

/// Measures throttling inputs for the jobs that the leader assigned to this worker.
pub struct LoadMonitor {
    /// Whether to measure read latency.
    probes_reads: bool,
    policy: Arc<WorkerPolicy>,
    jobs: Mutex<BTreeMap<JobId, MonitoredJob>>,
    first_probe: Arc<Notify>,
}

/// The polling tasks and measurements of one job. Dropping it stops the polling.
struct MonitoredJob {
    watch: MonitorAssignment,
    measurements: Arc<LatestMeasurements>,
    _pollers: JoinSet<()>,
}

/// The latest measurements for one job, with their timestamps.
#[derive(Default)]
pub(crate) struct LatestMeasurements {
    values: Mutex<BTreeMap<ThrottleCheck, (PollResult, Instant)>>,
    probe: Mutex<Option<(LatencyProbe, Instant)>>,
    /// The address of the server whose read latency is being measured.
    probed_server: Mutex<Option<String>>,
    server_alias: Mutex<Option<String>>,
    first_probe: Arc<Notify>,
}

impl LatestMeasurements {
    pub(crate) fn record(&self, subject: &ThrottleCheck, answer: PollResult) {
        lock_unpoisoned(&self.values).insert(subject.clone(), (answer, Instant::now()));
    }

    pub(crate) fn record_probe(&self, probe: LatencyProbe) {
        let before = lock_unpoisoned(&self.probe).replace((probe, Instant::now()));
        if before.is_none() {
            self.first_probe.notify_one();
        }
    }

    pub(crate) fn set_probed_server(&self, server: Option<&str>) {
        *lock_unpoisoned(&self.probed_server) = server.map(str::to_owned);
    }

    /// Records a second address of the source server, under which the job uses it as the target.
    pub(crate) fn set_server_alias(&self, server: Option<String>) {
        *lock_unpoisoned(&self.server_alias) = server;
    }
}

impl LoadMonitor {
    pub(crate) fn new(probes_reads: bool, policy: Arc<WorkerPolicy>) -> LoadMonitor {
        LoadMonitor {
            probes_reads,
            policy,
            jobs: Mutex::default(),
            first_probe: Arc::default(),
        }
    }

    /// Waits for the first latency measurement of a job's source, which the job needs before it
    /// proceeds.
    pub(crate) async fn wait_for_first_probe(&self) {
        self.first_probe.notified().await;
    }

    /// Replaces the set of monitored jobs. Polling stops for jobs that are not listed and restarts
    /// for jobs whose settings changed.
    pub fn update(&self, watches: Vec<MonitorAssignment>, secrets: &Secrets) {
        let mut jobs = lock_unpoisoned(&self.jobs);
        jobs.retain(|job, watched| {
            watches
                .iter()
                .any(|watch| watch.job == *job && *watch == watched.watch)
        });
        for watch in watches {
            jobs.entry(watch.job).or_insert_with(|| {
                let measurements = Arc::new(LatestMeasurements {
                    first_probe: Arc::clone(&self.first_probe),
                    ..LatestMeasurements::default()
                });
                let tasks = pollers::spawn_pollers(
                    &watch,
                    self.probes_reads,
                    &self.policy,
                    secrets,
                    &measurements,
                );
                MonitoredJob {
                    watch,
                    measurements,
                    _pollers: tasks,
                }
            });
        }
    }

    pub(crate) fn measurements(&self) -> Vec<LoadMeasurements> {
        let jobs = lock_unpoisoned(&self.jobs);
        let seen = jobs.iter().map(|(job, watched)| {
            let values = lock_unpoisoned(&watched.measurements.values);
            let answers = values.iter().map(|(subject, (answer, at))| {
                let answer = if at.elapsed() < MEASUREMENT_MAX_AGE {
                    answer.clone()
                } else {
                    PollResult::None("no response for several seconds".to_owned())
                };
                (subject.clone(), answer)
            });
            let probe = *lock_unpoisoned(&watched.measurements.probe);
            let probe = probe.filter(|(_, at)| at.elapsed() < MEASUREMENT_MAX_AGE);
            LoadMeasurements {
                job: *job,
                answers: answers.collect(),
                probe: probe.map(|(probe, _)| probe),
                timed: lock_unpoisoned(&watched.measurements.probed_server).clone(),
                also: lock_unpoisoned(&watched.measurements.server_alias).clone(),
            }
        });
        seen.collect()
    }
}
