//! An in-memory cluster model in which tests drive the pure core directly. Shared by the transcript
//! and property tests, each of which uses only part of it.

#![allow(dead_code)]

use common::base::id::{JobId, JobUid, Millis, PartitionNo, TableNo, TaskNo, WorkerId};
use common::base::limits::Limits;
use common::cdc::{CdcAvailability, Checkpoint, LogOrder, Position, StartPosition};
use common::cutover::CutoverOperation;
use common::plan::{LoadSummary, Plan};
use common::protocol::lease::Decision;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::messages::WorkerHello;
use common::protocol::recovery_task::{RecoveryResult, ResyncTask, RewrittenRows};
use common::protocol::task::{
    CompareResult, SchemaCheckResult, TableSwapTask, TaskKind, TaskResult, WriteDetectionResult,
};
use common::row::digest::Digest;
use common::schema::{
    Catalog, ExistingObjects, ForeignKey, InspectedTable, KeyBound, KeySample, TableSchema,
    WriteCounters,
};
use common::spec::job::{Endpoint, JobSpec};
use control::scheduling::cluster_observations::{ClusterView, WorkerView};
use control::scheduling::failure_detector::WorkerHealth;
use control::scheduling::scheduler::schedule;
use control::scheduling::two_phase_commit::decide_commits_and_plans;
use control::state::{Applied, Command, Entry, PartitionStage, Rejected, State, TaskStage};

use super::fixtures::{self, copy_task_result, endpoint_facts, table_schema};

/// The replicated state, the leader's view and clock, and the behavior of the modeled databases.
pub struct ClusterModel {
    pub state: State,
    pub view: ClusterView,
    pub limits: Limits,
    /// Whether prepared transactions on the target survive their session.
    pub durable: bool,
    /// Whether the source's change log is usable for CDC. The job spec determines whether CDC is
    /// used.
    pub log: Option<CdcAvailability>,
    /// Adjusts the default spec of the next submitted job.
    pub configure: fn(&mut JobSpec),
    /// End position of the source's change log.
    pub log_end: u64,
    /// Tables that have changed on the source.
    pub changed_tables: Vec<u32>,
    /// Adjusts each plan before it is adopted.
    pub adjust_plan: fn(&mut Plan),
    /// Tables whose partitions are copied in one transaction.
    pub table_groups: Vec<Vec<TableNo>>,
}

pub const JOB: JobId = JobId(1);

impl ClusterModel {
    pub fn new(durable: bool) -> ClusterModel {
        let view = ClusterView {
            now: Millis(1_000),
            ..ClusterView::default()
        };
        ClusterModel {
            state: State::default(),
            view,
            limits: Limits::default(),
            durable,
            log: None,
            configure: |_| {},
            log_end: 1,
            changed_tables: Vec::new(),
            adjust_plan: |_| {},
            table_groups: Vec::new(),
        }
    }

