//! The scheduler, which assigns waiting work units to workers. It is a pure function, returns no
//! further commands once its output is applied, and takes time proportional to the changes rather
//! than to the size of the state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::cluster_observations::ClusterView;
use super::failure_detector::WorkerHealth;
use super::parallelism::connection_budget;
use crate::base::id::{JobId, Millis, PartitionNo, TableNo, TaskNo, WorkerId};
use crate::base::limits::{COMMANDS_PER_ENTRY_MAX, Limits};
use crate::protocol::task::TaskKind;
use crate::state::{Command, Ending, Intent, Job, Phase, State, Task, TaskStage};
use crate::throttle::{SchedulingLimits, ThrottleClass, throttle_class};

/// Returns the commands that remove lost workers, drain stopping ones, and assign work to free
/// slots.
pub fn schedule(state: &State, view: &ClusterView, limits: &Limits) -> Vec<Command> {
    let mut commands = worker_health_commands(state, view);
    commands.extend(
        state
            .leases_before_retries(view.now)
            .map(|lease| Command::Release { lease }),
    );
    if !commands.is_empty() {
        // A lost worker's units become available only after its loss is in the Raft log.
        return commands;
    }
    let mut free = FreeSlots::count(state, view);
    // Jobs on which a cutover is waiting are scheduled first, even if no slot is free.
    let (first, others): (Vec<_>, Vec<_>) = state
        .active_jobs()
        .partition(|(id, _)| state.is_waited_for(*id));
    let waited_for = first.len();
    for (at, (id, job)) in first.into_iter().chain(others).enumerate() {
        let full = free.is_empty() && at >= waited_for;
        if full || commands.len() >= COMMANDS_PER_ENTRY_MAX {
            break;
        }
        let is_backing_off =
            { job.current_outage(view.now) }.is_some_and(|it| it.retry_at > view.now);
        if is_backing_off && at >= waited_for {
            continue;
        }
        let admission = view.throttles.gate(state, id);
        let mut capacity = JobCapacity::remaining(job, admission, connection_budget(view, id, job));
        assign_tasks(id, job, view, &mut capacity, &mut free, &mut commands);
        assign_partitions(id, job, view, limits, capacity, &mut free, &mut commands);
    }
    commands
}

/// Returns whether the job runs nothing, or does not run CDC, because no live worker has a free
/// slot.
pub(crate) fn is_waiting_for_slot(state: &State, view: &ClusterView, job: &Job) -> bool {
    if state.slots() == 0 || (job.intent == Intent::Pause && job.ending.is_none()) {
        return false;
    }
    let is_running =
        job.in_flight() > 0 || job.leased_tasks().any(|(_, task)| task.kind.takes_slot());
    let waits_for_cdc = job.phase == Phase::Following
        && job.waiting_tasks().any(|(_, task)| task.kind.is_endless());
    let has_waiting_work = job.has_waiting_partitions() || job.waiting_tasks().next().is_some();
    (waits_for_cdc || (has_waiting_work && !is_running))
        && FreeSlots::count(state, view).take(waits_for_cdc).is_none()
}

fn worker_health_commands(state: &State, view: &ClusterView) -> Vec<Command> {
    let mut commands = Vec::new();
    for (worker, record) in state.workers() {
        let Some(seen) = view.workers.get(&worker) else {
            continue;
        };
        if seen.health == WorkerHealth::Lost {
            let reason = "no heartbeat or reconnection within the timeout".to_owned();
            commands.push(Command::LoseWorker { worker, reason });
        } else if seen.draining && !record.draining {
            commands.push(Command::DrainWorker {
                worker,
                drain: true,
            });
        }
    }
    commands
}

