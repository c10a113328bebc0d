//! Golden transcript tests of the state machine. Each block in `scripts/*.txt` has commands, a
//! `----` line and the expected output. `UPDATE=1 cargo test` regenerates the files; review the
//! diff before committing.

mod model;

use common::change::{DriftMode, FollowMode};
use common::code::{Code, ErrorClass, Failure};
use common::detect::Health;
use common::digest::Digest;
use common::directive::{Order, directives};
use common::epoch::Unit;
use common::id::{PartitionNo, TableNo, WorkerId};
use common::job::Purpose;
use common::state::{Command, EventKind, Intent, Phase, Stage, State, TaskStage};
use common::task::{TargetCut, TaskKind, TaskResult};
use common::verify::VerifyOptions;
use model::{JOB, Model, line};

#[test]
fn scripts_print_what_they_say() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let mut scripts: Vec<_> = std::fs::read_dir(&folder)
        .expect("the scripts directory exists")
        .map(|entry| entry.expect("readable").path())
        .collect();
    scripts.sort();
    assert!(!scripts.is_empty());
    for path in scripts {
        let text = std::fs::read_to_string(&path).expect("readable");
        let printed = run_script(&text);
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &printed).expect("writable");
            continue;
        }
        assert_eq!(printed, text, "{}", path.display());
    }
}

/// This order leaves only small tables for the end, and builds the largest table's key while the
/// others are copied.
#[test]
fn the_largest_table_goes_first() {
    let mut model = Model::new(true);
    model.submit("shop").expect("submitted");
    model.join("a", 1);
    model.turn();
    let lease = model.lease_of_task(0, 1);
    let mut result = model.honest(&TaskKind::Inspect { slots: 1 }, true);
    if let TaskResult::Inspected(catalog) = &mut result {
        catalog.tables.reverse();
    }
    let inspected = Command::RecordTask { lease, result };
    model.apply(inspected).expect("taken");
    while !model.turn().is_empty() {}
    let lease = model.lease_of_task(1, 1);
    let result = model.honest(&TaskKind::Create, true);
    let created = Command::RecordTask { lease, result };
    model.apply(created).expect("taken");
    let next: Vec<String> = model.turn().iter().map(line).collect();
    assert_eq!(next, ["assign p1 to w1"]);
}

/// An archive stores keys and indexes in its schema, and even an empty task costs two Raft round
/// trips.
#[test]
fn an_archive_has_no_tasks_for_keys_and_indexes() {
    let mut model = Model::new(true);
    model.submit("backup").expect("submitted");
    model.join("a", 4);
    to_its_end(&mut model, |_, result| {
        if let TaskResult::Inspected(catalog) = result {
            catalog.target.archive = Some("2026-12-18T170000Z-7f3a9c01".to_owned());
            let users = &mut catalog.tables[1].schema;
            users.foreign_keys.push(model::key_to_orders());
        }
    });
    let job = model.state.job(JOB).expect("submitted");
    let tasks: Vec<&str> = job.tasks().map(|(_, task)| task.kind.name()).collect();
    let needed = [
        "inspect",
        "create",
        "settle",
        "catalogue",
        "verify",
        "verify",
        "resolve",
    ];
    assert_eq!((job.phase, &tasks[..]), (Phase::Completed, &needed[..]));
    assert!(job.totals.iter().all(|table| table.indexed));
}