    /// Returns a checkpoint at the end of the change log.
    fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            position: position(self.log_end),
            touched: self.changed_tables.iter().copied().map(TableNo).collect(),
            ..Checkpoint::default()
        }
    }

    /// Returns a checkpoint at the end of the change log after the tables of a reload job were
    /// swapped in.
    fn checkpoint_after_swap(&self, swap: &TableSwapTask) -> Checkpoint {
        let plan = |job| self.state.job(job).and_then(|job| job.plan.clone());
        let known = plan(JOB).expect("the CDC job has a plan").tables.clone();
        let copied = plan(swap.job)
            .expect("the reload job has a plan")
            .tables
            .clone();
        let mut checkpoint = self.checkpoint();
        checkpoint.apart.clone_from(&swap.apart);
        let mut next = known.len() as u32;
        for table in copied {
            let name = &table.source.name;
            let at = known.iter().position(|known| known.source.name == *name);
            let no = TableNo(at.map_or(next, |at| at as u32));
            next += u32::from(at.is_none());
            checkpoint.apart.aside.remove(&no);
            checkpoint.apart.newcomers.remove(name);
            checkpoint.touched.insert(no);
            checkpoint.altered.insert(no, table);
        }
        checkpoint
    }

    pub fn apply(&mut self, command: Command) -> Result<Applied, Rejected> {
        let entry = Entry {
            at: self.view.now,
            commands: vec![command],
        };
        let mut follower = self.state.clone();
        let answer = self
            .state
            .apply_entry(entry)
            .pop()
            .expect("one result per command");
        let broken = self.state.check();
        assert!(broken.is_empty(), "{broken:?}");
        let change = self.state.change_since(&follower);
        follower.apply_change(change).expect("the change fits");
        assert!(follower == self.state, "a follower has another state");
        answer
    }

    pub fn submit(&mut self, name: &str) -> Result<Applied, Rejected> {
        let mut spec = JobSpec::new(name, endpoint("sqlite:a"), endpoint("sqlite:b"));
        (self.configure)(&mut spec);
        let uid = JobUid::parse("00000000000000000000000000000001").expect("32 hex digits");
        let spec = Box::new(spec);
        self.apply(Command::SubmitJob { uid, spec })
    }

    pub fn add_worker(&mut self, name: &str, slots: u32) -> WorkerId {
        let incarnation = self.view.now.0 + self.view.workers.len() as u64;
        let hello = WorkerHello {
            name: name.to_owned(),
            incarnation,
            slots,
            version: "test".to_owned(),
        };
        match self.apply(Command::RegisterWorker(hello)) {
            Ok(Applied::Worker(worker)) => {
                self.set_health(worker, WorkerHealth::Live);
                worker
            }
            other => panic!("registering {name}: {other:?}"),
        }
    }

    pub fn set_health(&mut self, worker: WorkerId, health: WorkerHealth) {
        let seen = WorkerView::new(health);
        self.view.workers.insert(worker, seen);
    }

    /// Runs one leader tick, applies the proposed commands and returns them.
    pub fn tick(&mut self) -> Vec<Command> {
        let mut commands = schedule(&self.state, &self.view, &self.limits);
        commands.extend(decide_commits_and_plans(&self.state, 42));
        for command in &mut commands {
            if let Command::AdoptPlan { plan, .. } = command {
                plan.strategy.table_groups.clone_from(&self.table_groups);
                (self.adjust_plan)(plan);
            }
        }
        for command in commands.clone() {
            let answer = self.apply(command.clone());
            // A decision may be rejected if the same batch declares its worker lost, which also
            // loses the transaction.
            let late = matches!(command, Command::Decide { .. });
            assert!(
                answer.is_ok() || late,
                "the leader proposed {command:?}: {answer:?}"
            );
        }
        self.view
            .workers
            .retain(|worker, _| self.state.worker(*worker).is_some());
        commands
    }

    pub fn partition_lease(&self, no: u32, epoch: u32) -> Lease {
        Lease {
            job: JOB,
            unit: WorkUnit::Partition(PartitionNo(no)),
            epoch: Epoch(epoch),
        }
    }

    /// Returns the lease and stage of each partition that is assigned to a worker.
    pub fn leased_partitions(&self) -> Vec<(Lease, PartitionStage)> {
        let Some(job) = self.state.job(JOB) else {
            return Vec::new();
        };
        let partitions = (0u32..).zip(job.units.partitions());
        partitions
            .filter(|(_, partition)| partition.stage.worker().is_some())
            .map(|(no, partition)| {
                (
                    self.partition_lease(no, partition.epoch.0),
                    partition.stage.clone(),
                )
            })
            .collect()
    }

    /// Returns the tasks that are currently leased to workers.
    pub fn running_tasks(&self) -> Vec<(Lease, TaskKind)> {
        let Some(job) = self.state.job(JOB) else {
            return Vec::new();
        };
        job.units
            .tasks()
            .filter(|(_, task)| matches!(task.stage, TaskStage::Leased { .. }))
            .map(|(no, task)| {
                (
                    Lease {
                        job: JOB,
                        unit: WorkUnit::Task(no),
                        epoch: task.epoch,
                    },
                    task.kind.clone(),
                )
            })
            .collect()
    }

    /// Returns the result that a correct worker would report for a task.
    pub fn task_result(&self, kind: &TaskKind, unmoved: bool) -> TaskResult {
        match kind {
            TaskKind::Inspect { .. } => {
                let mut catalog = catalog(self.durable);
                catalog.log = self.log.clone();
                let mut spec = JobSpec::new("asked", endpoint("sqlite:a"), endpoint("sqlite:b"));
                (self.configure)(&mut spec);
                if !spec.moves_rows() {
                    // The target's tables match those of the source.
                    let tables = catalog.tables.iter();
                    catalog.there = Some(Box::new(ExistingObjects {
                        tables: tables.map(|table| table.schema.clone()).collect(),
                        objects: Vec::new(),
                    }));
                }
                TaskResult::Inspected(Box::new(catalog))
            }
            TaskKind::Batch(members) => {
                let results = members.iter().map(|kind| self.task_result(kind, unmoved));
                TaskResult::Batch(results.collect())
            }
            TaskKind::ProbeWrites { .. } if !unmoved => {
                TaskResult::Probed(WriteDetectionResult::Unknown, None)
            }
            TaskKind::Settle { .. } if !unmoved => {
                TaskResult::Settled(WriteDetectionResult::Unknown)
            }
            TaskKind::Secure => {
                TaskResult::secured(start_position(), Some(WriteCounters("2".to_owned())))
            }
            TaskKind::Follow { apart, .. } => {
                let mut progress = self.checkpoint();
                progress.apart.clone_from(apart);
                TaskResult::Followed(Box::new(progress))
            }
            TaskKind::Drain(_) => TaskResult::Followed(Box::new(self.checkpoint())),
            TaskKind::Cutover(step) => match step.act {
                CutoverOperation::Look
                | CutoverOperation::CheckDefinitions
                | CutoverOperation::Probe => TaskResult::Checked(Vec::new()),
                CutoverOperation::Settle => TaskResult::Placed(self.checkpoint().position),
                _ => TaskResult::Done,
            },
            TaskKind::Join(swap) => {
                TaskResult::Followed(Box::new(self.checkpoint_after_swap(swap)))
            }
            TaskKind::Compare { .. } => TaskResult::Compared(CompareResult::default()),
            TaskKind::Catalogue { mark: progress } => {
                let checked = progress.iter().flat_map(|_| [0, 1]);
                let unmoved = checked.filter(|table| !self.changed_tables.contains(table));
                TaskResult::Surveyed(SchemaCheckResult {
                    unmoved: unmoved.map(TableNo).collect(),
                    ..SchemaCheckResult::default()
                })
            }
            TaskKind::CountRows(_) => TaskResult::Done,
            TaskKind::Examine { .. } => TaskResult::Examined(Box::default()),
            TaskKind::Repair { .. } => TaskResult::Repaired(Box::default()),
            TaskKind::Resync(task) if matches!(**task, ResyncTask::Repair(_)) => {
                TaskResult::Recovered(Box::new(RecoveryResult::Repaired {
                    rows: RewrittenRows::default(),
                    snapshot: None,
                    read_until: None,
                }))
            }
            other => copy_task_result(other),
        }
    }

    /// Returns the load result of a partition. It depends only on the partition number, so every
    /// epoch loads the same rows.
    pub fn load_result(no: PartitionNo) -> LoadSummary {
        let rows = u64::from(no.0) + 1;
        let sum = u128::from(no.0 + 1) << 64;
        LoadSummary {
            bytes: rows * 10,
            digest: Digest { rows, sum },
        }
    }

    pub fn task_lease(&self, no: u32, epoch: u32) -> Lease {
        Lease {
            job: JOB,
            unit: WorkUnit::Task(TaskNo(no)),
            epoch: Epoch(epoch),
        }
    }
}

