//! Tests of the SQLite write block under concurrent writes, on both a CDC source and a CDC target.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use common::check::{End, Grade};
use common::code::{Code, ErrorClass};
use common::cutover::Stop;
use common::id::JobUid;
use common::plan::TablePlan;
use common::schema::TableSchema;
use worker::connector::{Current, Followable, GuardWork, Guardable, Place, SecureWork};

use crate::conformance::follower::Follower;
use crate::sqlite::follower::{assert_equal, copied};
use crate::sqlite::support::*;
use crate::writers::{Writer, Writers, guard_work};

const ROUNDS: usize = 15;
const TABLES: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, v);
    CREATE TABLE b (id INTEGER PRIMARY KEY AUTOINCREMENT, v);";
const COUNT: &str = "SELECT (SELECT count(*) FROM a) + (SELECT count(*) FROM b)";

/// The transactions that writers repeat: an autocommit insert, and a read followed by inserts into
/// two tables.
const STORIES: [&[&str]; 2] = [
    &["INSERT INTO a (v) VALUES (1)"],
    &[
        "BEGIN",
        "SELECT count(*) FROM b",
        "INSERT INTO b (v) VALUES (2)",
        "INSERT INTO a (v) VALUES (2)",
        "COMMIT",
    ],
];

async fn write(path: PathBuf, writer: Arc<Writer>) {
    let mut conn = connect(&path).await;
    while writer.goes_on() {
        let mut refused = None;
        for sql in STORIES[writer.no % STORIES.len()] {
            if let Err(error) = sqlx::raw_sql(*sql).execute(&mut conn).await {
                refused = Some(error.to_string());
                break;
            }
        }
        if let Some(said) = &refused {
            let _ = sqlx::raw_sql("ROLLBACK").execute(&mut conn).await;
            if said.contains("locked") {
                continue;
            }
            assert!(
                said.contains("read-only") && said.contains("shop"),
                "{said}"
            );
        }
        writer.note(refused.is_none());
    }
}