/// Ranges chosen by the target have no individual expected digest. Only their sum can be compared.
#[test]
fn ranges_of_the_target_prove_a_table_by_their_sum() {
    for extra in [0, 1] {
        let mut model = Model::new(true);
        model.asked = |spec| (spec.partition_bytes, spec.bucket_bytes) = (40, 40);
        model.submit("restore").expect("submitted");
        model.join("a", 4);
        let mut ranges = 0;
        to_its_end(&mut model, |kind, result| match (kind, &mut *result) {
            (_, TaskResult::Inspected(catalog)) => {
                catalog.source.archive = Some("2026-12-18T170000Z-7f3a9c01".to_owned());
            }
            (
                TaskKind::Verify {
                    table: TableNo(0),
                    cut: Some(cut),
                    ..
                },
                TaskResult::Digested(found),
            ) => {
                let some = |rows| Digest { rows, sum: 7 };
                match &**cut {
                    TargetCut::Wanted(_) => {
                        *result = TaskResult::Cut(model::catalog(true).tables.remove(0).key)
                    }
                    TargetCut::Range { range, .. } => {
                        ranges += 1;
                        *found = match (&range.from, &range.until) {
                            (None, _) => some(1 + extra),
                            (_, None) => *found - some(1) - some(2),
                            _ => some(2),
                        };
                    }
                }
            }
            _ => {}
        });
        let job = model.state.job(JOB).expect("submitted");
        let failure = job.failure.as_ref().map(|failure| failure.code);
        let expected = (extra > 0).then_some(Code::Differences);
        assert_eq!(
            (ranges, job.totals[0].verified, failure),
            (3, extra == 0, expected)
        );
    }
}

/// Runs the job to its end with workers that report success. `change` may modify each task result.
fn to_its_end(model: &mut Model, mut change: impl FnMut(&TaskKind, &mut TaskResult)) {
    for _ in 0..12 {
        while !model.turn().is_empty() {}
        for (lease, kind) in model.running_tasks() {
            let mut result = model.honest(&kind, true);
            change(&kind, &mut result);
            let done = Command::RecordTask { lease, result };
            model.apply(done).expect("taken");
        }
        for (lease, stage) in model.held() {
            let Unit::Partition(no) = lease.unit else {
                continue;
            };
            let (loaded, committed) = (Model::loaded(no), lease.epoch);
            let said = match stage {
                Stage::Leased { .. } => Command::RecordPrepared { lease, loaded },
                _ => Command::RecordCommitted { lease, committed },
            };
            model.apply(said).expect("taken");
        }
    }
}

/// Runs a script and returns it with the actual output of each block.
fn run_script(text: &str) -> String {
    let mut model: Option<Model> = None;
    let mut printed = String::new();
    for block in text.split("\n\n").map(str::trim_end) {
        if !block.contains("\n----") {
            printed += &format!("{block}\n\n");
            continue;
        }
        let (commands, _) = block.split_once("\n----").expect("checked above");
        printed += &format!("{commands}\n----\n");
        for command in commands.lines().filter(|line| !line.starts_with('#')) {
            for output in run(&mut model, command) {
                printed += &format!("{output}\n");
            }
        }
        printed.push('\n');
    }
    printed.truncate(printed.trim_end().len());
    printed + "\n"
}

fn run(slot: &mut Option<Model>, command: &str) -> Vec<String> {
    let words: Vec<&str> = command.split_whitespace().collect();
    if words[0] == "cluster" {
        *slot = Some(Model::new(words[1] == "durable"));
        return Vec::new();
    }
    let model = slot
        .as_mut()
        .expect("a script begins with `cluster durable|held`");
    match words.as_slice() {
        ["log" | "follow" | "verify" | "small" | "connections", ..] => {
            before_submit(model, words.as_slice());
            Vec::new()
        }
        ["written", table] => {
            model.log_end += 1;
            model.touched.push(number(table));
            Vec::new()
        }
        ["events"] => {
            let followed = |event: &common::state::Event| match &event.kind {
                EventKind::Secured { position } => Some(format!("secured {position}")),
                EventKind::Followed { position, .. } => Some(format!("followed to {position}")),
                EventKind::CompletionAsked => Some("completion asked".to_owned()),
                EventKind::OptionsChanged { options } => Some(format!("changed {options:?}")),
                EventKind::JobFailed { failure } => Some(failure.to_string()),
                _ => None,
            };
            model.state.events_after(0).filter_map(followed).collect()
        }
        ["submit", name] => vec![outcome(model.submit(name))],
        ["join", name, slots] => {
            vec![
                model
                    .join(name, slots.parse().expect("a number"))
                    .to_string(),
            ]
        }
        ["silent", worker] => {
            model.set_health(WorkerId(number(worker)), Health::Lost);
            Vec::new()
        }
        ["after", ms] => {
            model.view.now = model.view.now.plus(ms.parse().expect("a number"));
            Vec::new()
        }
        ["turn"] => model.turn().iter().map(line).collect(),
        ["turns"] => {
            let turns = std::iter::from_fn(|| Some(model.turn()).filter(|turn| !turn.is_empty()));
            turns.flatten().map(|command| line(&command)).collect()
        }
        ["directives", worker] => shown_directives(&model.state, WorkerId(number(worker))),
        ["state"] => shown_state(&model.state),
        words => {
            let command = said(model, words);
            vec![outcome(model.apply(command))]
        }
    }
}

