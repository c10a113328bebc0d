//! Counts the used slots of live workers, and chooses the worker for each work unit.
//!
//! A stream (a continuous CDC task) always gets a worker, and streams are spread in proportion to
//! the slots. Other units take free slots. A worker is chosen only if it may run the job.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::cluster_observations::ClusterView;
use super::failure_detector::WorkerHealth;
use crate::state::{State, Worker};
use common::base::id::{JobId, WorkerId};
use common::protocol::lease::{Lease, WorkUnit};

/// Time that a worker must have been registered, and a stream must have run, before rebalancing
/// involves them. It keeps streams away from a worker that restarts repeatedly.
const REBALANCE_AFTER_MS: u64 = 10_000;
/// Time for which a starting stream delays the move of another one.
const STREAM_START_MS: u64 = 2_000;

/// Returns the workers that accept new work.
pub(super) fn available_workers<'a>(
    state: &'a State,
    view: &'a ClusterView,
) -> impl Iterator<Item = (WorkerId, &'a Worker)> {
    state.workers().filter(move |(worker, record)| {
        let seen = view.workers.get(worker);
        !record.draining && seen.is_some_and(|seen| seen.health == WorkerHealth::Live)
    })
}

/// The slot usage of one worker.
#[derive(Clone, Copy, Debug)]
struct SlotUsage {
    slots: u32,
    /// Number of work units that finish by themselves.
    units: u32,
    streams: u32,
}

impl SlotUsage {
    /// Returns the number of free slots. Streams always leave one slot free; otherwise a few CDC
    /// jobs could block all copying on a small cluster.
    fn free(&self) -> u32 {
        let streams = self.streams.min(self.slots.saturating_sub(1));
        self.slots.saturating_sub(self.units + streams)
    }

    /// Returns the millionths of the worker's slots that `count` units occupy.
    fn share(&self, count: u32) -> u64 {
        u64::from(count) * 1_000_000 / u64::from(self.slots.max(1))
    }
}

/// The slots of the available workers.
pub(super) struct WorkerSlots<'a> {
    view: &'a ClusterView,
    by_worker: BTreeMap<WorkerId, SlotUsage>,
    /// The workers that have free slots, those with the most first.
    order: BTreeSet<(Reverse<u32>, WorkerId)>,
    /// Total number of free slots.
    pub free: u32,
}

impl<'a> WorkerSlots<'a> {
    pub(super) fn count(state: &State, view: &'a ClusterView) -> Self {
        let mut all = WorkerSlots {
            view,
            by_worker: BTreeMap::new(),
            order: BTreeSet::new(),
            free: 0,
        };
        let jobs = Vec::from_iter(state.active_jobs());
        for (worker, record) in available_workers(state, view) {
            let mut usage = SlotUsage {
                slots: record.hello.slots,
                units: 0,
                streams: 0,
            };
            for (_, job) in &jobs {
                let held = job.units.index().by_worker.get(&worker);
                usage.units += held.map_or(0, |set| set.len() as u32);
                for kind in job.units.tasks_in_slots(worker) {
                    usage.streams += u32::from(kind.is_endless());
                    usage.units += u32::from(!kind.is_endless());
                }
            }
            all.set_usage(worker, usage);
        }
        all
    }

    /// Returns whether the worker is available and may run the job, whatever its load.
    pub(super) fn accepts(&self, worker: WorkerId, job: JobId) -> bool {
        self.by_worker.contains_key(&worker) && self.view.may_run(worker, job)
    }

    /// Returns the eligible worker with the most free slots.
    pub(crate) fn find_free(
        &self,
        job: JobId,
        is_eligible: impl Fn(WorkerId) -> bool,
    ) -> Option<WorkerId> {
        let mut workers = self.order.iter().map(|(_, worker)| *worker);
        workers.find(|worker| is_eligible(*worker) && self.view.may_run(*worker, job))
    }

