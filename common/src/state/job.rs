//! One job: its phase, its partitions, its tasks, and the indexes that keep a tick from walking
//! every partition.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::change::{Apart, Mark, Secured};
use crate::code::Failure;
use crate::cutover::Side;
use crate::digest::Digest;
use crate::epoch::Epoch;
use crate::id::{JobId, JobUid, Millis, PartitionNo, TableNo, TaskNo, WorkerId};
use crate::job::JobSpec;
use crate::plan::Plan;
use crate::schema::{Catalog, SourceMark};
use crate::state::snapshot_state::SnapshotState;
use crate::state::stage::CutOff;
use crate::state::task::{OpenTasks, flip};
use crate::state::{Cutover, Ending, Intent, Partition, Phase, Stage, Task};
use crate::task::TaskKind;
use crate::throttle::{Throttle, Throttled};
use crate::verify::{DifferingRange, SchemaDifference, TableVerdict};

/// Whether the source stood still while it was copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceProof {
    /// Not asked yet.
    #[default]
    Open,
    /// Its log or change counter didn't move.
    Unmoved,
    /// It moved, or keeps none; every table read again had the copied digest.
    Reread,
    /// Not known, and the user allowed it.
    Waived,
    /// What was written meanwhile was replayed from its log: [`Job::followed`] says up to where.
    Replayed,
    /// The copy is of one consistent snapshot, after which the source may have been written to.
    Snapshot,
}

/// What was copied of one table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableTotals {
    pub partitions: u32,
    pub committed: u32,
    pub bytes: u64,
    pub digest: Digest,
    /// The target's digest was equal.
    pub verified: bool,
    /// Parts of it that are still to be read back.
    #[serde(default)]
    pub unread: u32,
    /// The sum of the target's own ranges that were read back so far: see [`crate::task::TargetCut`].
    #[serde(default)]
    pub read_back: Digest,
    pub indexed: bool,
    /// The two ends differ, and the source was written to beyond what the target stands for.
    #[serde(default)]
    pub written_since: bool,
    /// Rows that the comparison of its parts has read at the source so far.
    #[serde(default)]
    pub rows_compared: u64,
}

/// One migration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Job {
    pub uid: JobUid,
    pub spec: JobSpec,
    /// The job file's limits, while `sterna set` overrides them in `spec`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared_throttle: Option<Box<Throttle>>,
    /// Grows whenever the options change: what workers know of the job is out of date then.
    #[serde(default)]
    pub revision: u32,
    pub phase: Phase,
    pub intent: Intent,
    pub ending: Option<Ending>,
    pub failure: Option<Failure>,
    /// The phase a Failed job stopped in, to go on there.
    pub failed_in: Option<Phase>,
    /// An end whose cleaning failed. Some of the job's bookkeeping may be gone: nothing but that end
    /// can follow.
    #[serde(default)]
    pub unfinished: Option<Ending>,
    pub submitted_at: Millis,
    pub phase_since: Millis,
    pub ended_at: Option<Millis>,
    /// Only between inspection and planning.
    pub catalog: Option<Box<Catalog>>,
    #[serde(with = "shared")]
    pub plan: Option<Arc<Plan>>,
    pub mark: Option<SourceMark>,
    pub source_proof: SourceProof,
    #[serde(default, skip_serializing_if = "SnapshotState::is_unused")]
    pub(crate) snapshot: SnapshotState,
    /// P0, once the source keeps its log for us. Set by the secure task's result.
    #[serde(default)]
    pub secured: Option<Secured>,
    /// How far the target is, as the last follow task that ended said: to show, and to prove the
    /// result by. Where a next one goes on is read from the target.
    #[serde(default)]
    pub followed: Option<Mark>,
    /// The user wants a job that follows to end.
    #[serde(default)]
    pub complete: bool,
    /// What isn't followed, as the last follow task said, and what is to be left out by the next.
    #[serde(default, skip_serializing_if = "Apart::is_empty")]
    pub apart: Apart,
    /// Tables to copy again when no other copy is under way, as patterns.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) to_reload: BTreeSet<String>,
    /// Tables of which the last new copy failed for good.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub not_reloaded: BTreeMap<String, Failure>,
    /// New copies that failed since one was taken in.
    #[serde(default)]
    pub(crate) reloads_failed: u32,
    /// Where applications write.
    #[serde(default, skip_serializing_if = "Side::is_source")]
    pub authority: Side,
    /// The last round that was begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cutover: Option<Box<Cutover>>,
    /// Since the authority moved: the job that feeds the other side.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<JobId>,
    /// What was given up at a side that didn't answer, when the job was completed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<String>,
    /// It follows nothing for now: a round says when.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) waits: bool,
    /// Its position is to be noted as soon as nothing is left to apply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) closely: bool,
    pub totals: Vec<TableTotals>,
    /// Of a job that compares or repairs, by table.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub verdicts: Vec<TableVerdict>,
    /// Ranges that differ, by number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub differing: BTreeMap<u32, DifferingRange>,
    /// What the source's catalogue has become since the plan and the target hasn't.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<SchemaDifference>,
    /// What was found while the target's tables were finished.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub noted: BTreeMap<TableNo, Vec<String>>,
    /// See [`Catalog::servers`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) servers: Option<crate::instance::Servers>,
    /// Foreign keys that only the target had, and that a reload dropped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) dropped_foreign_keys: Vec<String>,
    /// Tables that are gone at the target too, see [`crate::job::Dropped`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub dropped: BTreeSet<TableNo>,
    /// Tables whose rows at the source are as before they were read, by the server's own word.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unmoved: BTreeSet<TableNo>,
    /// What holds it back, as last written down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttled: Option<Throttled>,
    /// Partitions that were handed out again after a loss or a failure, and copied again.
    pub redone: u64,
    /// Partitions that were too large, in the order in which they were cut.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) cuts: Vec<CutOff>,
    pub(crate) partitions: Vec<Partition>,
    pub(crate) tasks: Vec<Task>,
    #[serde(skip)]
    pub(crate) index: Index,
}

