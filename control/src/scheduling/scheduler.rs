//! The scheduler, which assigns waiting work units to workers. It is a pure function, assigns
//! nothing further once its output is applied, and takes time proportional to the changes rather
//! than to the size of the state.
//!
//! Cutovers and streams never wait for a slot. Bulk work shares the free slots equally among the
//! jobs, and is never preempted. A queued job may only continue to read the change log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::admission::queued_jobs;
use super::cluster_observations::ClusterView;
use super::failure_detector::WorkerHealth;
use super::parallelism::connection_budget;
use super::worker_slots::WorkerSlots;
use crate::state::{Command, Job, PartitionExtent, Phase, State, Task, TaskStage};
use common::base::id::{JobId, Millis, PartitionNo, TableNo, TaskNo, WorkerId};
use common::base::limits::{COMMANDS_PER_ENTRY_MAX, Limits};
use common::protocol::task::TaskKind;
use common::throttle::{SchedulingLimits, ThrottleClass, throttle_class};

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
    let mut slots = WorkerSlots::count(state, view);
    let queued = queued_jobs(state, view);
    let mut line: BTreeMap<_, _> = state
        .active_jobs()
        .filter(|(_, job)| job.has_assignable_work())
        .filter(|(id, job)| !job.is_backing_off(view.now) || state.is_waited_for(*id))
        .map(|(id, job)| JobScheduler {
            is_queued: queued.contains_key(&id),
            ..JobScheduler::new(state, view, id, job)
        })
        .map(|job| (job.priority(), job))
        .collect();
    while commands.len() < COMMANDS_PER_ENTRY_MAX
        && let Some((_, mut job)) = line.pop_first()
    {
        if let Some(assignment) = job.assign_next(&mut slots, limits) {
            commands.extend(assignment);
            line.insert(job.priority(), job);
        }
    }
    if commands.is_empty() {
        let moved = slots.stream_to_move(state);
        commands.extend(moved.map(|lease| Command::Release { lease }));
    }
    commands
}

/// Returns whether the job runs nothing because no live worker has a free slot.
pub(crate) fn is_waiting_for_slot(state: &State, view: &ClusterView, id: JobId, job: &Job) -> bool {
    if state.slots() == 0 || !job.has_assignable_work() {
        return false;
    }
    let job = JobScheduler::new(state, view, id, job);
    let slots = WorkerSlots::count(state, view);
    let has_worker = slots.find(id, true).is_some();
    has_worker && job.running == 0 && slots.find(id, job.may_overcommit()).is_none()
}

/// Returns whether a job that is not queued can claim a slot that bulk work has borrowed. In a
/// cluster with fewer slots than reservations, initial copies take turns instead.
fn has_reserved_slot(state: &State, id: JobId, job: &Job) -> bool {
    let fits = || state.admitted_jobs().count() <= state.slots() as usize;
    // A cutover waits for the reloads and the verification of its job.
    let is_first_verification = job.verified_cdc_job().is_some_and(|uid| {
        let mut older = state.active_jobs().filter(|(other, _)| *other < id);
        !older.any(|(_, other)| other.verified_cdc_job() == Some(uid))
    });
    let serves_cdc = job.spec.is_reload() || is_first_verification;
    job.spec.is_reverse()
        || (serves_cdc && fits())
        || job.awaits_admission()
        || (state.holds_reservation(id) && (job.phase() >= Phase::Following || fits()))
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

/// The classes of jobs, in the order in which they are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Cutover,
    Stream,
    Bulk,
}

/// Assigns the waiting work of one job, a unit at a time: first its tasks, then its partitions.
struct JobScheduler<'a> {
    id: JobId,
    job: &'a Job,
    view: &'a ClusterView,
    urgency: Urgency,
    is_queued: bool,
    capacity: JobCapacity,
    writers: WriterPolicy,
    /// The number of the job's units that occupy a slot, apart from its stream.
    running: u32,
    /// Whether one unit may run although no slot is free, in place of the job's stream.
    has_reserved_slot: bool,
    /// The worker that is preferred for the first attempt of a write stop's task.
    connected_worker: Option<WorkerId>,
    /// The queue position of the last task that was considered.
    last_task: Option<(u32, TaskNo)>,
    /// Set once all tasks were considered.
    partitions: Option<PartitionQueue<'a>>,
}

