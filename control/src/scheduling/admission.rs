//! Decides which jobs must wait before they start.
//!
//! A CDC job is admitted when connections and a worker slot can be reserved for it. Jobs that need
//! the same server or workers are admitted oldest first; other jobs pass them. Admission is never
//! withdrawn. The members of a group are admitted together.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster_observations::ClusterView;
use super::member_order::awaited_member;
use super::shortage::Shortage;
use super::worker_slots::available_workers;
use crate::state::{Job, Phase, State};
use crate::throttle::connection_ledger::TurnPriority;
use common::base::id::{JobId, WorkerId};

/// Time in which workers report whether their policies allow a new job.
const POLICY_REPORT_MS: u64 = 2_000;
/// Time for which a job that only awaits measurements is not reported as queued.
const UNDECIDED_GRACE_MS: u64 = 3_000;

/// Returns the jobs that must wait. Paused jobs and jobs without a worker are not part
/// of the queue, so that they delay no others.
pub(crate) fn queued_jobs(state: &State, view: &ClusterView) -> BTreeMap<JobId, Shortage> {
    let waiting = state.active_jobs().filter(|(id, job)| {
        let is_throttled =
            job.phase() > Phase::Creating && view.throttles.gate(state, *id).open == 0;
        job.has_assignable_work()
            && !is_throttled
            && !job.is_backing_off(view.now)
            && available_workers(state, view).any(|(worker, _)| view.may_run(worker, *id))
    });
    let mut waiting = Vec::from_iter(waiting);
    waiting.sort_by_key(|(_, job)| serving_order(job));
    let mut queue = BTreeMap::new();
    let (mut connections, mut slots) = (None, None);
    let mut admitted = BTreeSet::new();
    for (id, job) in waiting {
        if let Some(other) = awaited_member(state, job) {
            queue.insert(id, Shortage::OtherMember(other.spec.name.clone()));
            continue;
        }
        if queue.contains_key(&id) {
            continue;
        }
        let connections =
            connections.get_or_insert_with(|| view.throttles.connections.ledger(state));
        if !job.awaits_admission() || admitted.contains(&id) {
            if let Err(shortage) = connections.take_turn(id) {
                queue.insert(id, Shortage::Server(shortage));
            }
            continue;
        }
        let slots = slots.get_or_insert_with(|| SlotReservations::of_admitted_jobs(state, view));
        let is_new = view.now.since(job.submitted_at) < POLICY_REPORT_MS;
        let mut members = state.members_with(id);
        members.retain(|id| state.job(*id).is_some_and(Job::awaits_admission));
        // Connections come first, so that a job waits for a slot only if a new worker helps.
        let shortage = match connections.reserve(id, &members).map_err(Shortage::Server) {
            Err(shortage) if !shortage.is_undecided() => shortage,
            _ if !slots.reserve_all(&members) => {
                connections.return_turn(id);
                match members.len() {
                    1 => Shortage::WorkerSlot,
                    count => Shortage::GroupSlots(count),
                }
            }
            Err(undecided) => undecided,
            Ok(()) if is_new && !slots.fit_on_any_worker() => Shortage::PolicyReports,
            Ok(()) => {
                admitted.extend(members);
                continue;
            }
        };
        queue.extend(members.into_iter().map(|id| (id, shortage.clone())));
    }
    queue
}

/// Returns the job's sort key in the queue. A planned job is served before new ones, because its
/// source may retain the change log.
fn serving_order(job: &Job) -> (TurnPriority, bool) {
    (TurnPriority::for_job(job), job.plan.is_none())
}

/// Returns the position and the shortage of each job that is reported as queued.
pub(crate) fn reported_queue(
    state: &State,
    view: &ClusterView,
) -> BTreeMap<JobId, (u32, Shortage)> {
    let mut queue = queued_jobs(state, view);
    queue.retain(|id, shortage| {
        let progress = view.progress.get(id);
        let waited_ms = progress.map(|progress| view.now.since(progress.progressed_at));
        !shortage.is_undecided() || waited_ms >= Some(UNDECIDED_GRACE_MS)
    });
    let mut queue = Vec::from_iter(queue);
    queue.sort_by_key(|(id, _)| state.job(*id).map(serving_order));
    let numbered = (1..).zip(queue);
    numbered
        .map(|(position, (id, shortage))| (id, (position, shortage)))
        .collect()
}

/// A matching of CDC jobs to slots of the workers that may run them. It shows that the jobs fit, and
/// does not determine where they run.
struct SlotReservations<'a> {
    view: &'a ClusterView,
    /// Each worker's number of slots, and the jobs that are matched to them.
    workers: BTreeMap<WorkerId, (usize, Vec<JobId>)>,
    /// The workers on which a slot was sought in vain since the matching last changed.
    searched: BTreeSet<WorkerId>,
}

impl<'a> SlotReservations<'a> {
    fn of_admitted_jobs(state: &State, view: &'a ClusterView) -> Self {
        let workers = available_workers(state, view)
            .map(|(worker, record)| (worker, (record.hello.slots as usize, Vec::new())));
        let mut reservations = SlotReservations {
            view,
            workers: workers.collect(),
            searched: BTreeSet::new(),
        };
        for (id, _) in state.admitted_jobs() {
            reservations.reserve(id);
        }
        reservations
    }

    fn fit_on_any_worker(&self) -> bool {
        let reserved: usize = self.workers.values().map(|(_, jobs)| jobs.len()).sum();
        self.workers.values().all(|(slots, _)| reserved <= *slots)
    }

    /// Matches each job to a slot. A group that does not fit keeps the slots that it found, so that later
    /// jobs do not pass it, unless it is larger than the cluster.
    fn reserve_all(&mut self, jobs: &[JobId]) -> bool {
        let slots: usize = self.workers.values().map(|(slots, _)| slots).sum();
        jobs.len() <= slots && jobs.iter().all(|job| self.reserve(*job))
    }

    /// Matches the job to a slot, if necessary by moving other jobs. Returns whether it succeeded.
    fn reserve(&mut self, job: JobId) -> bool {
        let mut full = Vec::new();
        for (worker, (slots, jobs)) in &mut self.workers {
            if self.searched.contains(worker) || !self.view.may_run(*worker, job) {
                continue;
            }
            if jobs.len() < *slots {
                jobs.push(job);
                self.searched.clear();
                return true;
            }
            full.push((*worker, jobs.clone()));
        }
        self.searched.extend(full.iter().map(|(worker, _)| *worker));
        for (worker, jobs) in full {
            if let Some(at) = jobs.into_iter().position(|other| self.reserve(other)) {
                self.workers.entry(worker).or_default().1[at] = job;
                return true;
            }
        }
        false
    }
}