/// Derived from the job; rebuilt after a snapshot is read.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Index {
    /// Table, class, buckets of each partition.
    pub layout: Vec<(TableNo, u32, Vec<u32>)>,
    /// The place of each table among all, the largest first: what is left at the end is small then, and
    /// the key of the largest is made while others are copied.
    pub turns: Vec<u32>,
    /// Waiting partitions and ownerless committing ones, by the earliest moment they may go, then by
    /// their tables' turns.
    pub waiting: BTreeSet<(Millis, u32, PartitionNo)>,
    pub prepared: BTreeSet<PartitionNo>,
    pub tasks: OpenTasks,
    /// Differences that are kept, over all ranges.
    pub told: usize,
    pub by_worker: BTreeMap<WorkerId, BTreeSet<PartitionNo>>,
    pub in_flight: u32,
    pub committed: u32,
}

impl Index {
    /// Of work for a table; what is for none comes first.
    fn turn(&self, table: Option<TableNo>) -> u32 {
        let turn = table.and_then(|table| self.turns.get(table.0 as usize));
        turn.copied().unwrap_or_default()
    }

    /// Enters (`add`) or removes a task by its present stage.
    pub(crate) fn put_task(&mut self, no: TaskNo, task: &Task, add: bool) {
        let turn = self.turn(task.kind.table());
        self.tasks.put(no, task, turn, add);
    }

    /// Enters (`add`) or removes a partition by its present stage.
    pub(crate) fn put(&mut self, no: PartitionNo, partition: &Partition, add: bool) {
        let stage = &partition.stage;
        match stage {
            Stage::Waiting | Stage::Committing { worker: None, .. } => {
                let table = self.layout.get(no.0 as usize).map(|(table, _, _)| *table);
                let key = (partition.not_before, self.turn(table), no);
                flip(&mut self.waiting, key, add);
            }
            Stage::Prepared { .. } => flip(&mut self.prepared, no, add),
            Stage::Committed { .. } => {
                self.committed = if add {
                    self.committed + 1
                } else {
                    self.committed - 1
                };
            }
            Stage::Leased { .. } | Stage::Committing { .. } => {}
        }
        if let Some(worker) = stage.worker() {
            self.in_flight = if add {
                self.in_flight + 1
            } else {
                self.in_flight - 1
            };
            let set = self.by_worker.entry(worker).or_default();
            flip(set, no, add);
            if set.is_empty() {
                self.by_worker.remove(&worker);
            }
        }
    }
}

impl Job {
    pub(crate) fn new(uid: JobUid, spec: JobSpec, at: Millis) -> Job {
        Job {
            uid,
            spec,
            declared_throttle: None,
            revision: 0,
            phase: Phase::Checking,
            intent: Intent::Run,
            ending: None,
            failure: None,
            failed_in: None,
            unfinished: None,
            submitted_at: at,
            phase_since: at,
            ended_at: None,
            catalog: None,
            plan: None,
            mark: None,
            source_proof: SourceProof::Open,
            snapshot: SnapshotState::default(),
            secured: None,
            followed: None,
            complete: false,
            apart: Apart::default(),
            to_reload: BTreeSet::new(),
            not_reloaded: BTreeMap::new(),
            reloads_failed: 0,
            authority: Side::Source,
            cutover: None,
            stream: None,
            left: Vec::new(),
            waits: false,
            closely: false,
            totals: Vec::new(),
            verdicts: Vec::new(),
            differing: BTreeMap::new(),
            changed: Vec::new(),
            noted: BTreeMap::new(),
            servers: None,
            dropped_foreign_keys: Vec::new(),
            dropped: BTreeSet::new(),
            unmoved: BTreeSet::new(),
            throttled: None,
            redone: 0,
            cuts: Vec::new(),
            partitions: Vec::new(),
            tasks: Vec::new(),
            index: Index::default(),
        }
    }