impl<'a> JobScheduler<'a> {
    fn new(state: &State, view: &'a ClusterView, id: JobId, job: &'a Job) -> Self {
        let waiting_stream = job
            .units
            .next_waiting_task(None, |_, task| task.kind.is_endless());
        let urgency = if state.is_waited_for(id) {
            Urgency::Cutover
        } else if waiting_stream.is_some() {
            Urgency::Stream
        } else {
            Urgency::Bulk
        };
        let tasks = job.units.leased_tasks().map(|(_, task)| &task.kind);
        let tasks = tasks.filter(|kind| kind.takes_slot() && !kind.is_endless());
        let gate = view.throttles.gate(state, id);
        JobScheduler {
            id,
            job,
            view,
            urgency,
            is_queued: false,
            capacity: JobCapacity::remaining(job, gate, connection_budget(view, id, job)),
            writers: WriterPolicy::for_job(job),
            running: job.units.in_flight() + tasks.count() as u32,
            has_reserved_slot: urgency == Urgency::Cutover || has_reserved_slot(state, id, job),
            connected_worker: state.connected_worker(id),
            last_task: None,
            partitions: None,
        }
    }

    /// Returns the job's place in line. Among equally urgent jobs, the next slot goes to the one
    /// that runs the fewest units, and then to the one that has gone longest without progress.
    fn priority(&self) -> (Urgency, u32, Option<Millis>, JobId) {
        let progress = self.view.progress.get(&self.id);
        let progressed_at = progress.map(|progress| progress.progressed_at);
        (self.urgency, self.running, progressed_at, self.id)
    }

    fn may_overcommit(&self) -> bool {
        self.has_reserved_slot && self.running == 0
    }

    /// Returns the commands that assign one more unit, or `None` if no unit can start.
    fn assign_next(
        &mut self,
        slots: &mut WorkerSlots<'_>,
        limits: &Limits,
    ) -> Option<Vec<Command>> {
        if self.partitions.is_none() {
            if let Some(command) = self.assign_task(slots) {
                return Some(vec![command]);
            }
            if self.is_queued || slots.find(self.id, self.may_overcommit()).is_none() {
                return None;
            }
            self.partitions = Some(PartitionQueue::new(self.job, &self.capacity, limits));
        }
        self.assign_partition(slots)
    }

    fn assign_task(&mut self, slots: &mut WorkerSlots<'_>) -> Option<Command> {
        let job = self.job;
        // Without a slot, the bulk tasks, of which there may be thousands, are not visited.
        let mut has_slot = slots.find(self.id, self.may_overcommit()).is_some();
        loop {
            let (rank, no, task) = job.units.next_waiting_task(self.last_task, |no, task| {
                (has_slot || throttle_class(&task.kind) != ThrottleClass::AsWork)
                    && (!self.is_queued || task.kind.is_background() || task.kind.is_endless())
                    && self.writers.allows(no, task)
                    && self.capacity.admits(&task.kind)
            })?;
            self.last_task = Some((rank, no));
            let (kind, now) = (&task.kind, self.view.now);
            if !matches!(task.stage, TaskStage::Waiting { not_before } if not_before <= now) {
                continue;
            }
            let Some(worker) = self.choose_worker(task, slots) else {
                // Later tasks may fit on workers that do not hold the snapshot.
                has_slot &= kind.reads_snapshot();
                continue;
            };
            if kind.takes_slot() {
                slots.occupy(worker, kind.is_endless());
                self.running += u32::from(!kind.is_endless());
            }
            self.capacity.take_connections(kind.connections());
            self.capacity.take_stream(kind);
            return Some(Command::AssignTask {
                job: self.id,
                task: no,
                worker,
            });
        }
    }

