//! The replicated state and the only way to change it.
//!
//! `apply` is pure and total: the same state and entry give the same result on every coordinator,
//! a refused command changes nothing, no command panics. Time comes from the log entry. `apply`
//! has no effects to lose: what is to be done is derived from the state (`schedule`, `decide`,
//! `directives`).

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::id::{JobId, Millis, PartitionNo, TaskNo, WorkerId};
use crate::limits::EVENTS_MAX;

mod amend;
mod answer;
mod aside;
mod check;
mod command;
mod cut;
mod cutover;
mod dropped;
mod ending;
mod event;
mod extent;
mod following;
mod job;
mod last_proof;
mod lifecycle;
mod partition;
mod phase;
mod proving;
mod reload;
mod retention;
mod round;
mod row_count;
mod servers;
mod snapshot;
mod snapshot_state;
mod stage;
mod task;
mod tasks;
mod throttled;
mod worker;

pub use check::Violation;
pub use command::{Applied, Command, Decision, Entry, Intent, Rejected, WorkerHello};
pub use cutover::{refusal, too_long};
pub use event::{Event, EventKind};
pub use job::{Job, SourceProof, TableTotals};
pub use phase::{Ending, Phase};
pub use retention::RetiredJob;
pub use round::{Cutover, Step};
pub use stage::{Decided, Partition, Stage};
pub use task::{Task, TaskStage};
pub use worker::Worker;

/// Partitions, ranges, tables and workers of a state that is copied in a fraction of a millisecond.
const DRAFT_MAX: usize = 4_096;

/// Everything the cluster agrees on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    jobs: BTreeMap<JobId, Job>,
    /// Completed migrations that were evicted from `jobs`, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    retired: BTreeMap<String, RetiredJob>,
    workers: BTreeMap<WorkerId, Worker>,
    /// Index: the workers by name, of which no two have the same.
    #[serde(skip)]
    names: BTreeMap<String, WorkerId>,
    next_job: u64,
    next_worker: u32,
    /// Time of the last entry; never goes back, whatever the leader's clock does.
    now: Millis,
    events: VecDeque<Event>,
    next_event: u64,
}

impl State {
    /// Applies one entry; one answer per command, in order.
    pub fn apply_entry(&mut self, entry: Entry) -> Vec<Result<Applied, Rejected>> {
        self.now = self.now.max(entry.at);
        entry
            .commands
            .into_iter()
            .map(|command| self.apply(command).inspect(|_| self.step_snapshots()))
            .collect()
    }

    /// Applies one command at the time of the current entry.
    fn apply(&mut self, command: Command) -> Result<Applied, Rejected> {
        match command {
            Command::SubmitJob { uid, spec } => self.submit_job(uid, *spec),
            Command::AmendJob { job, spec, before } => self.amend(job, *spec, before.as_deref()),
            Command::NoteThrottled { job, reasons } => self.note_throttled(job, reasons),
            Command::SetIntent { job, intent } => {
                self.refuse_intent(job, intent)?;
                self.set_intent(job, intent)
            }
            Command::Complete { job, lift } => self.complete(job, lift),
            Command::CutOver { job, to, dry_run } => self.cut_over(job, to, dry_run),
            Command::StoppedByHand { job } => self.stopped_by_hand(job),
            Command::StopWrites { job, round } => self.stop_writes(job, round),
            Command::SwitchAuthority { job, round } => self.switch_authority(job, round),
            Command::AbortCutover {
                job,
                round,
                failure,
            } => self.abort_cutover(job, round, failure),
            Command::Reload { job, tables } => self.reload(job, tables),
            Command::RegisterWorker(hello) => self.register_worker(hello),
            Command::LoseWorker { worker, reason } => self.lose_worker(worker, reason),
            Command::DrainWorker { worker, drain } => self.drain_worker(worker, drain),
            Command::AssignPartition {
                job,
                partition,
                worker,
            } => self.assign_partition(job, partition, worker),
            Command::CutPartition {
                job,
                partition,
                kept,
            } => self.cut_partition(job, partition, kept),
            Command::AssignTask { job, task, worker } => self.assign_task(job, task, worker),
            Command::RecordPrepared { lease, loaded } => self.record_prepared(lease, loaded),
            Command::Decide {
                job,
                partition,
                epoch,
                decision,
            } => self.decide(job, partition, epoch, decision),
            Command::RecordCommitted { lease, committed } => {
                self.record_committed(lease, committed)
            }
            Command::RecordFailed {
                lease,
                class,
                failure,
            } => self.record_failed(lease, class, failure),
            Command::Release { lease } => self.release(lease),
            Command::RecordTask { lease, result } => self.record_task(lease, result),
            Command::AdoptPlan { job, plan } => self.adopt_plan(job, plan),
            Command::RefusePlan { job, failure } => self.refuse_plan(job, failure),
        }
    }