fn assign_tasks(
    id: JobId,
    job: &Job,
    view: &ClusterView,
    capacity: &mut JobCapacity,
    free: &mut FreeSlots,
    commands: &mut Vec<Command>,
) {
    let ending = matches!(
        job.ending,
        Some(Ending::Cancelled | Ending::Failed | Ending::Completed)
    );
    if job.intent != Intent::Run && !ending {
        return;
    }
    let policy = WriterPolicy::for_job(job);
    let mut after = None;
    while commands.len() < COMMANDS_PER_ENTRY_MAX {
        let next = job.next_waiting_task(after, |no, task| {
            policy.allows(no, task) && capacity.admits(&task.kind)
        });
        let Some((rank, no, task)) = next else { return };
        after = Some((rank, no));
        let TaskStage::Waiting { not_before } = task.stage else {
            continue;
        };
        if not_before > view.now {
            continue;
        }
        let endless = task.kind.is_endless();
        let is_pinned = task.kind.reads_snapshot() && capacity.holders.is_some();
        let worker = if is_pinned {
            capacity.take_reader(free)
        } else if let Some((holder, true)) = job.replay_worker
            && matches!(task.kind.first_member(), TaskKind::Compare { .. })
        {
            // Without work of this job to wait for, the holder may never have a free slot.
            let may_wait = job.leased_tasks().next().is_some()
                || matches!(commands.last(), Some(Command::AssignTask { job, .. }) if *job == id);
            match free.take_among(false, |worker| worker == holder) {
                None if !may_wait => free.take(false),
                found => found,
            }
        } else if task.kind.is_background() {
            free.order.last().map(|(_, worker)| worker.0)
        } else {
            free.take(endless)
        };
        let Some(worker) = worker.or_else(|| free.overcommit(&task.kind)) else {
            // A later task may still fit, even though this one does not.
            if endless || job.is_cutting_over() || (is_pinned && !free.is_empty()) {
                continue;
            } else {
                return;
            }
        };
        capacity.take_connections(task.kind.connections());
        capacity.take_stream(&task.kind);
        commands.push(Command::AssignTask {
            job: id,
            task: no,
            worker,
        });
    }
}

/// A job's remaining capacity: source and target connections, and the streams that throttling
/// allows.
#[derive(Clone, Debug)]
struct JobCapacity {
    source: u32,
    target: u32,
    /// The number of additional partitions, or similarly throttled tasks, that may start.
    streams: u32,
    /// The number of those that the connection budgets of the source and the target allow.
    budget: [u32; 2],
    admission: SchedulingLimits,
    /// In snapshot mode: the workers that can read, and how many more reads each can serve.
    holders: Option<BTreeMap<WorkerId, u32>>,
}

impl JobCapacity {
    fn remaining(job: &Job, admission: SchedulingLimits, budget: [u32; 2]) -> JobCapacity {
        let parallel = job.spec.parallel;
        let partitions = job.in_flight();
        let mut capacity = JobCapacity {
            source: parallel.max_source_connections.unwrap_or(u32::MAX),
            target: parallel.max_target_connections.unwrap_or(u32::MAX),
            streams: admission.streams.saturating_sub(partitions),
            budget: budget.map(|units| units.saturating_sub(partitions)),
            admission,
            holders: job.snapshot_capacity(),
        };
        capacity.take_connections((partitions, partitions));
        for (_, task) in job.leased_tasks() {
            capacity.take_connections(task.kind.connections());
            capacity.take_stream(&task.kind);
        }
        capacity
    }

    /// Takes a slot of a worker that can read the job's source.
    fn take_reader(&mut self, free: &mut FreeSlots) -> Option<WorkerId> {
        let Some(holders) = &mut self.holders else {
            return free.take(false);
        };
        let worker = free.take_among(false, |worker| {
            holders.get(&worker).is_some_and(|reads| *reads > 0)
        })?;
        *holders.get_mut(&worker)? -= 1;
        Some(worker)
    }

    /// Returns the number of additional reads that the snapshot can serve.
    fn snapshot_reads(&self) -> u32 {
        let sum = |holders: &BTreeMap<WorkerId, u32>| {
            holders.values().copied().fold(0, u32::saturating_add)
        };
        self.holders.as_ref().map_or(u32::MAX, sum)
    }

    /// Returns whether a task may start. The result must depend only on its `TaskDemand`.
    fn admits(&self, kind: &TaskKind) -> bool {
        let (source, target) = kind.connections();
        let is_in_budget = self.budget[0] >= source.min(1) && self.budget[1] >= target.min(1);
        self.admission.lets(kind)
            && self.has_connections((source, target))
            && (!kind.reads_snapshot() || self.snapshot_reads() > 0)
            && ((self.streams > 0 && is_in_budget) || throttle_class(kind) != ThrottleClass::AsWork)
    }

    fn take_stream(&mut self, kind: &TaskKind) {
        if throttle_class(kind) == ThrottleClass::AsWork {
            self.streams = self.streams.saturating_sub(1);
            let (source, target) = kind.connections();
            self.budget[0] = self.budget[0].saturating_sub(source.min(1));
            self.budget[1] = self.budget[1].saturating_sub(target.min(1));
        }
    }

    fn has_connections(&self, (source, target): (u32, u32)) -> bool {
        self.source >= source && self.target >= target
    }

    fn take_connections(&mut self, (source, target): (u32, u32)) {
        self.source = self.source.saturating_sub(source);
        self.target = self.target.saturating_sub(target);
    }
}

/// The restriction on concurrent writing tasks. On a single-writer target (SQLite) they run one at
/// a time, since they would only wait for each other's lock.
enum WriterPolicy {
    Unrestricted,
    /// Only this writing task may start; `None` while another one is running.
    SingleWriter(Option<TaskNo>),
}

