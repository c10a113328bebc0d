//! Property tests of the core under arbitrary event orders: invariants hold after every command,
//! stale epochs have no effect, `schedule` is stable, and every job finishes once faults stop.

mod model;

use common::change::{FollowMode, LogFacts};
use common::code::{Code, ErrorClass, Failure};
use common::detect::Health;
use common::epoch::{Epoch, Lease, Unit};
use common::id::{PartitionNo, WorkerId};
use common::job::{JobSpec, Purpose, TargetMode};
use common::schedule::schedule;
use common::state::{Command, Entry, Intent, Phase, Stage, State, TaskStage};
use common::task::TaskKind;
use common::turn::{due, turn};
use common::verify::{RepairOptions, TableRange, VerifyOptions};
use model::{JOB, Model};
use proptest::prelude::*;

/// A randomly generated event in the cluster.
#[derive(Clone, Debug)]
enum Happening {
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
    Stale(usize, u32),
    Intent(bool),
    Complete,
    Written(u32),
    /// The leader observes this throughput per stream, in bytes per second.
    Pace(u64),
    Cut(usize, u32),
}

fn happening() -> impl Strategy<Value = Happening> {
    prop_oneof![
        6 => Just(Happening::Turn),
        1 => Just(Happening::Join),
        1 => (0usize..8).prop_map(Happening::Silence),
        1 => (0u64..3_000).prop_map(Happening::Pass),
        4 => (0usize..8).prop_map(Happening::Prepared),
        4 => (0usize..8).prop_map(Happening::Committed),
        1 => (0usize..8).prop_map(|n| Happening::Failed(n, ErrorClass::Transient)),
        1 => (0usize..8).prop_map(|n| Happening::Failed(n, ErrorClass::Fenced)),
        1 => (0usize..8).prop_map(Happening::Released),
        4 => (0usize..8, any::<bool>()).prop_map(|(n, unmoved)| Happening::TaskDone(n, unmoved)),
        1 => (0usize..8).prop_map(Happening::TaskFailed),
        2 => (0usize..8, 0u32..3).prop_map(|(n, back)| Happening::Stale(n, back)),
        1 => any::<bool>().prop_map(Happening::Intent),
        1 => Just(Happening::Complete),
        1 => (0u32..2).prop_map(Happening::Written),
        1 => (0u32..30).prop_map(|bits| Happening::Pace(1 << bits)),
        1 => (0usize..8, 0u32..4).prop_map(|(n, kept)| Happening::Cut(n, kept)),
    ]
}

/// Generates job variants: copy only, CDC until the copy ends, continuous CDC, CDC from a given
/// position, verify and repair.
fn following() -> impl Strategy<Value = fn(Model) -> Model> {
    prop_oneof![
        Just((|model| model) as fn(Model) -> Model),
        Just((|model| follows(model, |_| {})) as fn(Model) -> Model),
        Just(
            (|model| Model {
                asked: in_one_piece,
                ..model
            }) as fn(Model) -> Model
        ),
        Just((|model| follows(model, |spec| spec.follow = FollowMode::Live)) as fn(Model) -> Model),
        Just(
            (|model| follows(model, |spec| {
                spec.follow = FollowMode::Live;
                spec.from = Some("log:1".to_owned());
            })) as fn(Model) -> Model
        ),
        Just(
            (|model| proves(model, |spec| {
                spec.purpose = Purpose::Verify(VerifyOptions::default());
            })) as fn(Model) -> Model
        ),
        Just((|model| proves(model, repairs)) as fn(Model) -> Model),
    ]
}

/// Raises the partition size so that, with one slot, the larger table is a single splittable
/// partition of three buckets.
fn in_one_piece(spec: &mut JobSpec) {
    spec.partition_bytes = 1 << 40;
}

/// Configures a verify or repair job, which must terminate just like a copy job.
fn proves(model: Model, asked: fn(&mut JobSpec)) -> Model {
    Model { asked, ..model }
}

