//! Tests of the SQLite write block under concurrent writes, on both a CDC source and a CDC target.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::JobUid;
use common::cutover::WriteBlockMethod;
use common::plan::TablePlan;
use common::plan::preflight_result::{CheckOutcome, CheckScope};
use common::schema::TableSchema;
use connector_base::{
    CaptureSetupRequest, CdcSource, CutoverCounters, CutoverRole, LeaseCheck, LogPositions,
    WriteBlockRequest, WriteBlocker,
};

use super::cdc::fixture::{assert_equal, initial_copy};
use super::support::*;
use crate::conformance::test_replicator::TestReplicator;
use crate::support::concurrent_writers::{WriterGroup, WriterState, write_block_work};

const ROUNDS: usize = 15;
const TABLES: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, v);
    CREATE TABLE b (id INTEGER PRIMARY KEY AUTOINCREMENT, v);";
const COUNT: &str = "SELECT (SELECT count(*) FROM a) + (SELECT count(*) FROM b)";

/// The transactions that writers repeat: an autocommit insert, and a read followed by inserts into
/// two tables.
const WRITER_TRANSACTIONS: [&[&str]; 2] = [
    &["INSERT INTO a (v) VALUES (1)"],
    &[
        "BEGIN",
        "SELECT count(*) FROM b",
        "INSERT INTO b (v) VALUES (2)",
        "INSERT INTO a (v) VALUES (2)",
        "COMMIT",
    ],
];

async fn run_writer(path: PathBuf, writer: Arc<WriterState>) {
    let mut conn = connect(&path).await;
    while writer.is_running() {
        let mut refused = None;
        for sql in WRITER_TRANSACTIONS[writer.index % WRITER_TRANSACTIONS.len()] {
            if let Err(error) = sqlx::raw_sql(*sql).execute(&mut conn).await {
                refused = Some(error.to_string());
                break;
            }
        }
        if let Some(message) = &refused {
            let _ = sqlx::raw_sql("ROLLBACK").execute(&mut conn).await;
            if message.contains("locked") {
                continue;
            }
            assert!(
                message.contains("read-only") && message.contains("shop"),
                "{message}"
            );
        }
        writer.record_attempt(refused.is_none());
    }
}

/// Prepares the target for cutover: installs the capture triggers for reverse replication and
/// blocks writes.
async fn prepare_target(to: &Path, new: &WriteBlockRequest, back: &JobUid, plans: &[TablePlan]) {
    let target = connector(to);
    let secure = CaptureSetupRequest {
        job: back.clone(),
        tables: plans.to_vec(),
        skipped: Default::default(),
        may_fail_over: false,
        sets_identity: false,
        publication: None,
        current: LeaseCheck::always(),
    };
    run_script(to, "PRAGMA journal_mode = WAL").await;
    target
        .establish_start_position(secure)
        .await
        .expect("the start position should be established");
    target.arm(new, true).await.expect("write block installed");
}

#[tokio::test(flavor = "multi_thread")]
async fn write_block_stops_applications_but_not_cdc() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, TABLES).await;
    let pair = initial_copy(&from, &to, async |_| {}).await;
    let (source, target) = (connector(&from), connector(&to));
    let (job, plans) = (&pair.case.job, &pair.case.plan.tables);
    let tables: Vec<TableSchema> = plans.iter().map(|plan| plan.source.clone()).collect();
    let writers = WriterGroup::new(4);
    let each = writers.handles();
    let tasks = each.map(|writer| tokio::spawn(run_writer(from.clone(), writer)));
    let tasks: Vec<_> = tasks.collect();
    let mut work = write_block_work(job, 1, &tables);
    source
        .arm(&work, false)
        .await
        .expect("write block installed");
    let new = WriteBlockRequest {
        end: CheckScope::Target,
        ..work.clone()
    };
    let back = JobUid::parse(&"9".repeat(32)).expect("32 hex digits");
    // Start CDC before the target's write block exists, as in a real job.
    let mut follower = TestReplicator::new(&pair, 1).await;
    prepare_target(&to, &new, &back, plans).await;
    let mut end = pair.start.position.clone();
    for round in 0..ROUNDS {
        writers.wait_for_writes().await;
        work.turn += 1;
        source.close(&work).await.expect("closed");
        end = source
            .log_end()
            .await
            .expect("the end position should be readable");
        let rows = query_column(&from, COUNT).await;
        writers.wait_for_rejections().await;
        let later = query_column(&from, COUNT).await;
        assert_eq!(
            later, rows,
            "a row was written after the write block in round {round}"
        );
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
    let message = other.expect_err("writes are blocked").to_string();
    assert!(message.contains("read-only"), "{message}");
    source.open(&work).await.expect("opened");
    assert_counter_synchronized(&from, &to, &work, &new).await;
    writers.stop();
    for task in tasks {
        task.await.expect("the task should finish");
    }
    for (side, work) in [(&source, &work), (&target, &new)] {
        side.disarm(work).await.expect("write block removed");
        side.release(&work.job).await.expect("released");
        side.release(&back).await.expect("released");
    }
    let left = "SELECT name FROM sqlite_master WHERE name LIKE 'sterna\\_g%' ESCAPE '\\' OR type = 'trigger'";
    assert!(query_column(&from, left).await.is_empty() && query_column(&to, left).await.is_empty());
}