    /// A copy to try commands on, without events. None = to make it would take longer than an entry of the log.
    pub fn draft(&self) -> Option<State> {
        let size = |job: &Job| {
            // The ranges of a job that compares or repairs are tasks.
            let parts = if job.spec.purpose.is_migration() {
                job.partitions().len()
            } else {
                job.tasks.len()
            };
            parts + job.totals.len()
        };
        let size: usize = self.jobs.values().map(size).sum();
        (size + self.workers.len() <= DRAFT_MAX).then(|| State {
            jobs: self.jobs.clone(),
            // No command depends on them.
            retired: BTreeMap::new(),
            workers: self.workers.clone(),
            names: self.names.clone(),
            next_job: self.next_job,
            next_worker: self.next_worker,
            now: self.now,
            events: VecDeque::new(),
            next_event: self.next_event,
        })
    }

    /// Call after deserializing: indexes aren't part of a snapshot.
    pub fn reindex(&mut self) {
        self.jobs.values_mut().for_each(Job::reindex);
        self.names = self.names_of_workers();
    }

    fn names_of_workers(&self) -> BTreeMap<String, WorkerId> {
        let named = |(id, worker): (WorkerId, &Worker)| (worker.hello.name.clone(), id);
        self.workers().map(named).collect()
    }

    pub fn now(&self) -> Millis {
        self.now
    }

    pub fn jobs(&self) -> impl Iterator<Item = (JobId, &Job)> {
        self.jobs.iter().map(|(id, job)| (*id, job))
    }

    /// Jobs that are not ended.
    pub fn active_jobs(&self) -> impl Iterator<Item = (JobId, &Job)> {
        self.jobs().filter(|(_, job)| !job.phase.is_ended())
    }

    pub fn job(&self, id: JobId) -> Option<&Job> {
        self.jobs.get(&id)
    }

    /// The newest job of that name.
    pub fn job_named(&self, name: &str) -> Option<(JobId, &Job)> {
        self.jobs
            .iter()
            .rev()
            .find(|(_, job)| job.spec.name == name)
            .map(|(id, job)| (*id, job))
    }

    pub fn workers(&self) -> impl Iterator<Item = (WorkerId, &Worker)> {
        self.workers.iter().map(|(id, worker)| (*id, worker))
    }

    pub fn worker(&self, id: WorkerId) -> Option<&Worker> {
        self.workers.get(&id)
    }

    /// The registered life of a worker process.
    pub fn worker_of(&self, hello: &WorkerHello) -> Option<WorkerId> {
        let id = *self.names.get(&hello.name)?;
        let worker = self.workers.get(&id)?;
        (worker.hello.incarnation == hello.incarnation).then_some(id)
    }

    /// Slots of all workers that take new work.
    pub fn slots(&self) -> u32 {
        self.workers
            .values()
            .filter(|w| !w.draining)
            .map(|w| w.hello.slots)
            .sum()
    }

    /// Events after `seq`, oldest first.
    pub fn events_after(&self, seq: u64) -> impl Iterator<Item = &Event> {
        let first = self.events.partition_point(|event| event.seq <= seq);
        self.events.range(first..)
    }

    pub(crate) fn job_mut(&mut self, id: JobId) -> Result<&mut Job, Rejected> {
        self.jobs.get_mut(&id).ok_or(Rejected::UnknownJob(id))
    }

    pub(crate) fn log(&mut self, job: Option<JobId>, kind: EventKind) {
        self.next_event += 1;
        self.events.push_back(Event {
            seq: self.next_event,
            at: self.now,
            job,
            kind,
        });
        if self.events.len() > EVENTS_MAX {
            self.events.pop_front();
        }
    }
}

/// A unit's name in events.
pub(crate) fn unit_name(partition: Option<PartitionNo>, task: Option<TaskNo>) -> String {
    match (partition, task) {
        (Some(no), _) => no.to_string(),
        (_, Some(no)) => no.to_string(),
        _ => String::new(),
    }
}