fn repairs(spec: &mut JobSpec) {
    let range = |table: &str| TableRange {
        table: table.to_owned(),
        columns: Vec::new(),
        ranges: Vec::new(),
        keys: Vec::new(),
    };
    spec.target_mode = TargetMode::Append;
    spec.purpose = Purpose::Repair(RepairOptions {
        dry_run: false,
        only: Vec::new(),
        ranges: vec![range("orders"), range("users")],
    });
}

fn follows(model: Model, asked: fn(&mut JobSpec)) -> Model {
    let log = Some(LogFacts::Usable);
    Model {
        log,
        asked,
        ..model
    }
}

fn pick<T: Clone>(items: &[T], n: usize) -> Option<T> {
    (!items.is_empty()).then(|| items[n % items.len()].clone())
}

fn happen(model: &mut Model, what: Happening) {
    let command = match what {
        Happening::Turn => return drop(model.turn()),
        Happening::Join => {
            model.join("again", 2);
            return;
        }
        Happening::Silence(n) => {
            let workers: Vec<WorkerId> = model.view.workers.keys().copied().collect();
            if let Some(worker) = pick(&workers, n) {
                model.set_health(worker, Health::Lost);
            }
            return;
        }
        Happening::Written(table) => {
            model.log_end += 1;
            return model.touched.push(table);
        }
        Happening::Pace(pace) => {
            model.view.paces.insert(JOB, pace);
            return;
        }
        Happening::Pass(ms) => return model.view.now = model.view.now.plus(ms),
        Happening::Stale(n, back) => return a_stale_word_changes_nothing(model, n, back),
        said => said_by_somebody(model, said),
    };
    // The invariants are checked whether the command is accepted or rejected.
    if let Some(command) = command {
        drop(model.apply(command));
    }
}

fn said_by_somebody(model: &Model, what: Happening) -> Option<Command> {
    let failure = Failure::new(Code::TargetRejected, "no");
    Some(match what {
        Happening::Prepared(n) => {
            let (lease, _) = pick(&model.held(), n)?;
            let Unit::Partition(no) = lease.unit else {
                return None;
            };
            Command::RecordPrepared {
                lease,
                loaded: Model::loaded(no),
            }
        }
        Happening::Committed(n) => {
            let (lease, stage) = pick(&model.held(), n)?;
            let committed = match stage {
                Stage::Committing { decided, .. }
                | Stage::Leased {
                    decided: Some(decided),
                    ..
                } => decided.txn,
                _ => lease.epoch,
            };
            Command::RecordCommitted { lease, committed }
        }
        Happening::Failed(n, class) => {
            let (lease, _) = pick(&model.held(), n)?;
            Command::RecordFailed {
                lease,
                class,
                failure,
            }
        }
        Happening::Released(n) => Command::Release {
            lease: pick(&model.held(), n)?.0,
        },
        Happening::TaskDone(n, unmoved) => {
            let (lease, kind) = pick(&model.running_tasks(), n)?;
            Command::RecordTask {
                lease,
                result: model.honest(&kind, unmoved),
            }
        }
        Happening::TaskFailed(n) => {
            let (lease, _) = pick(&model.running_tasks(), n)?;
            Command::RecordFailed {
                lease,
                class: ErrorClass::Transient,
                failure,
            }
        }
        Happening::Complete => model::complete(),
        Happening::Cut(n, kept) => {
            let count = model.state.job(JOB)?.partitions().len();
            let all: Vec<u32> = (0..count as u32).collect();
            Command::CutPartition {
                job: JOB,
                partition: PartitionNo(pick(&all, n)?),
                kept,
            }
        }
        Happening::Intent(run) => {
            let intent = if run { Intent::Run } else { Intent::Pause };
            Command::SetIntent { job: JOB, intent }
        }
        _ => return None,
    })
}

/// Returns the jobs and workers of a state, excluding the clock and the event log.
fn substance(state: &State) -> (Vec<String>, Vec<WorkerId>) {
    let jobs = state.jobs().map(|(id, job)| format!("{id} {job:?}"));
    (jobs.collect(), state.workers().map(|(id, _)| id).collect())
}