/// Handles script commands that configure the source's change log or the spec of the next job.
fn before_submit(model: &mut Model, words: &[&str]) {
    match words {
        ["log", "usable"] => model.log = Some(common::change::LogFacts::Usable),
        ["log", "older"] => model.older = true,
        ["follow", "live"] => model.asked = |spec| spec.follow = FollowMode::Live,
        ["follow", "from"] => {
            model.asked = |spec| {
                spec.follow = FollowMode::Live;
                spec.from = Some("log:1".to_owned());
            }
        }
        ["verify"] => {
            model.asked = |spec| spec.purpose = Purpose::Verify(VerifyOptions::default());
        }
        ["small", "partitions"] => {
            model.asked = |spec| (spec.partition_bytes, spec.bucket_bytes) = (40, 40);
        }
        ["connections"] => {
            model.asked = |spec| {
                (spec.partition_bytes, spec.bucket_bytes) = (40, 40);
                spec.parallel.max_source_connections = Some(3);
                spec.parallel.max_target_connections = Some(2);
            }
        }
        _ => panic!("unknown job option: {words:?}"),
    }
}

/// Converts a script line for a worker report or a user request into a command.
fn said(model: &Model, words: &[&str]) -> Command {
    match words {
        ["prepared", partition, epoch] => {
            let lease = model.partition_lease(number(partition), number(epoch));
            let loaded = Model::loaded(PartitionNo(number(partition)));
            Command::RecordPrepared { lease, loaded }
        }
        ["committed", partition, epoch, "of", committed] => {
            let lease = model.partition_lease(number(partition), number(epoch));
            let committed = common::epoch::Epoch(number(committed));
            Command::RecordCommitted { lease, committed }
        }
        ["failed", partition, epoch, class] => {
            let lease = if partition.starts_with('t') {
                model.lease_of_task(number(partition), number(epoch))
            } else {
                model.partition_lease(number(partition), number(epoch))
            };
            let class = match *class {
                "transient" => ErrorClass::Transient,
                "fenced" => ErrorClass::Fenced,
                _ => ErrorClass::Permanent,
            };
            let failure = Failure::new(Code::TargetRejected, "duplicate key");
            Command::RecordFailed {
                lease,
                class,
                failure,
            }
        }
        ["task", task, epoch, word] => {
            let lease = model.lease_of_task(number(task), number(epoch));
            let kind = model.state.job(JOB).and_then(|job| {
                job.tasks()
                    .find(|(no, _)| no.0 == number(task))
                    .map(|(_, task)| task.kind.clone())
            });
            let kind = kind.expect("the task exists");
            let mut result = model.honest(&kind, *word != "moved");
            if let (TaskResult::Compared(compared), "differs" | "busy") = (&mut result, *word) {
                compared.at_target.rows += 1;
                compared.counts.extra = u64::from(*word == "differs");
                compared.written_since = *word == "busy";
            }
            if let (TaskResult::Followed(mark), "back") = (&mut result, *word) {
                mark.position = model::position(0);
            }
            if let (TaskResult::Examined(found), "differs") = (&mut result, *word) {
                found.at_source.rows = 3;
                found.at_target.rows = 2;
                found.counts.missing = 1;
            }
            if let (TaskResult::Digested(digest), "differs") = (&mut result, *word) {
                digest.sum += 1;
            }
            Command::RecordTask { lease, result }
        }
        ["complete"] => model::complete(),
        ["amend", what] => amended(model, what),
        ["intent", word] => {
            let intent = match *word {
                "run" => Intent::Run,
                "pause" => Intent::Pause,
                _ => Intent::Cancel,
            };
            Command::SetIntent { job: JOB, intent }
        }
        _ => panic!("no command: {words:?}"),
    }
}

