//! Property tests of the core under arbitrary event orders: invariants hold after every command,
//! stale epochs have no effect, `schedule` is stable, and every job finishes once faults stop.

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::{PartitionNo, WorkerId};
use common::cdc::{CdcAvailability, FollowMode};
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::task::{TaskKind, TaskResult};
use common::spec::job::{JobPurpose, JobSpec, TargetMode};
use common::verify::{RepairOptions, TableRange, VerifyOptions};
use control::scheduling::failure_detector::WorkerHealth;
use control::scheduling::leader_command_batch::{build_proposal, due_commands};
use control::scheduling::scheduler::schedule;
use control::state::{Command, Entry, Intent, PartitionStage, Phase, State, TaskStage};
use proptest::prelude::*;

use crate::support::cluster_model::{self, ClusterModel, JOB};

/// A randomly generated event in the cluster.
#[derive(Clone, Debug)]
enum ClusterEvent {
    Turn,
    Join,
    Silence(usize),
    Pass(u64),
    Prepared(usize),
    Committed(usize),
    Failed(usize, ErrorClass),
    Released(usize),
    TaskDone(usize, bool),
    TaskFailed(usize),
    /// A task reports its checkpoint, and keeps running.
    Checkpoint(usize),
    Stale(usize, u32),
    Intent(bool),
    Complete,
    Written(u32),
    /// The leader observes this throughput per stream, in bytes per second.
    Pace(u64),
    Cut(usize, u32),
}

fn any_event() -> impl Strategy<Value = ClusterEvent> {
    prop_oneof![
        6 => Just(ClusterEvent::Turn),
        1 => Just(ClusterEvent::Join),
        1 => (0usize..8).prop_map(ClusterEvent::Silence),
        1 => (0u64..3_000).prop_map(ClusterEvent::Pass),
        4 => (0usize..8).prop_map(ClusterEvent::Prepared),
        4 => (0usize..8).prop_map(ClusterEvent::Committed),
        1 => (0usize..8).prop_map(|n| ClusterEvent::Failed(n, ErrorClass::Transient)),
        1 => (0usize..8).prop_map(|n| ClusterEvent::Failed(n, ErrorClass::Fenced)),
        1 => (0usize..8).prop_map(ClusterEvent::Released),
        4 => (0usize..8, any::<bool>()).prop_map(|(n, unmoved)| ClusterEvent::TaskDone(n, unmoved)),
        1 => (0usize..8).prop_map(ClusterEvent::TaskFailed),
        1 => (0usize..8).prop_map(ClusterEvent::Checkpoint),
        2 => (0usize..8, 0u32..3).prop_map(|(n, back)| ClusterEvent::Stale(n, back)),
        1 => any::<bool>().prop_map(ClusterEvent::Intent),
        1 => Just(ClusterEvent::Complete),
        1 => (0u32..2).prop_map(ClusterEvent::Written),
        1 => (0u32..30).prop_map(|bits| ClusterEvent::Pace(1 << bits)),
        1 => (0usize..8, 0u32..4).prop_map(|(n, kept)| ClusterEvent::Cut(n, kept)),
    ]
}

/// Generates job variants: copy only, CDC until the copy ends, continuous CDC, CDC from a given
/// position, verify and repair.
fn any_job_variant() -> impl Strategy<Value = fn(ClusterModel) -> ClusterModel> {
    prop_oneof![
        Just((|model| model) as fn(ClusterModel) -> ClusterModel),
        Just((|model| with_cdc(model, |_| {})) as fn(ClusterModel) -> ClusterModel),
        Just(
            (|model| ClusterModel {
                configure: use_single_partition,
                ..model
            }) as fn(ClusterModel) -> ClusterModel
        ),
        Just(
            (|model| with_cdc(model, |spec| spec.follow = FollowMode::Live))
                as fn(ClusterModel) -> ClusterModel
        ),
        Just(
            (|model| with_cdc(model, |spec| {
                spec.follow = FollowMode::Live;
                spec.from = Some("log:1".to_owned());
            })) as fn(ClusterModel) -> ClusterModel
        ),
        Just(
            (|model| with_spec(model, |spec| {
                spec.purpose = JobPurpose::Verify(VerifyOptions::default());
            })) as fn(ClusterModel) -> ClusterModel
        ),
        Just((|model| with_spec(model, configure_repair)) as fn(ClusterModel) -> ClusterModel),
    ]
}

/// Raises the partition size so that, with one slot, the larger table is a single splittable
/// partition of three buckets.
fn use_single_partition(spec: &mut JobSpec) {
    spec.partition_bytes = 1 << 40;
}