/// Prepares the target for cutover: installs the capture triggers for reverse replication and
/// blocks writes.
async fn make_ready(to: &Path, new: &GuardWork, back: &JobUid, plans: &[TablePlan]) {
    let target = connector(to);
    let secure = SecureWork {
        job: back.clone(),
        tables: plans.to_vec(),
        sets_identity: false,
        current: Current::always(),
    };
    script(to, "PRAGMA journal_mode = WAL").await;
    target.secure(secure).await.expect("secured");
    target.arm(new, true).await.expect("armed");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_comes_after_the_gate_has_closed_and_ours_go_on() {
    let (_keep, from, to) = files();
    script(&from, TABLES).await;
    let pair = copied(&from, &to, async |_| {}).await;
    let (source, target) = (connector(&from), connector(&to));
    let (job, plans) = (&pair.case.job, &pair.case.plan.tables);
    let tables: Vec<TableSchema> = plans.iter().map(|plan| plan.source.clone()).collect();
    let writers = Writers::new(4);
    let each = writers.each();
    let tasks = each.map(|writer| tokio::spawn(write(from.clone(), writer)));
    let tasks: Vec<_> = tasks.collect();
    let mut work = guard_work(job, 1, &tables);
    source.arm(&work, false).await.expect("armed");
    let new = GuardWork {
        end: End::Target,
        ..work.clone()
    };
    let back = JobUid::parse(&"9".repeat(32)).expect("32 hex digits");
    // Start CDC before the target's write block exists, as in a real job.
    let mut follower = Follower::new(&pair, 1).await;
    make_ready(&to, &new, &back, plans).await;
    let mut end = pair.p0.position.clone();
    for round in 0..ROUNDS {
        writers.write().await;
        work.turn += 1;
        source.close(&work).await.expect("closed");
        end = source.log_end().await.expect("an end");
        let rows = texts(&from, COUNT).await;
        writers.are_refused().await;
        let later = texts(&from, COUNT).await;
        assert_eq!(later, rows, "a row was written after the write block in round {round}");
        work.turn += 1;
        if round + 1 < ROUNDS {
            source.open(&work).await.expect("opened");
        }
    }
    while follower.position.order < end.order {
        let step = follower.step(&pair, false).await;
        step.expect("CDC changes should pass through the write block");
    }
    drop(follower);
    assert_equal(&from, &to, plans).await;
    let mut other = connect(&to).await;
    let other = sqlx::raw_sql("DELETE FROM a").execute(&mut other).await;
    let said = other.expect_err("writes are blocked").to_string();
    assert!(said.contains("read-only"), "{said}");
    // The counter must reflect all issued values, including those of deleted rows.
    source.open(&work).await.expect("opened");
    script(
        &from,
        "INSERT INTO a VALUES (5000000, 1); DELETE FROM a WHERE id = 5000000",
    )
    .await;
    let numbers = source.numbers(&work).await.expect("numbers");
    target.raise(&new, &numbers).await.expect("raised");
    let next = "SELECT seq FROM sqlite_sequence WHERE name = 'a'";
    assert!(texts(&to, next).await[0].parse::<u64>().expect("a number") >= 5_000_000);
    writers.end();
    for task in tasks {
        task.await.expect("it ends");
    }
    for (side, work) in [(&source, &work), (&target, &new)] {
        side.disarm(work).await.expect("disarmed");
        side.release(&work.job).await.expect("released");
        side.release(&back).await.expect("released");
    }
    let left = "SELECT name FROM sqlite_master WHERE name LIKE 'sterna\\_g%' ESCAPE '\\' OR type = 'trigger'";
    assert!(texts(&from, left).await.is_empty() && texts(&to, left).await.is_empty());
}

#[tokio::test]
async fn older_turns_and_virtual_tables_are_named() {
    let (_keep, from, _) = files();
    script(&from, TABLES).await;
    script(&from, "CREATE VIRTUAL TABLE words USING fts5(w)").await;
    let source = connector(&from);
    let tables = inspect_for(&from, "sqlite:/t").await.tables;
    let mut work = guard_work(&uid(), 5, &tables);
    let error = source.close(&work).await.expect_err("the write block is not installed");
    assert_eq!(error.failure.code, Code::CheckFound, "{error}");
    source.arm(&work, true).await.expect("armed");
    work.turn = 4;
    for late in [source.open(&work).await, source.disarm(&work).await] {
        let late = late.expect_err("the fencing token is stale");
        assert_eq!(late.class, ErrorClass::Fenced, "{late}");
    }
    work.turn = 6;
    source.disarm(&work).await.expect("disarmed");
    source.open(&work).await.expect("unblocking should succeed without a write block");
    let found = source.findings(&work, Place::Old).await;
    let bad = found.iter().filter(|check| check.grade != Grade::Passed);
    let bad: Vec<&str> = bad.map(|check| check.name.as_str()).collect();
    assert_eq!(bad, ["write-stop-gaps"], "{found:?}");
}

#[tokio::test]
async fn a_file_can_t_be_read_only_and_who_writes_is_waited_for() {
    let (_keep, from, _) = files();
    script(&from, TABLES).await;
    let source = connector(&from);
    let tables = inspect_for(&from, "sqlite:/t").await.tables;
    let mut work = guard_work(&uid(), 1, &tables);
    work.stop = Stop::ReadOnly;
    let found = source.findings(&work, Place::Old).await;
    let mut bad = found.iter().filter(|check| check.grade == Grade::Failed);
    let bad = bad.next().expect("read-only mode should fail a check");
    assert!(bad.found.contains("read-only"), "{bad:?}");
    work.stop = Stop::ByHand;
    source.close(&work).await.expect("nobody writes");
    script(&from, "INSERT INTO a (v) VALUES (1)").await;
}

#[tokio::test]
async fn a_guard_that_was_removed_is_missed_before_anybody_is_stopped() {
    let (_keep, from, _) = files();
    script(&from, TABLES).await;
    let source = connector(&from);
    let tables = inspect_for(&from, "sqlite:/t").await.tables;
    let work = guard_work(&uid(), 1, &tables);
    source.arm(&work, false).await.expect("armed");
    let one = "SELECT name FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'b' LIMIT 1";
    let removed = format!("DROP TRIGGER \"{}\"", texts(&from, one).await[0]);
    script(&from, &removed).await;
    let error = source.close(&work).await.expect_err("one trigger is missing");
    assert_eq!(error.failure.code, Code::CheckFound, "{error}");
    assert!(error.failure.what.starts_with("b lacks"), "{error}");
    script(&from, "INSERT INTO a (v) VALUES (1)").await;
    // Installing the write block again restores all triggers.
    source.arm(&work, false).await.expect("armed");
    source.close(&work).await.expect("closed");
}
