//! Reports why a job is queued, and whether its stream runs on a worker with too few slots.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{JobListEntry, JobsStatus};
use crate::scheduling::admission::reported_queue;
use crate::scheduling::cluster_observations::ClusterView;
use crate::scheduling::shortage::Shortage;
use crate::state::State;
use crate::throttle::connection_ledger::ScarceResource;
use common::base::id::JobId;

/// The resource for which a job is queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AwaitedResource {
    WorkerSlot,
    Connections,
    ReplicationSlot,
    /// A server's capacity has not been measured yet.
    Unknown,
}

/// A job's place in the queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueStatus {
    /// 1 for the first job in line. A job passes those that wait for other servers or workers.
    pub position: u32,
    pub resource: AwaitedResource,
    pub reason: String,
    pub remedy: String,
}

impl QueueStatus {
    fn new(position: u32, shortage: &Shortage) -> QueueStatus {
        let (resource, reason, remedy) = match shortage {
            Shortage::WorkerSlot => (
                AwaitedResource::WorkerSlot,
                "other CDC jobs have reserved every slot of the workers that may run this job"
                    .to_owned(),
                "start another worker, or complete or cancel a running, paused or failed CDC job"
                    .to_owned(),
            ),
            Shortage::GroupSlots(members) => (
                AwaitedResource::WorkerSlot,
                format!("the group needs {members} unreserved worker slots, one for each member"),
                "start another worker, or raise --slots".to_owned(),
            ),
            Shortage::Server(shortage) => {
                let resource = match shortage.resource {
                    ScarceResource::Unmeasured => AwaitedResource::Unknown,
                    ScarceResource::Connections => AwaitedResource::Connections,
                    ScarceResource::ReplicationSlots => AwaitedResource::ReplicationSlot,
                };
                (resource, shortage.to_string(), shortage.remedy())
            }
            Shortage::OtherMember(job) => (
                AwaitedResource::Unknown,
                format!("{job} of the same group must make progress first"),
                "wait, or resume that job if it has stopped".to_owned(),
            ),
            Shortage::PolicyReports => (
                AwaitedResource::Unknown,
                "the workers are checking whether they may run the job".to_owned(),
                "wait a few seconds".to_owned(),
            ),
        };
        QueueStatus {
            position,
            resource,
            reason,
            remedy,
        }
    }
}

impl fmt::Display for QueueStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (position, reason, remedy) = (self.position, &self.reason, &self.remedy);
        write!(f, "queued at position {position}: {reason}; {remedy}")
    }
}

/// Returns the status of every queued job.
pub fn queue_statuses(state: &State, view: &ClusterView) -> BTreeMap<JobId, QueueStatus> {
    reported_queue(state, view)
        .into_iter()
        .map(|(id, (position, shortage))| (id, QueueStatus::new(position, &shortage)))
        .collect()
}

/// Returns the job's place in the queue, or `None` if the job is not queued.
pub fn queue_status(state: &State, id: JobId, view: &ClusterView) -> Option<QueueStatus> {
    state.job(id).filter(|job| job.has_assignable_work())?;
    let Some(progress) = view.progress.get(&id) else {
        return queue_statuses(state, view).remove(&id);
    };
    let (position, shortage) = progress.queued.as_ref()?;
    Some(QueueStatus::new(*position, shortage))
}

impl JobsStatus {
    /// Returns a value that serializes as this list, with the key `queued` in each queued job.
    pub fn with_queue(self, mut queue: BTreeMap<JobId, QueueStatus>) -> impl Serialize {
        #[derive(Serialize)]
        struct Entry {
            #[serde(skip_serializing_if = "Option::is_none")]
            queued: Option<QueueStatus>,
            #[serde(flatten)]
            job: JobListEntry,
        }
        #[derive(Serialize)]
        struct List {
            api_version: String,
            jobs: Vec<Entry>,
        }
        let jobs = self.jobs.into_iter().map(|job| Entry {
            queued: queue.remove(&job.id),
            job,
        });
        List {
            api_version: self.api_version,
            jobs: jobs.collect(),
        }
    }
}

/// A worker that runs more streams than it has slots, because the cluster has shrunk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OvercommitStatus {
    pub worker: String,
    pub streams: u32,
    pub slots: u32,
}

impl fmt::Display for OvercommitStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "worker {} runs {} CDC streams with --slots {}: start another worker",
            self.worker, self.streams, self.slots
        )
    }
}

/// Describes the worker that runs the job's forward or reverse stream, if it is overcommitted.
pub fn overcommit_status(state: &State, id: JobId) -> Option<OvercommitStatus> {
    let (_, _, worker) = state.stream_of(id)?.1.running_stream()?;
    let streams = state
        .active_jobs()
        .filter_map(|(_, job)| job.running_stream());
    let streams = streams.filter(|(_, _, other)| *other == worker).count() as u32;
    let hello = &state.worker(worker)?.hello;
    (streams > hello.slots).then(|| OvercommitStatus {
        worker: hello.name.clone(),
        streams,
        slots: hello.slots,
    })
}
