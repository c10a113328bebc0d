//! Tracks the workers that hold a job's snapshot. The snapshot exists as long as one of them does.
//!
//! Import and Hold tasks belong to one worker: the state leases them itself, they take no slot, and
//! they are dropped rather than reassigned.

use std::collections::BTreeMap;

use crate::state::copy::snapshot_state::SnapshotStep;
use crate::state::{Applied, EventKind, Intent, Job, PartitionStage, Rejected, State, TaskStage};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, Millis, PartitionNo, TableNo, TaskNo, WorkerId};
use common::base::limits;
use common::plan::PartitionSpec;
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::snapshot_task::{OpenSnapshotRequest, OpenedSnapshot, SnapshotTask};
use common::protocol::task::TaskKind;

impl State {
    /// Removes holders that are lost or should release the snapshot, and asks further workers to
    /// import it.
    pub(super) fn update_holders(&mut self, id: JobId) {
        let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|job| job.copy.snapshot.is_open())
        else {
            return;
        };
        for (worker, no) in job.copy.snapshot.members.clone() {
            let task = &job.units[no];
            let is_leased = matches!(task.stage, TaskStage::Leased { .. });
            if !is_leased && matches!(task.kind.snapshot(), Some(SnapshotTask::Import(_))) {
                job.copy.snapshot.declined.insert(worker);
            }
            // An open snapshot holds back vacuum or purge, so a paused job does not keep one.
            let is_leaving = job.intent != Intent::Run
                || self
                    .workers
                    .get(&worker)
                    .is_none_or(|record| record.draining);
            if !is_leased || (is_leaving && job.snapshot_reads_of(worker) == 0) {
                job.remove_holder(worker);
            }
        }
        if job.holders().next().is_none() {
            return job.close_snapshot();
        }
        let mut spare = job.spare_sessions();
        for (worker, record) in &self.workers {
            if spare == 0 {
                break;
            }
            let was_invited = job.copy.snapshot.members.contains_key(worker)
                || job.copy.snapshot.declined.contains(worker);
            if record.draining || was_invited {
                continue;
            }
            let request = job.open_request(spare.min(record.hello.slots));
            let no = TaskNo(job.units.task_list().len() as u32);
            job.add_snapshot_task(SnapshotTask::Import(request));
            job.lease_to_member(no, *worker, self.now);
            spare = job.spare_sessions();
        }
    }

    /// Turns a finished Take or Import task into a Hold task of the same worker.
    pub(crate) fn record_opened(
        &mut self,
        id: JobId,
        no: TaskNo,
        opened: OpenedSnapshot,
        ddl_baseline: Option<String>,
    ) -> Result<Applied, Rejected> {
        let now = self.now;
        let job = self.job_mut(id)?;
        let task = &job.units[no];
        let done = EventKind::TaskDone {
            task: no,
            kind: task.kind.name().to_owned(),
            epoch: task.epoch,
        };
        let (worker, is_new) = match (&task.stage, task.kind.snapshot()) {
            (TaskStage::Leased { worker }, Some(SnapshotTask::Take(_))) => (*worker, true),
            (TaskStage::Leased { worker }, Some(SnapshotTask::Import(_))) => (*worker, false),
            _ => {
                return Err(Rejected::WrongState(format!(
                    "task {no} does not open a snapshot"
                )));
            }
        };
        job.copy.snapshot.ddl_baseline = job.copy.snapshot.ddl_baseline.take().or(ddl_baseline);
        if is_new {
            let may_miss_writes = opened.mark.is_none() || job.has_copied_untracked_table();
            let snapshot = &mut job.copy.snapshot;
            snapshot.needs_recheck |= may_miss_writes || opened.mark != snapshot.mark;
            snapshot.mark.clone_from(&opened.mark);
            snapshot.taken_at = now;
            snapshot.step = SnapshotStep::Importing;
        }
        let hold = TaskKind::Snapshot(Box::new(SnapshotTask::Hold(opened)));
        job.units.set_task_kind(no, hold);
        job.units.record_last_failure(WorkUnit::Task(no), None);
        job.lease_to_member(no, worker, now);
        self.log(Some(id), done);
        Ok(Applied::Done)
    }
}

impl Job {
    /// Returns whether the target may have rows of a table that the source's write counters omit.
    fn has_copied_untracked_table(&self) -> bool {
        let is_untracked = self.plan.iter().any(|plan| {
            let source = plan.source.engine.dialect();
            plan.tables.iter().any(|table| !source.marks(&table.source))
        });
        is_untracked && self.copy.snapshot.mark.is_some()
    }