/// Configures a verify or repair job, which must terminate just like a copy job.
fn with_spec(model: ClusterModel, configure: fn(&mut JobSpec)) -> ClusterModel {
    ClusterModel { configure, ..model }
}

fn configure_repair(spec: &mut JobSpec) {
    let range = |table: &str| TableRange {
        table: table.to_owned(),
        key: Default::default(),
        ranges: Vec::new(),
        keys: Vec::new(),
        target_key: Vec::new(),
    };
    spec.target_mode = TargetMode::Append;
    spec.purpose = JobPurpose::Repair(RepairOptions {
        ranges: vec![range("orders"), range("users")],
        ..RepairOptions::default()
    });
}

fn with_cdc(model: ClusterModel, configure: fn(&mut JobSpec)) -> ClusterModel {
    let log = Some(CdcAvailability::Usable);
    ClusterModel {
        log,
        configure,
        ..model
    }
}

fn pick<T: Clone>(items: &[T], n: usize) -> Option<T> {
    (!items.is_empty()).then(|| items[n % items.len()].clone())
}

fn apply_event(model: &mut ClusterModel, what: ClusterEvent) {
    let command = match what {
        ClusterEvent::Turn => return drop(model.tick()),
        ClusterEvent::Join => {
            model.add_worker("again", 2);
            return;
        }
        ClusterEvent::Silence(n) => {
            let workers: Vec<WorkerId> = model.view.workers.keys().copied().collect();
            if let Some(worker) = pick(&workers, n) {
                model.set_health(worker, WorkerHealth::Lost);
            }
            return;
        }
        ClusterEvent::Written(table) => {
            model.log_end += 1;
            return model.changed_tables.push(table);
        }
        ClusterEvent::Pace(pace) => {
            model.view.paces.insert(JOB, pace);
            return;
        }
        ClusterEvent::Pass(ms) => return model.view.now = model.view.now.plus(ms),
        ClusterEvent::Stale(n, back) => return assert_stale_acks_ignored(model, n, back),
        other => command_for_event(model, other),
    };
    // The invariants are checked whether the command is accepted or rejected.
    if let Some(command) = command {
        drop(model.apply(command));
    }
}

fn command_for_event(model: &ClusterModel, what: ClusterEvent) -> Option<Command> {
    let failure = Failure::new(Code::TargetRejected, "no");
    Some(match what {
        ClusterEvent::Prepared(n) => {
            let (lease, _) = pick(&model.leased_partitions(), n)?;
            let WorkUnit::Partition(no) = lease.unit else {
                return None;
            };
            Command::prepared(lease, ClusterModel::load_result(no))
        }
        ClusterEvent::Committed(n) => {
            let (lease, stage) = pick(&model.leased_partitions(), n)?;
            let committed = match stage {
                PartitionStage::Committing { decided, .. }
                | PartitionStage::Leased {
                    decided: Some(decided),
                    ..
                } => decided.txn,
                _ => lease.epoch,
            };
            Command::RecordCommitted { lease, committed }
        }
        ClusterEvent::Failed(n, class) => {
            let (lease, _) = pick(&model.leased_partitions(), n)?;
            Command::RecordFailed {
                lease,
                class,
                failure,
            }
        }
        ClusterEvent::Released(n) => Command::Release {
            lease: pick(&model.leased_partitions(), n)?.0,
        },
        ClusterEvent::TaskDone(n, unmoved) => {
            let (lease, kind) = pick(&model.running_tasks(), n)?;
            Command::RecordTask {
                lease,
                result: model.task_result(&kind, unmoved),
            }
        }
        ClusterEvent::TaskFailed(n) => {
            let (lease, _) = pick(&model.running_tasks(), n)?;
            Command::RecordFailed {
                lease,
                class: ErrorClass::Transient,
                failure,
            }
        }
        ClusterEvent::Checkpoint(n) => return checkpoint_report(model, n),
        ClusterEvent::Complete => cluster_model::complete_command(),
        ClusterEvent::Cut(n, kept) => {
            let count = model.state.job(JOB)?.units.partitions().len();
            let all: Vec<u32> = (0..count as u32).collect();
            Command::CutPartition {
                job: JOB,
                partition: PartitionNo(pick(&all, n)?),
                kept,
            }
        }
        ClusterEvent::Intent(run) => {
            let intent = if run { Intent::Run } else { Intent::Pause };
            Command::SetIntent { job: JOB, intent }
        }
        _ => return None,
    })
}

fn checkpoint_report(model: &ClusterModel, n: usize) -> Option<Command> {
    let (lease, kind) = pick(&model.running_tasks(), n)?;
    let TaskResult::Followed(checkpoint) = model.task_result(&kind, true) else {
        return None;
    };
    Some(Command::RecordCheckpoint { lease, checkpoint })
}