/// Returns a command that changes one option of the job.
fn amended(model: &Model, what: &str) -> Command {
    let mut spec = model.state.job(JOB).expect("the job exists").spec.clone();
    match what {
        "drift" => spec.drift = DriftMode::Apply,
        "follow" => spec.follow = FollowMode::Live,
        "exclude" => spec.exclude.push("x".to_owned()),
        "chunk" => spec.partition_bytes *= 2,
        _ => {}
    }
    let spec = Box::new(spec);
    Command::AmendJob {
        job: JOB,
        spec,
        before: None,
    }
}

/// Parses the number in an id such as `p3`, `e2`, `w1` or `t0`.
fn number(word: &str) -> u32 {
    word.trim_start_matches(|c: char| c.is_ascii_alphabetic())
        .parse()
        .expect("a number")
}

fn outcome(answer: Result<common::state::Applied, common::state::Rejected>) -> String {
    match answer {
        Ok(_) => "ok".to_owned(),
        Err(rejected) => format!("rejected: {rejected}"),
    }
}

fn shown_directives(state: &State, worker: WorkerId) -> Vec<String> {
    let wanted = directives(state, worker)
        .into_iter()
        .map(|directive| match directive.order {
            Order::Prepare { spec, decided } => {
                let ranges = spec.ranges.len();
                let decided =
                    decided.map_or(String::new(), |epoch| format!(", {epoch} was decided"));
                format!(
                    "{} prepare {} ({ranges} ranges){decided}",
                    directive.lease, spec.table
                )
            }
            Order::Commit => format!("{} commit", directive.lease),
            Order::Run { task } => format!("{} run {}", directive.lease, task.name()),
        });
    wanted.collect()
}

fn shown_state(state: &State) -> Vec<String> {
    let job = state.job(JOB).expect("submitted");
    let mut lines = vec![format!(
        "{} {:?} redone {}",
        job.phase, job.intent, job.redone
    )];
    // Transcripts of CDC jobs show tasks but omit partitions.
    let partitions = if job.is_followed() {
        &[]
    } else {
        job.partitions()
    };
    for (no, partition) in (0u32..).zip(partitions) {
        let stage = match &partition.stage {
            Stage::Waiting => "waiting".to_owned(),
            Stage::Leased {
                worker,
                decided: None,
            } => format!("leased {worker}"),
            Stage::Leased {
                worker,
                decided: Some(decided),
            } => {
                format!("leased {worker}, {} is to be committed", decided.txn)
            }
            Stage::Prepared { worker, .. } => format!("prepared {}", owner(*worker)),
            Stage::Committing { worker, decided } => {
                format!("committing {} by {}", decided.txn, owner(*worker))
            }
            Stage::Committed { txn, .. } => format!("committed {txn}"),
        };
        lines.push(format!("p{no} {} {stage}", partition.epoch));
    }
    for (no, task) in job.tasks() {
        let stage = match task.stage {
            TaskStage::Waiting { .. } => "waiting".to_owned(),
            TaskStage::Leased { worker } => format!("leased {worker}"),
            TaskStage::Done => continue,
            TaskStage::Dropped => continue,
        };
        let to = match &task.kind {
            TaskKind::Follow { to, .. } => format!(" {to:?}"),
            TaskKind::Compare { table, .. } => format!(" {table}"),
            _ => String::new(),
        };
        let name = task.kind.name();
        lines.push(format!("{no} {} {name}{to} {stage}", task.epoch));
    }
    for (table, verdict) in job.verdicts.iter().enumerate() {
        let (done, ranges) = (verdict.ranges_done, verdict.ranges);
        let (one, two) = (verdict.at_source.rows, verdict.at_target.rows);
        let missing = verdict.counts.missing;
        lines.push(format!(
            "table{table}: {done} of {ranges} ranges, {one} and {two} rows, {missing} missing"
        ));
    }
    lines
}

fn owner(worker: Option<WorkerId>) -> String {
    worker.map_or("nobody".to_owned(), |worker| worker.to_string())
}