    fn choose_worker(&mut self, task: &Task, slots: &WorkerSlots<'_>) -> Option<WorkerId> {
        let (id, kind, may_overcommit) = (self.id, &task.kind, self.may_overcommit());
        if let Some(worker) = self.job.cutover_worker(task)
            && slots.accepts(worker, id)
        {
            return Some(worker);
        }
        let connected = self.connected_worker.filter(|_| task.attempts == 0);
        let connected =
            connected.and_then(|connected| slots.find_free(id, |worker| worker == connected));
        match (kind.first_member(), self.job.verification.replay_worker) {
            _ if kind.is_endless() => slots.find_for_stream(id),
            _ if kind.reads_snapshot() => self.capacity.take_reader(id, slots, may_overcommit),
            // Writes are blocked, or the change log grows, while these tasks wait.
            (TaskKind::Cutover(_) | TaskKind::Drain(_) | TaskKind::RetainLog(_), _) => {
                connected.or_else(|| slots.find(id, true))
            }
            (TaskKind::Compare { still: true, .. }, _) if connected.is_some() => connected,
            (TaskKind::Compare { .. }, Some((holder, true))) => {
                // Without work of this job to wait for, the holder may never have a free slot.
                match slots.find_free(id, |worker| worker == holder) {
                    None if self.running == 0 => slots.find(id, may_overcommit),
                    found => found,
                }
            }
            _ => slots.find(id, may_overcommit),
        }
    }

    fn assign_partition(&mut self, slots: &mut WorkerSlots<'_>) -> Option<Vec<Command>> {
        let (id, job, may_overcommit) = (self.id, self.job, self.may_overcommit());
        let queue = self.partitions.as_mut().filter(|queue| queue.budget > 0)?;
        let (partition, extent) = queue.pop(job, self.view.now)?;
        let worker = self.capacity.take_reader(id, slots, may_overcommit)?;
        let is_serial = single_writer_table(job, partition).is_some();
        let usable = slots
            .free
            .clamp(1, if is_serial { 1 } else { queue.budget });
        let pace = self.view.paces.get(&id).copied();
        let pace = pace.into_iter().chain(self.capacity.throttle.pace).min();
        let mut commands = Vec::new();
        if let Some(extent) = extent
            && let Some(kept) = job.buckets_to_keep(extent, pace, (queue.waiting, usable))
        {
            commands.push(Command::CutPartition {
                job: id,
                partition,
                kept,
            });
            if !is_serial {
                let remainder = Some(extent.remainder(kept));
                queue.cut_off.push_back((queue.next, remainder));
            }
            queue.next.0 += 1;
            queue.waiting += 1;
        }
        commands.push(Command::AssignPartition {
            job: id,
            partition,
            worker,
        });
        queue.waiting -= 1;
        queue.budget -= 1;
        slots.occupy(worker, false);
        self.running += 1;
        Some(commands)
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
    throttle: SchedulingLimits,
    /// In snapshot mode: the workers that can read, and how many more reads each can serve.
    holders: Option<BTreeMap<WorkerId, u32>>,
}

impl JobCapacity {
    fn remaining(job: &Job, throttle: SchedulingLimits, budget: [u32; 2]) -> JobCapacity {
        let parallel = job.spec.parallel;
        let partitions = job.units.in_flight();
        let mut capacity = JobCapacity {
            source: parallel.max_source_connections.unwrap_or(u32::MAX),
            target: parallel.max_target_connections.unwrap_or(u32::MAX),
            streams: throttle.streams.saturating_sub(partitions),
            budget: budget.map(|units| units.saturating_sub(partitions)),
            throttle,
            holders: job.snapshot_capacity(),
        };
        capacity.take_connections((partitions, partitions));
        for (_, task) in job.units.leased_tasks() {
            capacity.take_connections(task.kind.connections());
            capacity.take_stream(&task.kind);
        }
        capacity
    }