/// Returns the jobs and workers of a state, excluding the clock and the event log.
fn jobs_and_workers(state: &State) -> (Vec<String>, Vec<WorkerId>) {
    let jobs = state.jobs().map(|(id, job)| format!("{id} {job:?}"));
    (jobs.collect(), state.workers().map(|(id, _)| id).collect())
}

fn assert_stale_acks_ignored(model: &mut ClusterModel, n: usize, back: u32) {
    let Some(job) = model.state.job(JOB) else {
        return;
    };
    let partitions: Vec<(u32, Epoch)> = (0u32..)
        .zip(
            job.units
                .partitions()
                .iter()
                .map(|partition| partition.epoch),
        )
        .collect();
    let Some((no, held)) = pick(&partitions, n) else {
        return;
    };
    let stale = Epoch(held.0.saturating_sub(1 + back));
    let lease = Lease {
        epoch: stale,
        ..model.partition_lease(no, 0)
    };
    let before = jobs_and_workers(&model.state);
    let loaded = ClusterModel::load_result(common::base::id::PartitionNo(no));
    let failure = Failure::new(Code::Internal, "late");
    for command in [
        Command::prepared(lease, loaded),
        Command::RecordCommitted {
            lease,
            committed: stale,
        },
        Command::RecordFailed {
            lease,
            class: ErrorClass::Permanent,
            failure,
        },
        Command::Release { lease },
    ] {
        assert!(
            model.apply(command.clone()).is_err() || held == Epoch(0),
            "{command:?}"
        );
    }
    assert_eq!(jobs_and_workers(&model.state), before);
}

/// Continues without faults and asserts that the job completes with every row counted exactly once.
fn run_to_completion(model: &mut ClusterModel) {
    if model
        .state
        .job(JOB)
        .is_some_and(|job| job.intent == Intent::Pause)
    {
        drop(model.apply(Command::SetIntent {
            job: JOB,
            intent: Intent::Run,
        }));
    }
    model.add_worker("healer", 3);
    drop(model.apply(cluster_model::complete_command()));
    for _ in 0..500 {
        model.view.now = model.view.now.plus(11_000);
        model.tick();
        let job = model.state.job(JOB).expect("submitted");
        if job.phase() == Phase::Failed {
            drop(model.apply(Command::SetIntent {
                job: JOB,
                intent: Intent::Run,
            }));
        }
        let job = model.state.job(JOB).expect("submitted");
        if job.phase() == Phase::Completed {
            let rows: u64 = job.totals.iter().map(|totals| totals.digest.rows).sum();
            assert!(model.running_tasks().is_empty());
            let released = job
                .units
                .tasks()
                .any(|(_, task)| task.kind == TaskKind::Release && task.stage == TaskStage::Done);
            assert_eq!(
                released,
                job.is_followed(),
                "CDC resources on the source must be released"
            );
            let all: u64 = (1..=job.units.partitions().len() as u64).sum();
            assert_eq!(rows, all, "every partition counted exactly once");
            return;
        }
        acknowledge_all_work(model);
    }
    panic!("the job did not finish: {:?}", model.state.job(JOB));
}

