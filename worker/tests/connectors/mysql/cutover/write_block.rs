//! Tests of the MySQL and MariaDB write block under concurrent writes: no write commits late, DML
//! cannot bypass the block, and it survives a crash. Also tests AUTO_INCREMENT and sequence
//! synchronization.

use std::sync::Arc;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::cutover::SequenceValue;
use common::plan::preflight_result::{CheckOutcome, CheckScope};
use common::schema::TableSchema;
use connector_base::api::change_stream_and_applier::WRITE_BASELINE_LANE;
use connector_base::{
    CutoverCounters, CutoverRole, ExternalWrites, LogPositions, WriteBaselineRequest,
    WriteBlockRequest, WriteBlocker,
};
use mysql_async::prelude::Queryable;
use test_support::servers::mysql9::Mysql9;
use test_support::wait::{secs, until};

use crate::mysql::apply::{MysqlApplyFixture, SIMPLE_TABLE, single_insert};
use crate::mysql::cdc::BinlogFixture;
use crate::mysql::support::{
    connect_at, new_job_id, private_server, query_at, run_at, shared_port,
};
use crate::support::concurrent_writers::{
    WriterGroup, WriterState, count_inserts, write_block_work,
};
use crate::support::net_changes::ApplyNetChanges;

const ROUNDS: usize = 8;
const READ_ONLY_ERROR: u16 = 1290;
const TABLES: [(&str, &str); 3] = [
    (
        "a",
        "CREATE TABLE a (id INT AUTO_INCREMENT PRIMARY KEY, v INT)",
    ),
    (
        "b",
        "CREATE TABLE b (id INT AUTO_INCREMENT PRIMARY KEY, v INT)",
    ),
    ("c", "CREATE TABLE c (id INT PRIMARY KEY, v INT NOT NULL)"),
];

/// The transactions that writers repeat: an autocommit insert, an insert under an earlier snapshot,
/// and inserts into two tables.
const WRITER_TRANSACTIONS: [&[&str]; 3] = [
    &["INSERT INTO a (v) VALUES (1)"],
    &[
        "START TRANSACTION WITH CONSISTENT SNAPSHOT",
        "SELECT COUNT(*) FROM b",
        "INSERT INTO a (v) VALUES (2)",
        "COMMIT",
    ],
    &[
        "BEGIN",
        "INSERT INTO b (v) VALUES (3)",
        "INSERT INTO a (v) SELECT 3",
        "COMMIT",
    ],
];

async fn run_writer(port: u16, database: String, writer: Arc<WriterState>) {
    let mut conn = connect_at(port, &database).await;
    while writer.is_running() {
        let mut refused = None;
        for sql in WRITER_TRANSACTIONS[writer.index % WRITER_TRANSACTIONS.len()] {
            if let Err(error) = conn.query_drop(*sql).await {
                refused = Some(error);
                break;
            }
        }
        if let Some(error) = &refused {
            conn.query_drop("ROLLBACK").await.expect("rolled back");
            let mysql_async::Error::Server(cause) = error else {
                panic!("{error}");
            };
            match cause.code {
                READ_ONLY_ERROR => assert!(cause.message.contains("job shop"), "{cause}"),
                // Lock wait timeout (1205), deadlock (1213), or a snapshot that stayed open longer
                // than trigger installation waits (1412).
                1205 | 1213 | 1412 => continue,
                _ => panic!("{error}"),
            }
        }
        writer.record_attempt(refused.is_none());
    }
}

fn schemas(fixture: &BinlogFixture) -> Vec<TableSchema> {
    let tables = fixture.tables.iter();
    tables.map(|plan| plan.source.clone()).collect()
}

