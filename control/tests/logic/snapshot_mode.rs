//! Tests snapshot mode against a modeled source that receives writes, while workers crash, drain
//! and lose sessions and the job is paused or fails. The target's rows must always correspond to a
//! single point in the source's history, except while partitions are being rewritten.

use std::collections::BTreeMap;

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::{PartitionNo, TableNo, WorkerId};
use common::cdc::CdcAvailability;
use common::plan::LoadSummary;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::messages::WorkOrder;
use common::protocol::snapshot_task::{
    OpenedSnapshot, SnapshotResult, SnapshotRowCounts, SnapshotTask, SourceActivity, TableCount,
};
use common::protocol::task::{ResolveUnit, TaskKind, TaskResult};
use common::row::digest::Digest;
use common::row::key_range::HeapLayout;
use common::schema::WriteCounters;
use control::scheduling::directives::worker_directives;
use control::state::{Command, CopyConsistency, Intent, Job, PartitionStage, Phase};
use proptest::prelude::*;

use crate::support::cluster_model::{ClusterModel, JOB};

/// The number of writes to each partition. Each partition has one row.
type RowVersions = [u32; 8];

#[derive(Clone, Copy, Debug)]
enum Action {
    Work(usize),
    Write(usize),
    Kill(usize),
    Drain(usize),
    LoseSession(usize),
    Fail(usize),
    Pause,
    Resume,
}

struct SnapshotWorld {
    model: ClusterModel,
    exports: bool,
    /// All states of the source in chronological order.
    history: Vec<RowVersions>,
    /// The point in `history` that each worker's snapshot sees.
    snapshots: BTreeMap<WorkerId, usize>,
    prepared: BTreeMap<(PartitionNo, Epoch), Vec<(PartitionNo, u32)>>,
    target: BTreeMap<PartitionNo, (Epoch, u32)>,
    /// Number added to every row count that the server reports, to simulate rows that the copy
    /// missed.
    unread_rows: u64,
    workers_started: u32,
    /// Whether a rewrite has begun since the copy last continued.
    is_rewriting: bool,
}

fn digest(version: u32) -> Digest {
    Digest {
        rows: 1,
        sum: u128::from(version),
    }
}

impl SnapshotWorld {
    fn new(exports: bool, durable: bool) -> SnapshotWorld {
        let mut model = ClusterModel::new(durable);
        model.log = Some(CdcAvailability::OnRequest);
        // Use one bucket per partition, so that no partition is split later.
        model.configure = |spec| spec.partition_bytes = 16 << 20;
        model.submit("shop").expect("submitted");
        let mut world = SnapshotWorld {
            model,
            exports,
            history: vec![RowVersions::default()],
            snapshots: BTreeMap::new(),
            prepared: BTreeMap::new(),
            target: BTreeMap::new(),
            unread_rows: 0,
            workers_started: 0,
            is_rewriting: false,
        };
        world.start_worker();
        world.start_worker();
        world
    }

    fn job(&self) -> &Job {
        self.model.state.job(JOB).expect("submitted")
    }

    fn start_worker(&mut self) {
        self.workers_started += 1;
        self.model
            .add_worker(&format!("w{}", self.workers_started), 1);
    }

    fn units(&self) -> Vec<(WorkerId, Lease, WorkOrder)> {
        let state = &self.model.state;
        let units_of = |worker| {
            worker_directives(state, worker)
                .into_iter()
                .map(move |directive| (worker, directive.lease, directive.order))
        };
        state
            .workers()
            .flat_map(|(worker, _)| units_of(worker))
            .collect()
    }