/// Reports success for the current step of every leased partition and task.
fn acknowledge_all_work(model: &mut ClusterModel) {
    for (lease, stage) in model.leased_partitions() {
        let WorkUnit::Partition(no) = lease.unit else {
            continue;
        };
        let loaded = ClusterModel::load_result(no);
        let command = match stage {
            PartitionStage::Leased {
                decided: Some(decided),
                ..
            } => Command::RecordCommitted {
                lease,
                committed: decided.txn,
            },
            PartitionStage::Leased { .. } => Command::prepared(lease, loaded),
            PartitionStage::Committing { decided, .. } => Command::RecordCommitted {
                lease,
                committed: decided.txn,
            },
            _ => continue,
        };
        model
            .apply(command)
            .expect("a valid acknowledgement is accepted");
    }
    for (lease, kind) in model.running_tasks() {
        let result = model.task_result(&kind, true);
        model
            .apply(Command::RecordTask { lease, result })
            .expect("accepted");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_and_every_job_ends(
        durable: bool, follow in any_job_variant(), slots in 1u32..4,
        steps in prop::collection::vec(any_event(), 0..150),
    ) {
        let mut model = follow(ClusterModel::new(durable));
        model.submit("shop").expect("the first job");
        model.add_worker("first", slots);
        for step in steps {
            apply_event(&mut model, step);
        }
        run_to_completion(&mut model);
    }

    #[test]
    fn schedule_is_stable(
        durable: bool, follow in any_job_variant(), steps in prop::collection::vec(any_event(), 0..80),
    ) {
        let mut model = follow(ClusterModel::new(durable));
        model.submit("shop").expect("the first job");
        model.add_worker("first", 2);
        for step in steps {
            apply_event(&mut model, step);
        }
        let lost = |commands: &[Command]| {
            commands.iter().any(|command| matches!(command, Command::LoseWorker { .. }))
        };
        let mut first = schedule(&model.state, &model.view, &model.limits);
        if lost(&first) {
            for command in first {
                model.apply(command).expect("a scheduled command is accepted");
            }
            model.view.workers.retain(|worker, _| model.state.worker(*worker).is_some());
            first = schedule(&model.state, &model.view, &model.limits);
        }
        for command in first {
            model.apply(command).expect("a scheduled command is accepted");
        }
        prop_assert_eq!(schedule(&model.state, &model.view, &model.limits), vec![]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    /// Looking ahead within a leader tick saves Raft log entries and has no other effect, whichever
    /// event precedes the entry.
    #[test]
    fn batched_leader_tick_equals_sequential_steps(
        durable: bool, follow in any_job_variant(), steps in prop::collection::vec(any_event(), 0..80),
        before in any_event(),
    ) {
        let mut model = follow(ClusterModel::new(durable));
        model.submit("shop").expect("the first job");
        model.add_worker("first", 2);
        for step in steps {
            apply_event(&mut model, step);
        }
        let said = model.running_tasks().into_iter().map(|(lease, kind)| {
            let result = model.task_result(&kind, true);
            Command::RecordTask { lease, result }
        });
        let said: Vec<Command> = said.collect();
        let (view, limits) = (&model.view, &model.limits);
        let settled = |mut state: State, mut commands: Vec<Command>| {
            while !commands.is_empty() {
                state.apply_entry(Entry { at: view.now, commands });
                commands = due_commands(&state, view, limits, 42);
            }
            state
        };
        let ahead = build_proposal(&model.state, view, limits, 42, said.clone());
        let mut apart = said;
        apart.extend(due_commands(&model.state, view, limits, 42));
        prop_assert!(ahead.starts_with(&apart));
        let one = settled(model.state.clone(), ahead.clone());
        prop_assert_eq!(one, settled(model.state.clone(), apart));
        apply_event(&mut model, before);
        ahead.into_iter().for_each(|command| drop(model.apply(command)));
        run_to_completion(&mut model);
    }
}

/// Returns a model whose job is about to copy its larger table (three buckets) as one partition.
fn single_partition_model() -> ClusterModel {
    let mut model = ClusterModel::new(true);
    model.configure = use_single_partition;
    model.submit("shop").expect("the first job");
    model.add_worker("first", 1);
    while model.state.job(JOB).expect("there").phase() != Phase::Copying {
        model.tick();
        for (lease, kind) in model.running_tasks() {
            let result = model.task_result(&kind, true);
            let command = Command::RecordTask { lease, result };
            model.apply(command).expect("accepted");
        }
    }
    model
}

#[test]
fn slow_partition_is_split_before_it_starts() {
    let mut model = single_partition_model();
    // At this rate, two of the three 67 MiB buckets fit into thirty seconds.
    model.view.paces.insert(JOB, 5 << 20);
    let commands: Vec<String> = model
        .tick()
        .iter()
        .map(cluster_model::format_command)
        .collect();
    assert_eq!(
        commands,
        [
            "CutPartition { job: JobId(1), partition: PartitionNo(0), kept: 2 }",
            "assign p0 to w1"
        ]
    );
    let job = model.state.job(JOB).expect("there");
    let buckets = |no| {
        job.partition_spec(PartitionNo(no))
            .expect("a position")
            .ranges
    };
    assert_eq!(job.units.partitions().len(), 3);
    assert_eq!(
        buckets(0)[0].until,
        buckets(2)[0].from,
        "the two ranges must be adjacent"
    );
    assert_eq!(
        (
            job.units.planned_of(common::base::id::TableNo(0)),
            job.totals[0].partitions
        ),
        ((0, 1), 2)
    );
    let cut = Command::CutPartition {
        job: JOB,
        partition: PartitionNo(0),
        kept: 1,
    };
    model
        .apply(cut)
        .expect_err("a started partition cannot be split");
    run_to_completion(&mut model);
}

#[test]
fn last_partition_is_split_to_fill_idle_slots() {
    let mut model = single_partition_model();
    model.add_worker("second", 3);
    let assigned = |commands: Vec<Command>| {
        let assigns = |command: &&Command| matches!(command, Command::AssignPartition { .. });
        commands.iter().filter(assigns).count()
    };
    let units: usize = (0..3).map(|_| assigned(model.tick())).sum();
    assert_eq!(units, 4, "three buckets and the small table");
    run_to_completion(&mut model);
}