/// Blocks and unblocks writes repeatedly, and checks that row counts do not change while writes are
/// blocked.
async fn check_no_late_writes(port: u16, name: &str) {
    let (fixture, start) = BinlogFixture::begin(port, name, &TABLES).await;
    let source = &fixture.source;
    let mut work = write_block_work(&fixture.job, 1, &schemas(&fixture));
    let writers = WriterGroup::new(6);
    let database = &fixture.database;
    let each = writers.handles();
    let tasks = each.map(|writer| tokio::spawn(run_writer(port, database.clone(), writer)));
    let tasks: Vec<_> = tasks.collect();
    source
        .arm(&work, false)
        .await
        .expect("write block installed");
    let sql = "SELECT (SELECT COUNT(*) FROM a) + (SELECT COUNT(*) FROM b)";
    let mut last = None;
    for round in 0..ROUNDS {
        writers.wait_for_writes().await;
        work.turn += 1;
        source.close(&work).await.expect("closed");
        let end = source
            .log_end()
            .await
            .expect("the end position should be readable");
        let rows = query_at(port, database, sql).await;
        writers.wait_for_rejections().await;
        let later = query_at(port, database, sql).await;
        assert_eq!(
            later, rows,
            "a row was written after the write block in round {round}"
        );
        last = Some((end, rows));
        work.turn += 1;
        if round + 1 < ROUNDS {
            source.open(&work).await.expect("opened");
        }
    }
    let (end, rows) = last.expect("some rounds");
    let mut stream = fixture.open(&start.position).await.expect("a stream");
    // The write block's own DDL and updates are in the binlog but must not appear in the stream.
    assert_eq!(count_inserts(stream.as_mut(), &end).await.to_string(), rows);
    drop(stream);
    source.disarm(&work).await.expect("write block removed");
    writers.wait_for_writes().await;
    writers.stop();
    for task in tasks {
        task.await.expect("the task should finish");
    }
    let left = format!(
        "SELECT (SELECT COUNT(*) FROM information_schema.triggers WHERE trigger_schema = '{database}') + \
         (SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = '{database}' AND table_name \
         LIKE 'sterna%')"
    );
    assert_eq!(query_at(port, database, &left).await, "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_write_block_allows_no_late_writes() {
    check_no_late_writes(shared_port(), "stopped").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_write_block_allows_no_late_writes() {
    if let Some(server) = Mysql9::shared() {
        check_no_late_writes(server.port, "stopped").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_trigger_is_detected_before_writes_are_blocked() {
    let (fixture, _) = BinlogFixture::begin(shared_port(), "unguarded", &TABLES).await;
    let source = &fixture.source;
    // On Linux, table `A` is distinct from table `a`, whose triggers remain in place.
    fixture.run(&["CREATE TABLE A (id INT PRIMARY KEY)"]).await;
    let mut tables = schemas(&fixture);
    let mut upper = tables[0].clone();
    upper.name = "A".to_owned();
    tables.push(upper);
    let work = write_block_work(&fixture.job, 1, &tables);
    source
        .arm(&work, false)
        .await
        .expect("write block installed");
    source
        .still_guarded(&work)
        .await
        .expect("all triggers should exist");
    // The first trigger belongs to `A`.
    let removed = format!("DROP TRIGGER sterna_guard_{}_1", fixture.job);
    fixture.run(&[removed.as_str()]).await;
    let error = source.still_guarded(&work).await;
    let error = error.expect_err("one trigger is missing");
    assert_eq!(error.failure.code, Code::CheckFound, "{error}");
    fixture.run(&["INSERT INTO c VALUES (1, 1)"]).await;
    source.disarm(&work).await.expect("write block removed");
}

fn next_id(table: u32, next: u64) -> SequenceValue {
    SequenceValue {
        table: Some(TableNo(table)),
        name: "id".to_owned(),
        next,
    }
}

/// Prepares an XA transaction that inserts a row, and returns its connection.
async fn prepare_xa_insert(fixture: &BinlogFixture) -> mysql_async::Conn {
    let mut conn = connect_at(fixture.port, &fixture.database).await;
    for sql in [
        "XA START 'x'",
        "INSERT INTO t VALUES (1)",
        "XA END 'x'",
        "XA PREPARE 'x'",
    ] {
        conn.query_drop(sql).await.expect(sql);
    }
    conn
}

/// Covers a server crash, a stale fencing token, a foreign key cascade and a transaction prepared
/// before the write block.
#[tokio::test(flavor = "multi_thread")]
async fn write_block_survives_a_crash_and_cannot_be_bypassed() {
    let mut server = private_server("").await;
    let tables = [
        (
            "child",
            "CREATE TABLE child (id INT PRIMARY KEY, parent INT)",
        ),
        ("t", "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY)"),
    ];
    let (fixture, _) = BinlogFixture::begin(server.port, "shut", &tables).await;
    fixture
        .run(&[
            "CREATE TABLE parent (id INT PRIMARY KEY)",
            "INSERT INTO parent VALUES (1)",
            "INSERT INTO child VALUES (1, 1)",
            "ALTER TABLE child ADD FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE SET NULL",
        ])
        .await;
    let source = &fixture.source;
    let mut work = write_block_work(&fixture.job, 7, &schemas(&fixture));
    let error = source
        .close(&work)
        .await
        .expect_err("the write block is not installed");
    assert_eq!(error.failure.code, Code::CheckFound, "{error}");
    source
        .arm(&work, false)
        .await
        .expect("write block installed");
    block_writes_after_xa_commit(&fixture, &work).await;
    let raised = source.raise_counters(&work, &[next_id(1, 70)]).await;
    raised.expect("raised");
    server.kill();
    server.launch().await;
    let mut conn = connect_at(server.port, &fixture.database).await;
    for sql in [
        "INSERT INTO t VALUES (2)",
        "INSERT IGNORE INTO t VALUES (2)",
        "REPLACE INTO t VALUES (1)",
        "DELETE FROM parent",
        "UPDATE child SET id = 3",
    ] {
        let error = conn.query_drop(sql).await.expect_err(sql);
        assert!(error.to_string().contains("read-only"), "{sql}: {error}");
    }
    work.turn = 6;
    let late = source.open(&work).await;
    let late = late.expect_err("the fencing token is stale");
    assert_eq!(late.class, ErrorClass::Fenced, "{late}");
    work.turn = 8;
    source.open(&work).await.expect("opened");
    let rows = ["INSERT INTO t VALUES ()", "DELETE FROM parent"];
    fixture.run(&rows).await;
    let newest = query_at(server.port, &fixture.database, "SELECT MAX(id) FROM t");
    assert_eq!(
        newest.await,
        "70",
        "the raised AUTO_INCREMENT value must survive the crash"
    );
    source.disarm(&work).await.expect("write block removed");
    source
        .disarm(&work)
        .await
        .expect("removing the write block twice should succeed");
    source
        .open(&work)
        .await
        .expect("unblocking should succeed without a write block");
}

/// Asserts that a prepared transaction prevents the write block, then commits it and blocks writes.
async fn block_writes_after_xa_commit(fixture: &BinlogFixture, work: &WriteBlockRequest) {
    let source = &fixture.source;
    // MariaDB releases the transaction's locks when it is prepared, so it could commit at any time.
    let mut other = prepare_xa_insert(fixture).await;
    let found = source.run_prechecks(work, CutoverRole::Old).await;
    let bad = found
        .iter()
        .filter(|check| check.grade == CheckOutcome::Failed);
    let bad: Vec<&str> = bad.map(|check| check.name.as_str()).collect();
    assert_eq!(bad, ["write-stop-prepared"], "{found:?}");
    let error = source
        .close(work)
        .await
        .expect_err("a prepared transaction exists");
    assert_eq!(
        (error.class, error.failure.code),
        (ErrorClass::Permanent, Code::OpenTransaction),
        "{error}"
    );
    other.query_drop("XA COMMIT 'x'").await.expect("committed");
    source.close(work).await.expect("closed");
    drop(other);
}

/// Checks that counters advance past values whose rows were deleted, in tables that reject
/// incomplete rows. After a restart, MySQL's catalog reports the last used value instead of the
/// next one until a table is opened.
async fn check_counter_sync(port: u16, name: &str, restarted: Option<&Mysql9>) {
    let tables = [
        (
            "t",
            "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, n VARCHAR(9) NOT NULL, d DATE NOT NULL)",
        ),
        (
            "u",
            "CREATE TABLE u (id INT AUTO_INCREMENT PRIMARY KEY, v INT NOT NULL, CHECK (v > 0))",
        ),
    ];
    let (source, _) = BinlogFixture::begin(port, &format!("{name}1"), &tables).await;
    let (target, _) = BinlogFixture::begin(port, &format!("{name}2"), &tables).await;
    source
        .run(&[
            "INSERT INTO t VALUES (70, 'a', '2020-01-01')",
            "INSERT INTO u VALUES (80, 1)",
            "DELETE FROM t",
            "DELETE FROM u",
        ])
        .await;
    match restarted {
        Some(server) => {
            server.stop();
            server.restart();
        }
        None => {
            let sequences = ["CREATE SEQUENCE one", "CREATE SEQUENCE ten INCREMENT BY 10"];
            source.run(&sequences).await;
            target.run(&sequences).await;
            source.run(&["DO NEXTVAL(one), NEXTVAL(ten)"]).await;
        }
    }
    let work = write_block_work(&new_job_id(), 1, &schemas(&source));
    let numbers = source
        .source
        .counter_values(&work)
        .await
        .expect("sequence values");
    target
        .source
        .raise_counters(&work, &numbers)
        .await
        .expect("raised");
    let rows = [
        "INSERT INTO t (n, d) VALUES ('b', '2020-01-01')",
        "INSERT INTO u (v) VALUES (1)",
    ];
    target.run(&rows).await;
    let sql = "SELECT CONCAT((SELECT id FROM t), ' ', (SELECT id FROM u))";
    assert_eq!(query_at(port, &target.database, sql).await, "71 81");
    if restarted.is_none() {
        // The sequences continue after the 1,000 values that the source had cached.
        let sql = "SELECT CONCAT(NEXTVAL(one), ' ', NEXTVAL(ten))";
        assert_eq!(query_at(port, &target.database, sql).await, "1001 10001");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn counters_advance_past_all_issued_values() {
    check_counter_sync(shared_port(), "numbers", None).await;
    if let Some(server) = Mysql9::start() {
        check_counter_sync(server.port, "numbers", Some(&server)).await;
    }
}

/// Changes applied by Sterna pass through the write block, whose triggers are not mistaken for
/// application triggers.
#[tokio::test(flavor = "multi_thread")]
async fn cdc_changes_pass_through_the_write_block() {
    let case = MysqlApplyFixture::new(shared_port(), "passes", &[SIMPLE_TABLE], &["t"]).await;
    let tables: Vec<TableSchema> = case.plans.iter().map(|plan| plan.target.clone()).collect();
    let mut work = write_block_work(&case.job, 1, &tables);
    work.end = CheckScope::Target;
    case.target
        .arm(&work, true)
        .await
        .expect("write block installed");
    let mut applier = case.start_applier(1, 0).await;
    applier
        .apply(single_insert(7, true))
        .await
        .expect("applied");
    let checkpoint = (0, "1".to_owned());
    applier.commit(&[checkpoint]).await.expect("committed");
    drop(applier);
    assert_eq!(case.query("SELECT id FROM t").await, "7");
    let mut other = connect_at(shared_port(), "passes_t").await;
    let refused = other.query_drop("DELETE FROM t").await;
    refused.expect_err("writes are blocked");
    case.target
        .disarm(&work)
        .await
        .expect("write block removed");
}

/// After the target's binlog is partly purged, earlier external writes are still detected in the
/// remaining files.
#[tokio::test(flavor = "multi_thread")]
async fn external_write_is_detected_after_a_binlog_purge() {
    let server = private_server("").await;
    let case = MysqlApplyFixture::new(server.port, "purged", &[SIMPLE_TABLE], &["t"]).await;
    let tables: Vec<TableSchema> = case.plans.iter().map(|plan| plan.target.clone()).collect();
    let mut work = write_block_work(&case.job, 1, &tables);
    work.end = CheckScope::Target;
    let watched = WriteBaselineRequest {
        job: case.job.clone(),
        unit: "tf0".to_owned(),
        tables,
    };
    let blocker: &dyn WriteBlocker = &case.target;
    let baseline = blocker
        .new_write_baseline(&watched, None)
        .await
        .expect("asked");
    let written = [
        "FLUSH BINARY LOGS",
        "INSERT INTO t VALUES (1, 'stranger', 1, NULL)",
    ];
    run_at(server.port, "purged_t", &written).await;
    // The server retains a binlog file briefly after rotating it.
    let renewed = until("the binlog to be purged", secs(30), || async {
        let purge = "PURGE BINARY LOGS BEFORE '2037-01-01'";
        run_at(server.port, "purged_t", &[purge]).await;
        let renewed = blocker
            .new_write_baseline(&watched, baseline.as_deref())
            .await;
        renewed.expect("asked")
    });
    let renewed = renewed.await;
    let mut applier = case.start_applier(1, 0).await;
    applier
        .apply(single_insert(7, true))
        .await
        .expect("applied");
    let done = applier.commit(&[(WRITE_BASELINE_LANE, renewed)]).await;
    done.expect("committed");
    let found = blocker.external_writes(&work).await.expect("asked");
    assert!(matches!(found, ExternalWrites::Wrote { .. }), "{found:?}");
}