    fn act(&mut self, action: Action) {
        self.model.view.now = self.model.view.now.plus(20_000);
        self.model.tick();
        let mut units = self.units();
        if matches!(action, Action::Work(_)) {
            units.retain(|(.., order)| !matches!(order, WorkOrder::Run { task } if task.name() == "hold_snapshot"));
        }
        let unit = |at: usize| units.get(at % units.len().max(1)).cloned();
        let failed = |at, class, code| {
            unit(at).map(|(_, lease, _)| Command::RecordFailed {
                lease,
                class,
                failure: Failure::new(code, "injected"),
            })
        };
        let command = match action {
            Action::Work(at) => {
                unit(at).and_then(|(worker, lease, order)| self.run_directive(worker, lease, order))
            }
            Action::Write(at) => {
                let mut next = self.history[self.history.len() - 1];
                next[at % 4] += 1;
                return self.history.push(next);
            }
            Action::Kill(at) => unit(at).map(|(worker, ..)| Command::LoseWorker {
                worker,
                reason: "killed".to_owned(),
            }),
            Action::Drain(at) => unit(at).map(|(worker, ..)| Command::DrainWorker {
                worker,
                drain: true,
            }),
            Action::LoseSession(at) => failed(at, ErrorClass::Transient, Code::SnapshotLost),
            Action::Fail(at) => failed(at, ErrorClass::Permanent, Code::SourceFailed),
            Action::Pause => Some(Command::SetIntent {
                job: JOB,
                intent: Intent::Pause,
            }),
            Action::Resume => Some(Command::SetIntent {
                job: JOB,
                intent: Intent::Run,
            }),
        };
        if let Some(command) = command {
            let applied = self.model.apply(command);
            assert!(
                applied.is_ok() || !matches!(action, Action::Work(_)),
                "{applied:?}"
            );
        }
        if self.model.state.slots() == 0 {
            self.start_worker();
        }
        assert!(
            self.is_rewriting || self.history.iter().any(|point| self.target_matches(point)),
            "{:?} mixes {:?}",
            self.target,
            self.history
        );
    }

    fn target_matches(&self, point: &RowVersions) -> bool {
        self.target
            .iter()
            .all(|(no, (_, version))| point[no.0 as usize] == *version)
    }

    fn read(&self, worker: WorkerId, no: PartitionNo) -> u32 {
        self.history[self.snapshots[&worker]][no.0 as usize]
    }

    /// Commits the decided transaction of a partition and rolls back all others.
    fn resolve(&mut self, no: PartitionNo, decided: Option<Epoch>) {
        if let Some(epoch) = decided {
            for (no, version) in self.prepared.remove(&(no, epoch)).unwrap_or_default() {
                assert_eq!(
                    self.target.insert(no, (epoch, version)),
                    None,
                    "{no} is copied twice"
                );
            }
        }
        self.prepared.retain(|(partition, _), _| *partition != no);
    }

    fn run_directive(
        &mut self,
        worker: WorkerId,
        lease: Lease,
        order: WorkOrder,
    ) -> Option<Command> {
        let (no, decided) = match (lease.unit, order) {
            (_, WorkOrder::Run { task }) => {
                return Some(Command::RecordTask {
                    lease,
                    result: self.run_task(worker, &task),
                });
            }
            (
                WorkUnit::Partition(no),
                WorkOrder::Prepare { decided, .. } | WorkOrder::PrepareGroup { decided, .. },
            ) => (no, decided),
            (WorkUnit::Partition(no), WorkOrder::Commit) => (no, Some(lease.epoch)),
            _ => return None,
        };
        if matches!(
            self.job().units.partition(no)?.stage,
            PartitionStage::Prepared { .. }
        ) {
            return None;
        }
        self.resolve(no, decided);
        if let Some((committed, _)) = self.target.get(&no) {
            return Some(Command::RecordCommitted {
                lease,
                committed: *committed,
            });
        }
        let group = self.job().units.group_of(no).into_iter();
        let rows: Vec<_> = group.map(|no| (no, self.read(worker, no))).collect();
        let loads = Vec::from_iter(rows.iter().map(|(_, version)| LoadSummary {
            bytes: 1,
            digest: digest(*version),
        }));
        self.prepared.insert((no, lease.epoch), rows);
        Some(Command::RecordPrepared {
            lease,
            loads,
            read_until: None,
        })
    }

    /// Ends the transactions of `units`. Those that were only held open are lost.
    fn resolve_all(&mut self, units: &[ResolveUnit]) -> TaskResult {
        for unit in units {
            let decided = unit.decided.filter(|_| self.model.durable);
            self.resolve(unit.partition, decided);
        }
        let outcomes = units
            .iter()
            .map(|unit| self.target.contains_key(&unit.partition));
        TaskResult::Committed(outcomes.collect())
    }