    pub fn partition(&self, no: PartitionNo) -> Option<&Partition> {
        self.partitions.get(no.0 as usize)
    }

    pub fn partitions(&self) -> &[Partition] {
        &self.partitions
    }

    pub fn task(&self, no: TaskNo) -> Option<&Task> {
        self.tasks.get(no.0 as usize)
    }

    pub fn tasks(&self) -> impl Iterator<Item = (TaskNo, &Task)> {
        (0u32..).map(TaskNo).zip(&self.tasks)
    }

    pub fn committed(&self) -> u32 {
        self.index.committed
    }

    pub fn in_flight(&self) -> u32 {
        self.index.in_flight
    }

    /// The table a partition belongs to.
    pub fn table_of(&self, no: PartitionNo) -> Option<TableNo> {
        self.index
            .layout
            .get(no.0 as usize)
            .map(|(table, _, _)| *table)
    }

    /// Partitions `worker` holds, with their epochs.
    pub fn partitions_of_worker(
        &self,
        worker: WorkerId,
    ) -> impl Iterator<Item = (PartitionNo, Epoch)> + '_ {
        let held = self.index.by_worker.get(&worker).into_iter().flatten();
        held.map(|no| (*no, self.partitions[no.0 as usize].epoch))
    }

    /// Tasks `worker` holds, with their epochs.
    pub fn tasks_of_worker(&self, worker: WorkerId) -> impl Iterator<Item = (TaskNo, Epoch)> + '_ {
        let held = self.index.tasks.by_worker.get(&worker);
        let held = held.into_iter().flatten();
        held.map(|no| (*no, self.tasks[no.0 as usize].epoch))
    }

    /// The kinds of the tasks that occupy slots of `worker`.
    pub(crate) fn tasks_in_slots(&self, worker: WorkerId) -> impl Iterator<Item = &TaskKind> {
        let kinds = self
            .tasks_of_worker(worker)
            .map(|(no, _)| &self.tasks[no.0 as usize].kind);
        kinds.filter(|kind| kind.takes_slot())
    }

    /// Tasks nobody has, by their tables' turns.
    pub fn waiting_tasks(&self) -> impl Iterator<Item = (TaskNo, &Task)> {
        { self.index.tasks.waiting.iter() }.map(|(_, no)| (*no, &self.tasks[no.0 as usize]))
    }

    /// Tasks somebody has.
    pub fn leased_tasks(&self) -> impl Iterator<Item = (TaskNo, &Task)> {
        { self.index.tasks.by_worker.values().flatten() }
            .map(|no| (*no, &self.tasks[no.0 as usize]))
    }

    /// Changes a partition and keeps the indexes true.
    pub(crate) fn restage(&mut self, no: PartitionNo, stage: Stage, not_before: Millis) {
        let partition = &mut self.partitions[no.0 as usize];
        self.index.put(no, partition, false);
        partition.stage = stage;
        partition.not_before = not_before;
        self.index.put(no, partition, true);
    }

    fn turns(&self) -> Vec<u32> {
        let tables = self.plan.iter().flat_map(|plan| &plan.tables).enumerate();
        let mut order: Vec<(Reverse<u64>, usize)> = tables
            .map(|(table, plan)| (Reverse(plan.source.bytes_estimate), table))
            .collect();
        order.sort_unstable();
        let mut turns = vec![0; order.len()];
        for (turn, (_, table)) in (0..).zip(order) {
            turns[table] = turn;
        }
        turns
    }

    /// Rebuilds what isn't stored.
    pub(crate) fn reindex(&mut self) {
        let mut index = Index {
            layout: self.layout(),
            turns: self.turns(),
            ..Index::default()
        };
        for (no, partition) in (0u32..).map(PartitionNo).zip(&self.partitions) {
            index.put(no, partition, true);
        }
        for (no, task) in self.tasks() {
            index.put_task(no, task, true);
        }
        index.told = { self.differing.values() }
            .map(|range| range.listed.len())
            .sum();
        self.index = index;
    }
}

mod shared {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::plan::Plan;

    pub fn serialize<S: Serializer>(plan: &Option<Arc<Plan>>, s: S) -> Result<S::Ok, S::Error> {
        plan.as_deref().serialize(s)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Arc<Plan>>, D::Error> {
        Ok(Option::<Plan>::deserialize(d)?.map(Arc::new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::Endpoint;

    #[test]
    fn the_largest_of_a_thousand_tables_comes_first() {
        let (source, target) = (Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        let spec = JobSpec::new("shop", source, target);
        let mut job = Job::new(JobUid("0".repeat(32)), spec, Millis(0));
        job.index.turns = (0..1_000).rev().collect();
        for table in (0..1_000).map(TableNo) {
            job.add_task(TaskKind::Index { table });
        }
        let first = job.waiting_tasks().next();
        assert_eq!(first.map(|(no, _)| no), Some(TaskNo(999)));
    }
}