/// The counter must reflect all issued values, including those of deleted rows.
async fn assert_counter_synchronized(
    from: &Path,
    to: &Path,
    work: &WriteBlockRequest,
    new: &WriteBlockRequest,
) {
    let (source, target) = (connector(from), connector(to));
    run_script(
        from,
        "INSERT INTO a VALUES (5000000, 1); DELETE FROM a WHERE id = 5000000",
    )
    .await;
    let numbers = source.counter_values(work).await.expect("sequence values");
    target.raise_counters(new, &numbers).await.expect("raised");
    let next = "SELECT seq FROM sqlite_sequence WHERE name = 'a'";
    assert!(
        query_column(to, next).await[0]
            .parse::<u64>()
            .expect("a number")
            >= 5_000_000
    );
}

#[tokio::test]
async fn stale_fencing_tokens_and_virtual_tables_are_reported() {
    let (_keep, from, _) = temp_paths();
    run_script(&from, TABLES).await;
    run_script(&from, "CREATE VIRTUAL TABLE words USING fts5(w)").await;
    let source = connector(&from);
    let tables = inspect_for(&from, "sqlite:/t").await.tables;
    let mut work = write_block_work(&uid(), 5, &tables);
    let error = source
        .close(&work)
        .await
        .expect_err("the write block is not installed");
    assert_eq!(error.failure.code, Code::CheckFound, "{error}");
    source
        .arm(&work, true)
        .await
        .expect("write block installed");
    work.turn = 4;
    for late in [source.open(&work).await, source.disarm(&work).await] {
        let late = late.expect_err("the fencing token is stale");
        assert_eq!(late.class, ErrorClass::Fenced, "{late}");
    }
    work.turn = 6;
    source.disarm(&work).await.expect("write block removed");
    source
        .open(&work)
        .await
        .expect("unblocking should succeed without a write block");
    let found = source.run_prechecks(&work, CutoverRole::Old).await;
    let bad = found
        .iter()
        .filter(|check| check.grade != CheckOutcome::Passed);
    let bad: Vec<&str> = bad.map(|check| check.name.as_str()).collect();
    assert_eq!(bad, ["write-stop-gaps"], "{found:?}");
}

#[tokio::test]
async fn read_only_mode_is_rejected_and_manual_mode_is_accepted() {
    let (_keep, from, _) = temp_paths();
    run_script(&from, TABLES).await;
    let source = connector(&from);
    let tables = inspect_for(&from, "sqlite:/t").await.tables;
    let mut work = write_block_work(&uid(), 1, &tables);
    work.stop = WriteBlockMethod::ReadOnly;
    let found = source.run_prechecks(&work, CutoverRole::Old).await;
    let mut bad = found
        .iter()
        .filter(|check| check.grade == CheckOutcome::Failed);
    let bad = bad.next().expect("read-only mode should fail a check");
    assert!(bad.found.contains("read-only"), "{bad:?}");
    work.stop = WriteBlockMethod::ByHand;
    source.close(&work).await.expect("no session is writing");
    run_script(&from, "INSERT INTO a (v) VALUES (1)").await;
}

#[tokio::test]
async fn missing_trigger_is_detected_before_writes_are_blocked() {
    let (_keep, from, _) = temp_paths();
    run_script(&from, TABLES).await;
    let source = connector(&from);
    let tables = inspect_for(&from, "sqlite:/t").await.tables;
    let work = write_block_work(&uid(), 1, &tables);
    source
        .arm(&work, false)
        .await
        .expect("write block installed");
    let one = "SELECT name FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'b' LIMIT 1";
    let removed = format!("DROP TRIGGER \"{}\"", query_column(&from, one).await[0]);
    run_script(&from, &removed).await;
    let error = source
        .close(&work)
        .await
        .expect_err("one trigger is missing");
    assert_eq!(error.failure.code, Code::CheckFound, "{error}");
    assert!(
        error
            .failure
            .what
            .contains("triggers of table b are missing"),
        "{error}"
    );
    run_script(&from, "INSERT INTO a (v) VALUES (1)").await;
    // Installing the write block again restores all triggers.
    source
        .arm(&work, false)
        .await
        .expect("write block installed");
    source.close(&work).await.expect("closed");
}