    fn run_task(&mut self, worker: WorkerId, task: &TaskKind) -> TaskResult {
        if let TaskKind::Resolve { units, .. } = task {
            return self.resolve_all(units);
        }
        if let TaskKind::Repair {
            range,
            spec: Some(rows),
        } = task
        {
            let table = self.job().units.table_of(PartitionNo(*range));
            for no in (0..self.job().units.partitions().len() as u32).map(PartitionNo) {
                let own = self.job().partition_spec(no).expect("planned");
                if Some(own.table) == table
                    && own.ranges.iter().all(|range| rows.ranges.contains(range))
                {
                    let (epoch, _) = *self.target.get(&no).expect("a copied partition");
                    self.target.insert(no, (epoch, self.read(worker, no)));
                }
            }
            self.is_rewriting = true;
            return TaskResult::Done;
        }
        self.is_rewriting &= !matches!(task.snapshot(), Some(SnapshotTask::Count { .. }));
        let now = self.history.len() - 1;
        let counters = Some(WriteCounters(now.to_string()));
        TaskResult::Snapshot(match task.snapshot() {
            None | Some(SnapshotTask::Hold(_)) => return self.model.task_result(task, true),
            Some(SnapshotTask::Take(_)) => self.open_snapshot(worker, now),
            Some(SnapshotTask::Import(request)) => match request.exports.first() {
                Some(point) => self.open_snapshot(worker, point.parse().expect("a point")),
                None if request.mark == counters => self.open_snapshot(worker, now),
                None => SnapshotResult::NotImported,
            },
            Some(SnapshotTask::Count { .. }) => {
                let count = |table| {
                    let (first, end) = self.job().units.planned_of(TableNo(table));
                    TableCount {
                        rows: u64::from(end - first) + self.unread_rows,
                        in_snapshot: true,
                    }
                };
                SnapshotResult::Counted(SnapshotRowCounts {
                    tables: vec![count(0), count(1)],
                    schema_as_planned: true,
                })
            }
            Some(SnapshotTask::Recheck { partition, .. }) => {
                return TaskResult::Digested(digest(self.read(worker, *partition)));
            }
            Some(SnapshotTask::Discard { outdated, .. }) => {
                self.target
                    .retain(|no, (epoch, _)| !outdated.partitions.contains(&(*no, *epoch)));
                return TaskResult::Done;
            }
            Some(SnapshotTask::Probe { mark, watch_ms, .. }) => {
                SnapshotResult::Probed(match watch_ms {
                    _ if *mark == counters => SourceActivity::Unchanged,
                    Some(_) if now.is_multiple_of(2) => SourceActivity::Idle,
                    _ => SourceActivity::Unknown,
                })
            }
        })
    }

    fn open_snapshot(&mut self, worker: WorkerId, point: usize) -> SnapshotResult {
        self.snapshots.insert(worker, point);
        SnapshotResult::Opened(
            OpenedSnapshot {
                sessions: 1,
                export: self.exports.then(|| point.to_string()),
                mark: Some(WriteCounters(point.to_string())),
            },
            None,
        )
    }

    /// Runs the job until a matching task is assigned, and fails that task permanently.
    fn fail_at(&mut self, is_wanted: impl Fn(&TaskKind) -> bool) {
        for step in 0..500 {
            self.act(Action::Resume);
            self.model.tick();
            let mut tasks = self.model.running_tasks().into_iter();
            if let Some((lease, _)) = tasks.find(|(_, kind)| is_wanted(kind)) {
                let report = Command::RecordFailed {
                    lease,
                    class: ErrorClass::Permanent,
                    failure: Failure::new(Code::Internal, "injected"),
                };
                self.model.apply(report).expect("accepted");
                return;
            }
            self.act(Action::Work(step));
        }
        panic!("the task was never assigned");
    }