    /// Returns the number of additional reads that each holder can serve, or `None` if any worker
    /// can read the source.
    pub(crate) fn snapshot_capacity(&self) -> Option<BTreeMap<WorkerId, u32>> {
        let free = |(worker, opened): (WorkerId, &OpenedSnapshot)| match opened.export {
            Some(_) => (worker, u32::MAX),
            None => (
                worker,
                opened
                    .sessions
                    .saturating_sub(self.snapshot_reads_of(worker)),
            ),
        };
        self.needs_holders()
            .then(|| self.holders().map(free).collect())
    }

    /// Refuses a read for a worker that does not hold the job's snapshot.
    pub(crate) fn check_holds_snapshot(&self, worker: WorkerId) -> Result<(), Rejected> {
        if self.needs_holders() && self.held_by(worker).is_none() {
            return Err(Rejected::WrongState(format!(
                "{worker} does not hold the snapshot"
            )));
        }
        Ok(())
    }

    /// Returns the lease's worker if this failure means that the worker has lost the snapshot.
    pub(crate) fn failed_holder(&self, lease: Lease, failure: &Failure) -> Option<WorkerId> {
        let (worker, is_member) = match lease.unit {
            WorkUnit::Partition(no) => (self.units.partition(no)?.stage.worker()?, false),
            WorkUnit::Task(no) => {
                match self.units.task(no).map(|task| (&task.stage, &task.kind))? {
                    (TaskStage::Leased { worker }, kind) => (*worker, !kind.takes_slot()),
                    _ => return None,
                }
            }
        };
        let is_lost = is_member || failure.code == Code::SnapshotLost;
        (is_lost && self.held_by(worker).is_some()).then_some(worker)
    }

    /// Handles a failure found by [`Job::failed_holder`]. One that names a table invalidates the snapshot on all
    /// workers. Returns whether the job has lost too many snapshots to continue.
    pub(crate) fn lose_holder(
        &mut self,
        worker: WorkerId,
        unit: WorkUnit,
        failure: &Failure,
    ) -> bool {
        // A Hold task names a table only if it has yielded the table's lock, which is not an error.
        let hold = self.copy.snapshot.members.get(&worker).copied();
        let has_yielded = failure.table.is_some() && hold.map(WorkUnit::Task) == Some(unit);
        let mut tables = self.plan.iter().flat_map(|plan| &plan.tables);
        let table = failure
            .table
            .as_ref()
            .and_then(|name| tables.position(|table| table.source.full_name() == *name));
        self.copy
            .snapshot
            .protected
            .extend(table.map(|at| TableNo(at as u32)));
        self.remove_holder(worker);
        if table.is_some() || self.holders().next().is_none() {
            self.copy.snapshot.failures = self
                .copy
                .snapshot
                .failures
                .saturating_add(u16::from(!has_yielded));
            self.close_snapshot();
        }
        self.copy.snapshot.failures >= limits::ATTEMPTS_MAX
    }

    /// Revokes all work that holds or reads the snapshot, so that no late result is attributed to
    /// the next snapshot.
    pub(super) fn close_snapshot(&mut self) {
        for no in self.units.index().tasks.iter().collect::<Vec<_>>() {
            let kind = &self.units[no].kind;
            let is_take = matches!(kind.snapshot(), Some(SnapshotTask::Take(_)));
            let is_holder = !kind.takes_slot() && !kind.is_background();
            if is_take || is_holder || kind.reads_snapshot() {
                self.units.set_task_stage(no, TaskStage::Dropped);
            }
        }
        let in_flight: Vec<PartitionNo> = self
            .units
            .index()
            .by_worker
            .values()
            .flatten()
            .copied()
            .collect();
        for no in in_flight {
            if self.partition_reads_snapshot(no)
                && matches!(self.units[no].stage, PartitionStage::Leased { .. })
            {
                self.units.unassign_partition(no, Millis(0));
            }
        }
        self.copy.snapshot.members.clear();
        self.copy.snapshot.step = SnapshotStep::Closed;
    }

    pub(super) fn open_request(&self, sessions: u32) -> OpenSnapshotRequest {
        OpenSnapshotRequest {
            sessions,
            mark: self.copy.snapshot.mark.clone(),
            exports: self
                .holders()
                .filter_map(|(_, opened)| opened.export.clone())
                .collect(),
            protected: self.copy.snapshot.protected.clone(),
        }
    }