fn a_stale_word_changes_nothing(model: &mut Model, n: usize, back: u32) {
    let Some(job) = model.state.job(JOB) else {
        return;
    };
    let partitions: Vec<(u32, Epoch)> = (0u32..)
        .zip(job.partitions().iter().map(|partition| partition.epoch))
        .collect();
    let Some((no, held)) = pick(&partitions, n) else {
        return;
    };
    let stale = Epoch(held.0.saturating_sub(1 + back));
    let lease = Lease {
        epoch: stale,
        ..model.partition_lease(no, 0)
    };
    let before = substance(&model.state);
    let loaded = Model::loaded(common::id::PartitionNo(no));
    let failure = Failure::new(Code::Internal, "late");
    for command in [
        Command::RecordPrepared { lease, loaded },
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
    assert_eq!(substance(&model.state), before);
}

/// Continues without faults and asserts that the job completes with every row counted exactly once.
fn heal(model: &mut Model) {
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
    model.join("healer", 3);
    drop(model.apply(model::complete()));
    for _ in 0..500 {
        model.view.now = model.view.now.plus(11_000);
        model.turn();
        let job = model.state.job(JOB).expect("submitted");
        if job.phase == Phase::Failed {
            drop(model.apply(Command::SetIntent {
                job: JOB,
                intent: Intent::Run,
            }));
        }
        let job = model.state.job(JOB).expect("submitted");
        if job.phase == Phase::Completed {
            let rows: u64 = job.totals.iter().map(|totals| totals.digest.rows).sum();
            assert!(model.running_tasks().is_empty());
            let released = job
                .tasks()
                .any(|(_, task)| task.kind == TaskKind::Release && task.stage == TaskStage::Done);
            assert_eq!(
                released,
                job.is_followed(),
                "CDC resources on the source must be released"
            );
            let all: u64 = (1..=job.partitions().len() as u64).sum();
            assert_eq!(rows, all, "every partition counted exactly once");
            return;
        }
        for (lease, stage) in model.held() {
            let Unit::Partition(no) = lease.unit else {
                continue;
            };
            let loaded = Model::loaded(no);
            let command = match stage {
                Stage::Leased {
                    decided: Some(decided),
                    ..
                } => Command::RecordCommitted {
                    lease,
                    committed: decided.txn,
                },
                Stage::Leased { .. } => Command::RecordPrepared { lease, loaded },
                Stage::Committing { decided, .. } => Command::RecordCommitted {
                    lease,
                    committed: decided.txn,
                },
                _ => continue,
            };
            model.apply(command).expect("a valid acknowledgement is accepted");
        }
        for (lease, kind) in model.running_tasks() {
            let result = model.honest(&kind, true);
            model
                .apply(Command::RecordTask { lease, result })
                .expect("accepted");
        }
    }
    panic!("the job did not finish: {:?}", model.state.job(JOB));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_and_every_job_ends(
        durable: bool, follow in following(), slots in 1u32..4,
        steps in prop::collection::vec(happening(), 0..150),
    ) {
        let mut model = follow(Model::new(durable));
        model.submit("shop").expect("the first job");
        model.join("first", slots);
        for step in steps {
            happen(&mut model, step);
        }
        heal(&mut model);
    }

    #[test]
    fn schedule_is_stable(
        durable: bool, follow in following(), steps in prop::collection::vec(happening(), 0..80),
    ) {
        let mut model = follow(Model::new(durable));
        model.submit("shop").expect("the first job");
        model.join("first", 2);
        for step in steps {
            happen(&mut model, step);
        }
        let lost = |commands: &[Command]| {
            commands.iter().any(|command| matches!(command, Command::LoseWorker { .. }))
        };
        let mut first = schedule(&model.state, &model.view, &model.limits);
        if lost(&first) {
            for command in first {
                model.apply(command).expect("the leader's own");
            }
            model.view.workers.retain(|worker, _| model.state.worker(*worker).is_some());
            first = schedule(&model.state, &model.view, &model.limits);
        }
        for command in first {
            model.apply(command).expect("the leader's own");
        }
        prop_assert_eq!(schedule(&model.state, &model.view, &model.limits), vec![]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    /// Looking ahead within a leader tick saves Raft log entries and has no other effect, whichever
    /// event precedes the entry.
    #[test]
    fn a_turn_comes_to_what_its_steps_do_one_by_one(
        durable: bool, follow in following(), steps in prop::collection::vec(happening(), 0..80),
        before in happening(),
    ) {
        let mut model = follow(Model::new(durable));
        model.submit("shop").expect("the first job");
        model.join("first", 2);
        for step in steps {
            happen(&mut model, step);
        }
        let said = model.running_tasks().into_iter().map(|(lease, kind)| {
            let result = model.honest(&kind, true);
            Command::RecordTask { lease, result }
        });
        let said: Vec<Command> = said.collect();
        let (view, limits) = (&model.view, &model.limits);
        let settled = |mut state: State, mut commands: Vec<Command>| {
            while !commands.is_empty() {
                state.apply_entry(Entry { at: view.now, commands });
                commands = due(&state, view, limits, 42);
            }
            state
        };
        let ahead = turn(&model.state, view, limits, 42, said.clone());
        let mut apart = said;
        apart.extend(due(&model.state, view, limits, 42));
        prop_assert!(ahead.starts_with(&apart));
        let one = settled(model.state.clone(), ahead.clone());
        prop_assert_eq!(one, settled(model.state.clone(), apart));
        happen(&mut model, before);
        ahead.into_iter().for_each(|command| drop(model.apply(command)));
        heal(&mut model);
    }
}

/// Returns a model whose job is about to copy its larger table (three buckets) as one partition.
fn copying_in_one_piece() -> Model {
    let mut model = Model::new(true);
    model.asked = in_one_piece;
    model.submit("shop").expect("the first job");
    model.join("first", 1);
    while model.state.job(JOB).expect("there").phase != Phase::Copying {
        model.turn();
        for (lease, kind) in model.running_tasks() {
            let result = model.honest(&kind, true);
            let command = Command::RecordTask { lease, result };
            model.apply(command).expect("accepted");
        }
    }
    model
}

#[test]
fn a_partition_that_would_take_too_long_is_cut_before_it_begins() {
    let mut model = copying_in_one_piece();
    // At this rate, two of the three 67 MiB buckets fit into thirty seconds.
    model.view.paces.insert(JOB, 5 << 20);
    let said: Vec<String> = model.turn().iter().map(model::line).collect();
    assert_eq!(
        said,
        [
            "CutPartition { job: JobId(1), partition: PartitionNo(0), kept: 2 }",
            "assign p0 to w1"
        ]
    );
    let job = model.state.job(JOB).expect("there");
    let buckets = |no| job.partition_spec(PartitionNo(no)).expect("a place").ranges;
    assert_eq!(job.partitions().len(), 3);
    assert_eq!(
        buckets(0)[0].until,
        buckets(2)[0].from,
        "the two ranges must be adjacent"
    );
    assert_eq!(
        (
            job.planned_of(common::id::TableNo(0)),
            job.totals[0].partitions
        ),
        ((0, 1), 2)
    );
    let cut = Command::CutPartition {
        job: JOB,
        partition: PartitionNo(0),
        kept: 1,
    };
    model.apply(cut).expect_err("a started partition cannot be split");
    heal(&mut model);
}

#[test]
fn slots_that_would_be_idle_take_a_part_of_the_last_partition() {
    let mut model = copying_in_one_piece();
    model.join("second", 3);
    let assigned = |commands: Vec<Command>| {
        let assigns = |command: &&Command| matches!(command, Command::AssignPartition { .. });
        commands.iter().filter(assigns).count()
    };
    let units: usize = (0..3).map(|_| assigned(model.turn())).sum();
    assert_eq!(units, 4, "three buckets and the small table");
    heal(&mut model);
}