/// Returns the command with which a user completes a CDC job.
pub fn complete_command() -> Command {
    Command::Complete {
        job: JOB,
        lift: false,
    }
}

pub fn position(at: u64) -> Position {
    Position {
        order: LogOrder(0, at),
        text: format!("log:{at}"),
    }
}

/// Returns the CDC start position of the modeled source.
pub fn start_position() -> StartPosition {
    StartPosition {
        position: position(1),
        identity: "source".to_owned(),
    }
}

/// Returns a catalog of two tables: one with three buckets and one that is not split.
pub fn catalog(durable: bool) -> Catalog {
    let bounds = [10, 20]
        .map(|bound: u32| KeyBound(vec![bound.to_string()]))
        .to_vec();
    let table = |name: &str, key: KeySample, bytes| InspectedTable {
        schema: schema(name, bytes),
        key,
    };
    let tables = vec![
        table(
            "orders",
            KeySample::new(vec!["id".to_owned()], bounds.into_iter().collect()),
            200 << 20,
        ),
        table("users", KeySample::default(), 1 << 10),
    ];
    fixtures::catalog(
        endpoint_facts(false, 64),
        endpoint_facts(durable, 64),
        tables,
    )
}

fn endpoint(url: &str) -> Endpoint {
    Endpoint {
        url: url.to_owned(),
        password: None,
    }
}

pub fn schema(name: &str, bytes: u64) -> TableSchema {
    table_schema(name, 30, bytes)
}

/// Returns a foreign key from `users` to `orders`.
pub fn foreign_key_to_orders() -> ForeignKey {
    ForeignKey {
        name: "users_orders".to_owned(),
        columns: vec!["id".to_owned()],
        references_schema: None,
        references_table: "orders".to_owned(),
        references_columns: vec!["id".to_owned()],
        on_delete: "NO ACTION".to_owned(),
        on_update: "NO ACTION".to_owned(),
        deferred: false,
        native: None,
    }
}

/// Formats a command as one transcript line.
pub fn format_command(command: &Command) -> String {
    match command {
        Command::AssignPartition {
            partition, worker, ..
        } => {
            format!("assign {partition} to {worker}")
        }
        Command::AssignTask { task, worker, .. } => format!("assign {task} to {worker}"),
        Command::Decide {
            partition,
            epoch,
            decision,
            ..
        } => {
            let word = if *decision == Decision::Commit {
                "commit"
            } else {
                "abort"
            };
            format!("decide {word} {partition} {epoch}")
        }
        Command::LoseWorker { worker, .. } => format!("lose {worker}"),
        Command::AdoptPlan { plan, .. } => {
            let partitions = plan.partitions().len();
            format!(
                "adopt plan of {} tables, {partitions} partitions",
                plan.tables.len()
            )
        }
        other => format!("{other:?}"),
    }
}