    /// Returns the worker with the most free slots. If there is none and the unit must not wait,
    /// returns the least loaded worker.
    pub(super) fn find(&self, job: JobId, may_overcommit: bool) -> Option<WorkerId> {
        let free = self.find_free(job, |_| true);
        if free.is_some() || !may_overcommit {
            return free;
        }
        self.find_minimum(job, |usage| usage.share(usage.units + usage.streams + 1))
    }

    /// Returns the worker that would have the fewest streams per slot. It takes no further bulk
    /// work until it has a free slot again.
    pub(crate) fn find_for_stream(&self, job: JobId) -> Option<WorkerId> {
        self.find_minimum(job, |usage| (usage.share(usage.streams + 1), usage.units))
    }

    fn find_minimum<K: Ord>(&self, job: JobId, key: impl Fn(&SlotUsage) -> K) -> Option<WorkerId> {
        let workers = self.by_worker.iter();
        let allowed = workers.filter(|(worker, _)| self.view.may_run(**worker, job));
        Some(*allowed.min_by_key(|(_, usage)| key(usage))?.0)
    }

    /// Occupies a slot of an available worker.
    pub(crate) fn occupy(&mut self, worker: WorkerId, is_stream: bool) {
        let mut usage = self.by_worker[&worker];
        usage.streams += u32::from(is_stream);
        usage.units += u32::from(!is_stream);
        self.set_usage(worker, usage);
    }

    fn set_usage(&mut self, worker: WorkerId, usage: SlotUsage) {
        if let Some(previous) = self.by_worker.insert(worker, usage) {
            self.order.remove(&(Reverse(previous.free()), worker));
            self.free -= previous.free();
        }
        if usage.free() > 0 {
            self.order.insert((Reverse(usage.free()), worker));
            self.free += usage.free();
        }
    }

    /// Returns the lease of a stream whose reassignment would spread the streams more evenly. They
    /// move one at a time, because a moving stream briefly needs its connections twice.
    pub(crate) fn stream_to_move(&self, state: &State) -> Option<Lease> {
        let now = self.view.now;
        let mut best = None;
        for (id, job) in state.active_jobs() {
            let Some((no, task, worker)) = job.running_stream() else {
                continue;
            };
            let age_ms = now.since(task.assigned_at);
            if age_ms < STREAM_START_MS && task.attempts == 0 && job.servers.outage.is_none() {
                return None;
            }
            let Some(usage) = self
                .by_worker
                .get(&worker)
                .filter(|usage| usage.streams > 1)
            else {
                continue;
            };
            let load = usage.share(usage.streams);
            let lease = Lease {
                job: id,
                unit: WorkUnit::Task(no),
                epoch: task.epoch,
            };
            // Any other stream may be in a long transaction or ALTER, which it would have to repeat.
            let is_committing = self.view.following.get(&lease).is_some_and(|seen| {
                let (_, applied) = seen.rates();
                seen.caught_up_since.is_some() || applied.transactions > 0.0
            });
            if age_ms >= REBALANCE_AFTER_MS
                && is_committing
                && self.has_better_worker(state, id, load)
                && state.cutover_owner(id).is_none()
            {
                let lag_ms = self.view.lag_since(id).unwrap_or(u64::MAX);
                best = best.max(Some((load, Reverse(lag_ms), lease)));
            }
        }
        best.map(|(_, _, lease)| lease)
    }

    /// Returns whether the job's stream would go to a settled worker with a lower load than `load`.
    fn has_better_worker(&self, state: &State, job: JobId, load: u64) -> bool {
        self.find_for_stream(job).is_some_and(|worker| {
            let usage = self.by_worker[&worker];
            let age_ms = state
                .worker(worker)
                .map(|worker| self.view.now.since(worker.joined_at));
            usage.share(usage.streams + 1) < load && age_ms >= Some(REBALANCE_AFTER_MS)
        })
    }
}