    /// Returns whether holders store the table's partitions, which must then keep their ranges.
    pub(crate) fn is_protected(&self, table: TableNo) -> bool {
        self.copy.snapshot.protected.contains(&table)
    }

    /// Returns the partitions of the protected tables that a worker can store, smallest table first.
    pub(crate) fn protected_partitions(&self) -> Vec<PartitionSpec> {
        let mut partitions = Vec::new();
        let Some(plan) = &self.plan else {
            return partitions;
        };
        let with_size = |no: &TableNo| (plan.table(*no).source.bytes_estimate, *no);
        let mut tables = Vec::from_iter(self.copy.snapshot.protected.iter().map(with_size));
        tables.sort_unstable();
        let (mut bytes, mut ranges) = (0, 0);
        for (size, table) in tables {
            let layout = (0u32..)
                .map(PartitionNo)
                .zip(self.units.index().layout.iter());
            let own = layout.filter(|(_, (no, ..))| *no == table);
            let specs = Vec::from_iter(own.filter_map(|(no, _)| self.partition_spec(no)));
            bytes = size.saturating_add(bytes);
            ranges += specs.iter().map(|spec| spec.ranges.len()).sum::<usize>();
            if bytes > limits::READ_AHEAD_BYTES_MAX || ranges > limits::READ_AHEAD_RANGES_MAX {
                break;
            }
            partitions.extend(specs);
        }
        partitions
    }

    /// Returns the maximum number of sessions that all holders together may keep open.
    pub(super) fn session_budget(&self) -> u32 {
        let writers = self.plan.as_ref().map_or(0, |plan| plan.target.writers_max);
        let allowed = self.spec.parallel.max_source_connections;
        let available = self
            .plan
            .as_ref()
            .and_then(|plan| plan.strategy.snapshot_sessions_max);
        writers
            .max(limits::SNAPSHOT_SESSIONS_MIN)
            .min(available.unwrap_or(u32::MAX))
            .min(allowed.unwrap_or(u32::MAX))
    }

    /// Returns the number of sessions that additional workers may open.
    fn spare_sessions(&self) -> u32 {
        let is_exported = self.holders().any(|(_, opened)| opened.export.is_some());
        if self.intent != Intent::Run || (!is_exported && self.copy.snapshot.mark.is_none()) {
            return 0;
        }
        let sessions = |no: &TaskNo| match self.units[*no].kind.snapshot() {
            Some(SnapshotTask::Import(request)) if !is_exported => request.sessions,
            Some(SnapshotTask::Hold(opened)) if !is_exported => opened.sessions,
            _ => 1,
        };
        let open = self.copy.snapshot.members.values().map(sessions);
        open.fold(self.session_budget(), u32::saturating_sub)
    }

    fn holders(&self) -> impl Iterator<Item = (WorkerId, &OpenedSnapshot)> {
        self.copy
            .snapshot
            .members
            .keys()
            .filter_map(|worker| Some((*worker, self.held_by(*worker)?)))
    }

    fn held_by(&self, worker: WorkerId) -> Option<&OpenedSnapshot> {
        let task = self.units.task(*self.copy.snapshot.members.get(&worker)?)?;
        match (&task.stage, task.kind.snapshot()?) {
            (TaskStage::Leased { .. }, SnapshotTask::Hold(opened)) => Some(opened),
            _ => None,
        }
    }

    fn snapshot_reads_of(&self, worker: WorkerId) -> u32 {
        let partitions = self
            .units
            .partitions_of_worker(worker)
            .map(|(no, _)| &self.units[no]);
        let copies =
            partitions.filter(|partition| matches!(partition.stage, PartitionStage::Leased { .. }));
        let tasks = self
            .units
            .tasks_of_worker(worker)
            .map(|(no, _)| &self.units[no]);
        (copies.count() + tasks.filter(|task| task.kind.reads_snapshot()).count()) as u32
    }

    fn lease_to_member(&mut self, no: TaskNo, worker: WorkerId, now: Millis) {
        self.units.lease_task(no, worker, now);
        self.copy.snapshot.members.insert(worker, no);
    }

    fn remove_holder(&mut self, worker: WorkerId) {
        if let Some(no) = self.copy.snapshot.members.remove(&worker) {
            self.units.set_task_stage(no, TaskStage::Dropped);
        }
    }
}