impl WriterPolicy {
    fn for_job(job: &Job) -> WriterPolicy {
        let single = { job.plan.as_ref() }.is_some_and(|plan| plan.target.writers_max == 1);
        if !single || job.only_reads() {
            return WriterPolicy::Unrestricted;
        }
        let writes = |task: &Task| !task.kind.is_reading();
        // During a cutover's final sync, CDC keeps running but has nothing left to apply.
        let is_idle = |task: &Task| job.is_resyncing() && task.kind.is_endless();
        if job
            .leased_tasks()
            .any(|(_, task)| writes(task) && !is_idle(task))
        {
            return WriterPolicy::SingleWriter(None);
        }
        let first = job.next_waiting_task(None, |_, task| writes(task));
        WriterPolicy::SingleWriter(first.map(|(_, no, _)| no))
    }

    fn allows(&self, no: TaskNo, task: &Task) -> bool {
        match self {
            WriterPolicy::Unrestricted => true,
            WriterPolicy::SingleWriter(next) => task.kind.is_reading() || *next == Some(no),
        }
    }
}

fn assign_partitions(
    id: JobId,
    job: &Job,
    view: &ClusterView,
    limits: &Limits,
    mut connections: JobCapacity,
    free: &mut FreeSlots,
    commands: &mut Vec<Command>,
) {
    if job.phase != Phase::Copying || job.ending.is_some() || job.intent != Intent::Run {
        return;
    }
    let Some(plan) = job.plan.as_ref().filter(|_| job.allows_copying()) else {
        return;
    };
    let budget = limits.partitions_in_flight_max.min(plan.target.writers_max);
    let budget = budget.saturating_sub(job.in_flight());
    let budget = budget.min(connections.source).min(connections.target);
    let budget = budget.min(connections.budget[0]).min(connections.budget[1]);
    let budget = budget.min(connections.streams);
    let mut budget = budget.min(connections.snapshot_reads());
    let mut waiting = job.index.waiting.len() as u32;
    let pace = view.paces.get(&id).copied();
    let pace = pace.into_iter().chain(connections.admission.pace).min();
    let due = |(not_before, _, _): &&(Millis, u32, PartitionNo)| *not_before <= view.now;
    let mut due = job.index.waiting.iter().take_while(due);
    // Partitions split off in this call can be assigned immediately, because their numbers and
    // extents are known.
    let mut cut_off = VecDeque::new();
    let mut next = PartitionNo(job.partitions().len() as u32);
    let leased = job.index.by_worker.values().flatten();
    let mut locked = BTreeSet::from_iter(leased.filter_map(|no| single_writer_table(job, *no)));
    while budget > 0 && commands.len() < COMMANDS_PER_ENTRY_MAX {
        let unlocked = due.find(|(_, _, no)| {
            single_writer_table(job, *no).is_none_or(|table| locked.insert(table))
        });
        let found = match unlocked {
            Some((_, _, no)) => Some((*no, job.splittable_extent(*no))),
            None => cut_off.pop_front(),
        };
        let Some((no, extent)) = found else { return };
        let is_serial = single_writer_table(job, no).is_some();
        let slots = if is_serial { 1 } else { free.total.min(budget) };
        let Some(worker) = connections.take_reader(free) else {
            return;
        };
        let keep = |extent| job.buckets_to_keep(extent, pace, (waiting, slots));
        if let Some(extent) = extent
            && let Some(kept) = keep(extent)
        {
            commands.push(Command::CutPartition {
                job: id,
                partition: no,
                kept,
            });
            if !is_serial {
                cut_off.push_back((next, Some(extent.remainder(kept))));
            }
            next.0 += 1;
            waiting += 1;
        }
        commands.push(Command::AssignPartition {
            job: id,
            partition: no,
            worker,
        });
        waiting -= 1;
        budget -= 1;
    }
}

/// Returns the partition's table if only one transaction at a time can load it. A transaction that
/// adds a chunk to a hypertable keeps all others from adding one until it commits.
fn single_writer_table(job: &Job, partition: PartitionNo) -> Option<TableNo> {
    let plan = job
        .plan
        .as_ref()
        .filter(|plan| plan.target.archive.is_none())?;
    job.table_of(partition)
        .filter(|table| plan.table(*table).target.is_hypertable())
}

/// The free slots of live workers. The worker with the most free slots gets the next unit; ties go
/// to the lower id.
struct FreeSlots {
    by_worker: BTreeMap<WorkerId, SlotUsage>,
    /// Workers ordered by (free slots, reversed id), so that the last entry is the best choice.
    order: BTreeSet<(u32, std::cmp::Reverse<WorkerId>)>,
    /// Total number of free slots.
    total: u32,
}