    fn run_until(&mut self, is_reached: impl Fn(&Job) -> bool) {
        for step in 0..500 {
            if is_reached(self.job()) {
                return;
            }
            self.act(Action::Resume);
            self.act(Action::Work(step));
        }
        panic!("the job is stuck: {:?}", self.job());
    }
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        30 => (0..8usize).prop_map(Action::Work),
        6 => (0..8usize).prop_map(Action::Write),
        2 => (0..8usize).prop_map(Action::Kill),
        1 => (0..8usize).prop_map(Action::Drain),
        2 => (0..8usize).prop_map(Action::LoseSession),
        1 => (0..8usize).prop_map(Action::Fail),
        1 => Just(Action::Pause),
        6 => Just(Action::Resume),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn target_matches_a_single_point_in_time(
        exports: bool,
        durable: bool,
        actions in prop::collection::vec(action(), 0..150),
    ) {
        let mut world = SnapshotWorld::new(exports, durable);
        actions.into_iter().for_each(|action| world.act(action));
        world.run_until(|job| job.phase() == Phase::Completed);
        prop_assert_eq!(world.target.len(), world.job().units.partitions().len());
        prop_assert!(world.units().is_empty());
    }

    #[test]
    fn grouped_partitions_match_a_single_point_in_time(
        exports: bool,
        durable: bool,
        tables in 1..=2u32,
        actions in prop::collection::vec(action(), 0..150),
    ) {
        let mut world = SnapshotWorld::new(exports, durable);
        world.model.table_groups = vec![(0..tables).map(TableNo).collect()];
        actions.into_iter().for_each(|action| world.act(action));
        world.run_until(|job| job.phase() == Phase::Completed);
        let recorded = world.job().units.partitions().iter().map(|partition| partition.digest());
        let stored = world.target.values().map(|(_, version)| digest(*version));
        prop_assert_eq!(Vec::from_iter(recorded), Vec::from_iter(stored));
    }
}

#[test]
fn a_late_write_to_an_idle_source_replaces_only_its_partition() {
    let mut world = SnapshotWorld::new(false, true);
    world.run_until(|job| job.units.committed() == 2);
    world.act(Action::Write(0));
    world.act(Action::Write(0));
    world.run_until(|job| job.phase() == Phase::Completed);
    assert!(world.target_matches(&world.history[2]));
    assert_eq!(
        (world.job().copy.consistency, world.job().units.redone()),
        (CopyConsistency::Unmoved, 1)
    );
}

#[test]
fn a_paused_job_releases_its_snapshot() {
    let mut world = SnapshotWorld::new(true, true);
    world.run_until(|job| job.units.committed() == 1);
    world.act(Action::Pause);
    (0..10).for_each(|step| world.act(Action::Work(step)));
    assert_eq!(
        (world.job().phase(), world.units()),
        (Phase::Copying, Vec::new())
    );
}

#[test]
fn row_count_mismatch_fails_the_job() {
    let mut world = SnapshotWorld::new(true, true);
    world.unread_rows = 1;
    world.run_until(|job| job.phase().is_ended());
    let code = world.job().failure().map(|failure| failure.code);
    assert_eq!(code, Some(Code::RowCountMismatch));
}

#[test]
fn a_finished_page_range_table_is_kept_when_a_failed_rewrite_is_resumed() {
    let mut world = SnapshotWorld::new(true, true);
    world.model.tick();
    let (lease, _) = world.model.running_tasks().pop().expect("the inspection");
    let mut catalog = crate::support::cluster_model::catalog(true);
    for (table, pages) in catalog.tables.iter_mut().zip([2, 6]) {
        table.schema.bytes_estimate = 200 << 20;
        table.key = Default::default();
        let heap = HeapLayout {
            pages,
            file: None,
            is_scattered: false,
        };
        table.key.heap = Some(heap);
    }
    let result = TaskResult::Inspected(Box::new(catalog));
    world
        .model
        .apply(Command::RecordTask { lease, result })
        .expect("accepted");
    world.run_until(|job| job.units.committed() > 2 && job.totals[0].committed == 2);
    let finished = world
        .job()
        .units
        .partitions()
        .range(0..2)
        .cloned()
        .collect::<Vec<_>>();

    world.act(Action::Write(2));
    world.act(Action::Write(3));
    world.fail_at(|task| matches!(task.snapshot(), Some(SnapshotTask::Hold(_))));
    world.fail_at(|task| matches!(task, TaskKind::Repair { .. }));
    world.act(Action::Write(0));
    world.run_until(|job| job.phase() == Phase::Completed);
    assert_eq!(
        world
            .job()
            .units
            .partitions()
            .range(0..2)
            .cloned()
            .collect::<Vec<_>>(),
        finished
    );
}
