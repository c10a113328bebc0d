//! Follows a drill's job through its status and events, and measures recovery time and redone work.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cli::{ClusterClient, Result, decode_reply, plural, poll_interval};
use control::state::Phase;
use control::status::JobStatus;
use proto::v1;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::StepLog;
use super::local_cluster::{POLL_INTERVAL, is_unavailable, timeout_failure};

/// A job has stalled after this long without progress, plus the time for which it ran until then.
/// The second part allows for building the indexes of large tables.
const STALL_DEADLINE: Duration = Duration::from_secs(300);

pub struct JobWatch {
    pub status: JobStatus,
    /// The number of partitions that an attempt after the first committed.
    pub partitions_redone: u64,
    /// The number of rows in those partitions.
    pub rows_redone: u64,
    pub recoveries: Vec<Recovery>,
    /// The worker of each partition that is assigned and not yet committed.
    owners: BTreeMap<u64, String>,
    prepared_rows: BTreeMap<u64, u64>,
    last_event: u64,
    started: Instant,
    progressed: Instant,
    log: StepLog,
}

/// The recovery from one fault, which ends when every partition then in flight has committed.
pub struct Recovery {
    pub started: Instant,
    pub duration: Option<Duration>,
    interrupted: BTreeSet<u64>,
}

impl JobWatch {
    pub fn new(status: JobStatus, log: StepLog) -> JobWatch {
        JobWatch {
            status,
            partitions_redone: 0,
            rows_redone: 0,
            recoveries: Vec::new(),
            owners: BTreeMap::new(),
            prepared_rows: BTreeMap::new(),
            last_event: 0,
            started: Instant::now(),
            progressed: Instant::now(),
            log,
        }
    }

    /// Returns whether the job has ended. A follower may deliver the last events after that status.
    pub fn has_ended(&self) -> bool {
        match self.status.phase {
            Phase::Completed => self.owners.is_empty(),
            phase => phase.is_ended(),
        }
    }

    pub fn is_copying(&self, worker: &str) -> bool {
        self.owners.values().any(|owner| owner == worker)
    }

    /// Starts to measure the recovery from a fault that is injected now.
    pub fn start_recovery(&mut self) {
        self.recoveries.push(Recovery {
            started: Instant::now(),
            duration: None,
            interrupted: self.owners.keys().copied().collect(),
        });
    }

    /// Waits for one polling interval and reads the job's progress. Fails if the job has stalled.
    pub async fn poll(&mut self, client: &ClusterClient) -> Result<()> {
        sleep(poll_interval(&self.status, POLL_INTERVAL)).await;
        match Box::pin(self.refresh(client)).await {
            Err(failure) if !is_unavailable(&failure) => return Err(failure),
            _ => {}
        }
        if self.progressed.elapsed() > STALL_DEADLINE + (self.progressed - self.started) {
            return Err(timeout_failure("the job to make progress"));
        }
        Ok(())
    }

    async fn refresh(&mut self, client: &ClusterClient) -> Result<()> {
        let status = client.job_status(&self.status.job).await?;
        let progress = |s: &JobStatus| (s.phase, s.tasks.done, s.rows_copied + s.rows_in_flight);
        if progress(&status) != progress(&self.status) {
            self.progressed = Instant::now();
        }
        if status.phase != self.status.phase {
            self.log_phase(&status);
        }
        let request = v1::EventsRequest {
            after: self.last_event,
            ..v1::EventsRequest::default()
        };
        let mut events = client.events(request).await?;
        // The next poll continues a stream that broke.
        while let Ok(Some(reply)) = events.message().await {
            self.apply(&decode_reply(&reply)?);
        }
        self.status = status;
        Ok(())
    }

    fn apply(&mut self, event: &Value) {
        let number = |key: &str| event[key].as_u64().unwrap_or_default();
        self.last_event = number("seq");
        if event["job"] != self.status.job {
            return;
        }
        let partition = number("partition");
        match event["event"].as_str() {
            Some("assigned") => {
                let worker = event["worker_name"].as_str().unwrap_or_default();
                self.owners.insert(partition, worker.to_owned());
            }
            Some("prepared") => drop(self.prepared_rows.insert(partition, number("rows"))),
            Some("committed") => {
                self.owners.remove(&partition);
                let rows = self.prepared_rows.remove(&partition).unwrap_or_default();
                if number("epoch") > 1 {
                    self.partitions_redone += 1;
                    self.rows_redone += rows;
                }
                for recovery in &mut self.recoveries {
                    if recovery.interrupted.remove(&partition) && recovery.interrupted.is_empty() {
                        recovery.duration = Some(recovery.started.elapsed());
                    }
                }
            }
            _ => {}
        }
    }

    fn log_phase(&self, status: &JobStatus) {
        match status.phase {
            Phase::Copying => self.log.step(&format!(
                "Copying: {} of {}, each with two-phase commit",
                plural(status.partitions.total.into(), "partition"),
                plural(status.tables.len() as u64, "table")
            )),
            Phase::Completed => self.log.step(&format!(
                "Completed: {}, {} retried",
                plural(status.rows_copied, "row"),
                plural(self.partitions_redone, "partition")
            )),
            _ => {}
        }
    }
}