/// The slot usage of one worker.
#[derive(Clone, Copy, Debug)]
struct SlotUsage {
    slots: u32,
    /// Number of work units that finish by themselves.
    units: u32,
    /// Number of continuous tasks, such as CDC, which run until they are stopped.
    continuous: u32,
}

impl SlotUsage {
    /// Returns the number of free slots. Continuous tasks always leave one slot free; otherwise a
    /// few CDC jobs could block all copying on a small cluster.
    fn free(&self) -> u32 {
        let endless = self.continuous.min(self.slots.saturating_sub(1));
        self.slots.saturating_sub(self.units + endless)
    }

    fn can_accept(&self, endless: bool) -> bool {
        self.free() > 0 && (!endless || self.continuous < self.slots)
    }
}

impl FreeSlots {
    fn count(state: &State, view: &ClusterView) -> FreeSlots {
        let mut by_worker = BTreeMap::new();
        for (worker, record) in state.workers() {
            let live = view
                .workers
                .get(&worker)
                .is_some_and(|w| w.health == WorkerHealth::Live);
            if live && !record.draining {
                let load = SlotUsage {
                    slots: record.hello.slots,
                    units: 0,
                    continuous: 0,
                };
                by_worker.insert(worker, load);
            }
        }
        for (_, job) in state.active_jobs() {
            for (worker, load) in &mut by_worker {
                let held = job.index.by_worker.get(worker);
                load.units += held.map_or(0, |set| set.len() as u32);
                for kind in job.tasks_in_slots(*worker) {
                    if kind.is_endless() {
                        load.continuous += 1
                    } else {
                        load.units += 1
                    }
                }
            }
        }
        let order: BTreeSet<_> = by_worker
            .iter()
            .filter(|(_, load)| load.free() > 0)
            .map(|(worker, load)| (load.free(), std::cmp::Reverse(*worker)))
            .collect();
        let total = order.iter().map(|(free, _)| free).sum();
        FreeSlots {
            by_worker,
            order,
            total,
        }
    }

    fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Assigns a cutover task even though no slot is free. Such tasks are short and writes are
    /// blocked until they finish, so they must not wait for other jobs.
    fn overcommit(&mut self, kind: &TaskKind) -> Option<WorkerId> {
        if !matches!(kind, TaskKind::Cutover(_) | TaskKind::Drain(_)) {
            return None;
        }
        let loads = self.by_worker.iter_mut();
        let (worker, load) = loads.min_by_key(|(_, load)| load.units)?;
        load.units += 1;
        Some(*worker)
    }

    fn take(&mut self, endless: bool) -> Option<WorkerId> {
        self.take_among(endless, |_| true)
    }

    fn take_among(
        &mut self,
        endless: bool,
        is_eligible: impl Fn(WorkerId) -> bool,
    ) -> Option<WorkerId> {
        let fits = |(_, worker): &&(u32, std::cmp::Reverse<WorkerId>)| {
            let load = self.by_worker.get(&worker.0);
            is_eligible(worker.0) && load.is_some_and(|load| load.can_accept(endless))
        };
        let entry = *self.order.iter().rev().find(fits)?;
        self.order.remove(&entry);
        let std::cmp::Reverse(worker) = entry.1;
        let load = self.by_worker.get_mut(&worker)?;
        if endless {
            load.continuous += 1
        } else {
            load.units += 1
        }
        self.total -= entry.0 - load.free();
        if load.free() > 0 {
            self.order.insert((load.free(), std::cmp::Reverse(worker)));
        }
        Some(worker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cutover::{CutoverOperation, CutoverTask, Side, VerificationCoverage};

    #[test]
    fn cutover_tasks_run_on_a_full_cluster() {
        let load = SlotUsage {
            slots: 1,
            units: 1,
            continuous: 0,
        };
        let mut free = FreeSlots {
            by_worker: BTreeMap::from([(WorkerId(1), load)]),
            order: BTreeSet::new(),
            total: 0,
        };
        let open = TaskKind::Cutover(Box::new(CutoverTask {
            round: 1,
            to: Side::Target,
            act: CutoverOperation::Open { side: Side::Source },
            dry_run: false,
            held: false,
            proven: VerificationCoverage::Never,
            is_first: true,
            mirrored: false,
            without_reverse: false,
            dropped: Default::default(),
        }));
        assert_eq!(free.take(false), None);
        assert_eq!(free.overcommit(&TaskKind::Objects), None);
        assert_eq!(free.overcommit(&open), Some(WorkerId(1)));
    }
}
