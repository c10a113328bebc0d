//! Golden transcript tests of the state machine. Each block in `scripts/*.txt` has commands, a
//! `----` line and the expected output. `UPDATE=1 cargo test` regenerates the files; review the
//! diff before committing.

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::{PartitionNo, TableNo, TaskNo, WorkerId};
use common::cdc::{DriftMode, FollowMode};
use common::cutover::Side;
use common::protocol::lease::WorkUnit;
use common::protocol::messages::WorkOrder;
use common::protocol::task::{TargetRangeScan, TaskKind, TaskResult};
use common::row::digest::Digest;
use common::spec::job::JobPurpose;
use common::verify::VerifyOptions;
use control::scheduling::directives::worker_directives;
use control::scheduling::failure_detector::WorkerHealth;
use control::state::{
    Command, EventKind, Intent, PartitionStage, Phase, State, SwitchRequest, TaskStage,
};

use crate::support::cluster_model::{self, ClusterModel, JOB, format_command};

#[test]
fn scripts_produce_their_expected_output() {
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
fn largest_table_is_scheduled_first() {
    let mut model = ClusterModel::new(true);
    model.submit("shop").expect("submitted");
    model.add_worker("a", 1);
    model.tick();
    let lease = model.task_lease(0, 1);
    let mut result = model.task_result(&TaskKind::Inspect { slots: 1 }, true);
    if let TaskResult::Inspected(catalog) = &mut result {
        catalog.tables.reverse();
    }
    let inspected = Command::RecordTask { lease, result };
    model.apply(inspected).expect("taken");
    while !model.tick().is_empty() {}
    let lease = model.task_lease(1, 1);
    let result = model.task_result(&TaskKind::Create, true);
    let created = Command::RecordTask { lease, result };
    model.apply(created).expect("taken");
    let next: Vec<String> = model.tick().iter().map(format_command).collect();
    assert_eq!(next, ["assign p1 to w1"]);
}

/// An archive stores keys and indexes in its schema, and even an empty task costs two Raft round
/// trips.
#[test]
fn an_archive_has_no_tasks_for_keys_and_indexes() {
    let mut model = ClusterModel::new(true);
    model.submit("backup").expect("submitted");
    model.add_worker("a", 4);
    run_to_end(&mut model, |_, result| {
        if let TaskResult::Inspected(catalog) = result {
            catalog.target.archive = Some("2026-12-18T170000Z-7f3a9c01".to_owned());
            let users = &mut catalog.tables[1].schema;
            users
                .foreign_keys
                .push(cluster_model::foreign_key_to_orders());
        }
    });
    let job = model.state.job(JOB).expect("submitted");
    let tasks: Vec<&str> = job
        .units
        .tasks()
        .map(|(_, task)| task.kind.name())
        .collect();
    let needed = [
        "inspect",
        "create",
        "settle",
        "catalogue",
        "verify",
        "verify",
        "resolve",
    ];
    assert_eq!((job.phase(), &tasks[..]), (Phase::Completed, &needed[..]));
    assert!(job.totals.iter().all(|table| table.indexed));
}

#[test]
fn a_backup_refuses_a_cutover() {
    let mut model = ClusterModel::new(true);
    model.configure = |spec| spec.target.url = "file:///backups".to_owned();
    model.submit("backup").expect("submitted");
    model.add_worker("a", 4);
    run_to_end(&mut model, |_, _| {});
    let request = SwitchRequest {
        job: JOB,
        to: Side::Target,
        dry_run: false,
        without_reverse: false,
    };
    let refusal = format!("{:?}", model.apply(Command::Switch(request)));
    assert!(refusal.contains("only a migration"), "{refusal}");
}

/// Ranges chosen by the target have no individual expected digest. Only their sum can be compared.
#[test]
fn table_is_verified_by_the_sum_of_target_range_digests() {
    for extra in [0, 1] {
        let mut model = ClusterModel::new(true);
        model.configure = |spec| (spec.partition_bytes, spec.bucket_bytes) = (40, 40);
        model.submit("restore").expect("submitted");
        model.add_worker("a", 4);
        let mut ranges = 0;
        run_to_end(&mut model, |kind, result| match (kind, &mut *result) {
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
                    TargetRangeScan::Wanted(_) => {
                        *result = TaskResult::Cut(cluster_model::catalog(true).tables.remove(0).key)
                    }
                    TargetRangeScan::Range { range, .. } => {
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
        let failure = job.failure().map(|failure| failure.code);
        let expected = (extra > 0).then_some(Code::Differences);
        // A table whose early read-back differs is read again.
        assert_eq!(
            (ranges, job.totals[0].verified, failure),
            (3 + 3 * extra, extra == 0, expected)
        );
    }
}

/// Runs the job to its end with workers that report success. `change` may modify each task result.
fn run_to_end(model: &mut ClusterModel, mut change: impl FnMut(&TaskKind, &mut TaskResult)) {
    for _ in 0..20 {
        while !model.tick().is_empty() {}
        for (lease, kind) in model.running_tasks() {
            let mut result = model.task_result(&kind, true);
            change(&kind, &mut result);
            let done = Command::RecordTask { lease, result };
            model.apply(done).expect("taken");
        }
        for (lease, stage) in model.leased_partitions() {
            let WorkUnit::Partition(no) = lease.unit else {
                continue;
            };
            let (loaded, committed) = (ClusterModel::load_result(no), lease.epoch);
            let command = match stage {
                PartitionStage::Leased { .. } => Command::prepared(lease, loaded),
                _ => Command::RecordCommitted { lease, committed },
            };
            model.apply(command).expect("taken");
        }
    }
}

/// Runs a script and returns it with the actual output of each block.
fn run_script(text: &str) -> String {
    let mut model: Option<ClusterModel> = None;
    let mut printed = String::new();
    for block in text.split("\n\n").map(str::trim_end) {
        if !block.contains("\n----") {
            printed += &format!("{block}\n\n");
            continue;
        }
        let (commands, _) = block.split_once("\n----").expect("checked above");
        printed += &format!("{commands}\n----\n");
        for command in commands.lines().filter(|line| !line.starts_with('#')) {
            for output in run_command(&mut model, command) {
                printed += &format!("{output}\n");
            }
        }
        printed.push('\n');
    }
    printed.truncate(printed.trim_end().len());
    printed + "\n"
}

fn run_command(slot: &mut Option<ClusterModel>, command: &str) -> Vec<String> {
    let words: Vec<&str> = command.split_whitespace().collect();
    if words[0] == "cluster" {
        *slot = Some(ClusterModel::new(words[1] == "durable"));
        return Vec::new();
    }
    let model = slot
        .as_mut()
        .expect("a script begins with `cluster durable|held`");
    match words.as_slice() {
        ["log" | "follow" | "verify" | "small" | "connections", ..] => {
            configure_job(model, words.as_slice());
            Vec::new()
        }
        ["written", table] => {
            model.log_end += 1;
            model.changed_tables.push(parse_id(table));
            Vec::new()
        }
        ["events"] => {
            let followed = |event: &control::state::Event| match &event.kind {
                EventKind::Secured { position } => Some(format!("secured {position}")),
                EventKind::Followed { position, .. } => Some(format!("followed to {position}")),
                EventKind::CompletionAsked => Some("completion asked".to_owned()),
                EventKind::OptionsChanged { options } => Some(format!("changed {options:?}")),
                EventKind::JobFailed { failure } => Some(failure.to_string()),
                _ => None,
            };
            model.state.events_after(0).filter_map(followed).collect()
        }
        ["submit", name] => vec![format_outcome(model.submit(name))],
        ["join", name, slots] => {
            vec![
                model
                    .add_worker(name, slots.parse().expect("a number"))
                    .to_string(),
            ]
        }
        ["silent", worker] => {
            model.set_health(WorkerId(parse_id(worker)), WorkerHealth::Lost);
            Vec::new()
        }
        ["after", ms] => {
            model.view.now = model.view.now.plus(ms.parse().expect("a number"));
            Vec::new()
        }
        ["turn"] => run_tick(model).unwrap_or_default(),
        ["turns"] => std::iter::from_fn(|| run_tick(model)).flatten().collect(),
        ["directives", worker] => format_directives(&model.state, WorkerId(parse_id(worker))),
        ["state"] => format_state(&model.state),
        words => {
            let command = parse_command(model, words);
            vec![format_outcome(model.apply(command))]
        }
    }
}

/// Runs one leader tick and returns its commands, or `None` if the leader is idle. The optional
/// `Analyze` tasks fail at once and are not shown, which leaves gaps in the task numbers;
/// `phase_overlap.rs` tests them and the early work that follows them.
fn run_tick(model: &mut ClusterModel) -> Option<Vec<String>> {
    let mut commands = Some(model.tick()).filter(|commands| !commands.is_empty())?;
    for (lease, kind) in model.running_tasks() {
        if matches!(kind.first_member(), TaskKind::Analyze { .. }) {
            commands.retain(|command| {
                !matches!(command, Command::AssignTask { task, .. } if lease.unit == WorkUnit::Task(*task))
            });
            let failed = Command::RecordFailed {
                lease,
                class: ErrorClass::Permanent,
                failure: Failure::new(Code::TargetRejected, "no statistics"),
            };
            model.apply(failed).expect("the lease is current");
        }
    }
    Some(commands.iter().map(format_command).collect())
}

/// Handles script commands that configure the source's change log or the spec of the next job.
fn configure_job(model: &mut ClusterModel, words: &[&str]) {
    match words {
        ["log", "usable"] => model.log = Some(common::cdc::CdcAvailability::Usable),
        ["follow", "live"] => model.configure = |spec| spec.follow = FollowMode::Live,
        ["follow", "from"] => {
            model.configure = |spec| {
                spec.follow = FollowMode::Live;
                spec.from = Some("log:1".to_owned());
            }
        }
        ["verify"] => {
            model.configure = |spec| spec.purpose = JobPurpose::Verify(VerifyOptions::default());
        }
        ["small", "partitions"] => {
            model.configure = |spec| (spec.partition_bytes, spec.bucket_bytes) = (40, 40);
        }
        ["connections"] => {
            model.configure = |spec| {
                (spec.partition_bytes, spec.bucket_bytes) = (40, 40);
                spec.parallel.max_source_connections = Some(3);
                spec.parallel.max_target_connections = Some(2);
            }
        }
        _ => panic!("unknown job option: {words:?}"),
    }
}

/// Converts a script line for a worker report or a user request into a command.
fn parse_command(model: &ClusterModel, words: &[&str]) -> Command {
    match words {
        ["prepared", partition, epoch] => {
            let lease = model.partition_lease(parse_id(partition), parse_id(epoch));
            let loaded = ClusterModel::load_result(PartitionNo(parse_id(partition)));
            Command::prepared(lease, loaded)
        }
        ["committed", partition, epoch, "of", committed] => {
            let lease = model.partition_lease(parse_id(partition), parse_id(epoch));
            let committed = common::protocol::lease::Epoch(parse_id(committed));
            Command::RecordCommitted { lease, committed }
        }
        ["failed", partition, epoch, class] => {
            let lease = if partition.starts_with('t') {
                model.task_lease(parse_id(partition), parse_id(epoch))
            } else {
                model.partition_lease(parse_id(partition), parse_id(epoch))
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
            let lease = model.task_lease(parse_id(task), parse_id(epoch));
            let units = &model.state.job(JOB).expect("the job exists").units;
            let kind = units[TaskNo(parse_id(task))].kind.clone();
            let mut result = model.task_result(&kind, *word != "moved");
            if let (TaskResult::Compared(compared), "differs" | "busy") = (&mut result, *word) {
                compared.at_target.rows += 1;
                compared.counts.extra = u64::from(*word == "differs");
                compared.written_since = *word == "busy";
            }
            if let (TaskResult::Followed(checkpoint), "back") = (&mut result, *word) {
                checkpoint.position = cluster_model::position(0);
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
        ["complete"] => cluster_model::complete_command(),
        ["amend", what] => amend_command(model, what),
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
fn amend_command(model: &ClusterModel, what: &str) -> Command {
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
fn parse_id(word: &str) -> u32 {
    word.trim_start_matches(|c: char| c.is_ascii_alphabetic())
        .parse()
        .expect("a number")
}

fn format_outcome(answer: Result<control::state::Applied, control::state::Rejected>) -> String {
    match answer {
        Ok(_) => "ok".to_owned(),
        Err(rejected) => format!("rejected: {rejected}"),
    }
}

fn format_directives(state: &State, worker: WorkerId) -> Vec<String> {
    let lines = worker_directives(state, worker)
        .into_iter()
        .map(|directive| match directive.order {
            WorkOrder::Prepare { spec, decided } => {
                let ranges = spec.ranges.len();
                let decided =
                    decided.map_or(String::new(), |epoch| format!(", {epoch} was decided"));
                format!(
                    "{} prepare {} ({ranges} ranges){decided}",
                    directive.lease, spec.table
                )
            }
            WorkOrder::PrepareGroup { .. } => unreachable!("the job has too few tables for groups"),
            WorkOrder::Commit => format!("{} commit", directive.lease),
            WorkOrder::Run { task } => format!("{} run {}", directive.lease, task.name()),
        });
    lines.collect()
}

fn format_state(state: &State) -> Vec<String> {
    let job = state.job(JOB).expect("submitted");
    let mut lines = vec![format!(
        "{} {:?} redone {}",
        job.phase(),
        job.intent,
        job.units.redone()
    )];
    // Transcripts of CDC jobs show tasks but omit partitions.
    let partitions = if job.is_followed() {
        &Default::default()
    } else {
        job.units.partitions()
    };
    for (no, partition) in (0u32..).zip(partitions) {
        let stage = match &partition.stage {
            PartitionStage::Waiting => "waiting".to_owned(),
            PartitionStage::Grouped { head, .. } => format!("grouped with {head}"),
            PartitionStage::Leased {
                worker,
                decided: None,
            } => format!("leased {worker}"),
            PartitionStage::Leased {
                worker,
                decided: Some(decided),
            } => {
                format!("leased {worker}, {} is to be committed", decided.txn)
            }
            PartitionStage::Prepared { worker, .. } => {
                format!("prepared {}", format_owner(*worker))
            }
            PartitionStage::Committing { worker, decided } => {
                format!("committing {} by {}", decided.txn, format_owner(*worker))
            }
            PartitionStage::Committed { txn, .. } => format!("committed {txn}"),
        };
        lines.push(format!("p{no} {} {stage}", partition.epoch));
    }
    for (no, task) in job.units.tasks() {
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
    for (table, verdict) in job.verdicts().enumerate() {
        let (done, ranges) = (verdict.ranges_done, verdict.ranges);
        let (one, two) = (verdict.at_source.rows, verdict.at_target.rows);
        let missing = verdict.counts.missing;
        lines.push(format!(
            "table{table}: {done} of {ranges} ranges, {one} and {two} rows, {missing} missing"
        ));
    }
    lines
}

fn format_owner(worker: Option<WorkerId>) -> String {
    worker.map_or("nobody".to_owned(), |worker| worker.to_string())
}