    /// Chooses a worker that can read the job's source, and takes one of its snapshot's reads.
    fn take_reader(
        &mut self,
        job: JobId,
        slots: &WorkerSlots<'_>,
        may_overcommit: bool,
    ) -> Option<WorkerId> {
        let Some(holders) = &mut self.holders else {
            return slots.find(job, may_overcommit);
        };
        let worker = slots.find_free(job, |worker| {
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
        self.throttle.lets(kind)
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
        if !single || job.spec.only_reads() {
            return WriterPolicy::Unrestricted;
        }
        let writes = |task: &Task| !task.kind.is_reading();
        // During a cutover's final sync, CDC keeps running but has nothing left to apply.
        let is_idle = |task: &Task| job.syncs.is_running() && task.kind.is_endless();
        if job
            .units
            .leased_tasks()
            .any(|(_, task)| writes(task) && !is_idle(task))
        {
            return WriterPolicy::SingleWriter(None);
        }
        let first = job.units.next_waiting_task(None, |_, task| writes(task));
        WriterPolicy::SingleWriter(first.map(|(_, no, _)| no))
    }

    fn allows(&self, no: TaskNo, task: &Task) -> bool {
        match self {
            WriterPolicy::Unrestricted => true,
            WriterPolicy::SingleWriter(next) => task.kind.is_reading() || *next == Some(no),
        }
    }
}

/// The waiting partitions of a job, in the order of their assignment.
struct PartitionQueue<'a> {
    unvisited: Box<dyn Iterator<Item = &'a (Millis, u32, PartitionNo)> + 'a>,
    /// Partitions split off in this call, which can be assigned immediately because their numbers
    /// and extents are known.
    cut_off: VecDeque<(PartitionNo, Option<PartitionExtent>)>,
    /// The number of the next partition that is split off.
    next: PartitionNo,
    /// The single-writer tables that are being loaded.
    locked: BTreeSet<TableNo>,
    waiting: u32,
    /// The number of additional partitions that may start.
    budget: u32,
}

impl<'a> PartitionQueue<'a> {
    fn new(job: &'a Job, capacity: &JobCapacity, limits: &Limits) -> Self {
        let is_copying = job.has_waiting_partitions() && job.allows_copying();
        let plan = job.plan.as_ref().filter(|_| is_copying);
        let writers = plan.map_or(0, |plan| plan.target.writers_max);
        let budget = limits.partitions_in_flight_max.min(writers);
        let budget = budget.saturating_sub(job.units.in_flight());
        let budget = budget.min(capacity.source).min(capacity.target);
        let budget = budget.min(capacity.budget[0]).min(capacity.budget[1]);
        let leased = job.units.index().by_worker.values().flatten();
        PartitionQueue {
            unvisited: Box::new(job.units.index().waiting.iter()),
            cut_off: VecDeque::new(),
            next: PartitionNo(job.units.partitions().len() as u32),
            locked: leased
                .filter_map(|no| single_writer_table(job, *no))
                .collect(),
            waiting: job.units.index().waiting.size() as u32,
            budget: budget.min(capacity.streams).min(capacity.snapshot_reads()),
        }
    }

    fn pop(&mut self, job: &Job, now: Millis) -> Option<(PartitionNo, Option<PartitionExtent>)> {
        let unvisited = self.unvisited.by_ref();
        let mut due = unvisited.take_while(|(not_before, _, _)| *not_before <= now);
        let unlocked = due.find(|(_, _, no)| {
            !awaits_other_table(job, *no)
                && single_writer_table(job, *no).is_none_or(|table| self.locked.insert(table))
        });
        match unlocked {
            Some((_, _, no)) => Some((*no, job.splittable_extent(*no))),
            None => self.cut_off.pop_front(),
        }
    }
}

/// Returns whether a table that must be copied before the partition's table is incomplete.
fn awaits_other_table(job: &Job, partition: PartitionNo) -> bool {
    let table = job.plan.as_ref().zip(job.units.table_of(partition));
    let earlier = table.and_then(|(plan, no)| plan.strategy.copied_after.get(&no));
    earlier.into_iter().flatten().any(|no| {
        let totals = job.totals.get(no.0 as usize);
        totals.is_some_and(|totals| totals.committed < totals.partitions)
    })
}

/// Returns the partition's table if only one transaction at a time can load it. A transaction that
/// adds a chunk to a hypertable keeps all others from adding one until it commits.
fn single_writer_table(job: &Job, partition: PartitionNo) -> Option<TableNo> {
    let plan = job
        .plan
        .as_ref()
        .filter(|plan| plan.target.archive.is_none())?;
    job.units
        .table_of(partition)
        .filter(|table| plan.table(*table).target.is_hypertable())
}
