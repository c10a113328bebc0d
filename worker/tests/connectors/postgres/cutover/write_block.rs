//! Tests of the PostgreSQL write block under concurrent writes: no write commits late, DML cannot
//! bypass the block, and it survives a crash. Also tests sequence synchronization.

use std::sync::Arc;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cutover::SequenceValue;
use common::plan::preflight_result::CheckOutcome;
use common::schema::{CellForm, TableSchema};
use connector_base::{CdcSource, CutoverCounters, CutoverRole, LogPositions, WriteBlocker};
use sqlx::{Connection, PgConnection};
use test_support::servers::postgres::PgServer;

use crate::postgres::cdc::{self, establish_start, open_stream, table_plans};
use crate::postgres::support::{connector, new_job_id, server};
use crate::support::concurrent_writers::{
    WriterGroup, WriterState, count_inserts, write_block_work,
};

const ROUNDS: usize = 10;
const READ_ONLY_SQLSTATE: &str = "25006";

/// The transactions that writers repeat: an autocommit insert, an insert under an earlier snapshot,
/// writes to two tables, and an insert with a CTE. All run as a superuser with asynchronous commit.
const WRITER_TRANSACTIONS: [&[&str]; 4] = [
    &["INSERT INTO a (v) VALUES (1)"],
    &[
        "BEGIN ISOLATION LEVEL REPEATABLE READ",
        "SELECT count(*) FROM b",
        "INSERT INTO a (v) VALUES (2)",
        "COMMIT",
    ],
    &[
        "BEGIN",
        "INSERT INTO b (v) VALUES (3)",
        "UPDATE a SET v = v + 1 WHERE id = 1",
        "INSERT INTO a (v) VALUES (3)",
        "COMMIT",
    ],
    &["WITH gone AS (SELECT 1) INSERT INTO b (v) SELECT 4 FROM gone"],
];

async fn run_writer(url: String, writer: Arc<WriterState>) {
    let mut conn = PgConnection::connect(&url).await.expect("connected");
    let lazy = sqlx::raw_sql("SET synchronous_commit = off");
    lazy.execute(&mut conn).await.expect("set");
    while writer.is_running() {
        let mut refused = None;
        for sql in WRITER_TRANSACTIONS[writer.index % WRITER_TRANSACTIONS.len()] {
            if let Err(error) = sqlx::raw_sql(*sql).execute(&mut conn).await {
                refused = Some(error);
                break;
            }
        }
        if let Some(error) = &refused {
            let _ = sqlx::raw_sql("ROLLBACK").execute(&mut conn).await;
            let cause = error.as_database_error().expect("the server's answer");
            match cause.code().as_deref() {
                Some(READ_ONLY_SQLSTATE) => {
                    assert!(cause.message().contains("job shop"), "{cause}");
                }
                // A serialization failure or deadlock between two writers of the same row.
                Some("40001" | "40P01") => continue,
                _ => panic!("{error}"),
            }
        }
        writer.record_attempt(refused.is_none());
    }
}

async fn tables(url: &str) -> Vec<TableSchema> {
    let plans = table_plans(&connector(url), url, CellForm::Native).await;
    plans.into_iter().map(|plan| plan.source).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn write_block_allows_no_late_writes() {
    let server = cdc::cdc_server();
    server.create("stopped");
    server.sql(
        "stopped",
        "CREATE TABLE a (id serial PRIMARY KEY, v int); CREATE TABLE b (id serial PRIMARY KEY, v int)",
    );
    let url = server.url("stopped");
    let source = connector(&url);
    let (job, plans) = (
        new_job_id(),
        table_plans(&source, &url, CellForm::Native).await,
    );
    let from = establish_start(&source, &job, &plans).await;
    let writers = WriterGroup::new(8);
    let tasks = writers
        .handles()
        .map(|writer| tokio::spawn(run_writer(url.clone(), writer)));
    let tasks: Vec<_> = tasks.collect();
    let tables: Vec<TableSchema> = plans.iter().map(|plan| plan.source.clone()).collect();
    let mut work = write_block_work(&job, 1, &tables);
    source
        .arm(&work, false)
        .await
        .expect("write block installed");
    let count = || {
        server.sql(
            "stopped",
            "SELECT (SELECT count(*) FROM a) + count(*) FROM b",
        )
    };
    let mut last = None;
    for round in 0..ROUNDS {
        writers.wait_for_writes().await;
        work.turn += 1;
        source.close(&work).await.expect("closed");
        let end = source
            .log_end()
            .await
            .expect("the end position should be readable");
        let rows = count();
        writers.wait_for_rejections().await;
        assert_eq!(
            count(),
            rows,
            "a row was written after the write block in round {round}"
        );
        last = Some((end, rows));
        work.turn += 1;
        if round + 1 < ROUNDS {
            source.open(&work).await.expect("opened");
        }
    }
    let (end, rows) = last.expect("some rounds");
    let mut stream = open_stream(&source, &job, &plans, &from).await;
    // Asynchronous commits must also precede the end position, and Sterna's own writes must not
    // appear in the stream.
    assert_eq!(count_inserts(stream.as_mut(), &end).await.to_string(), rows);
    drop(stream);
    source.disarm(&work).await.expect("write block removed");
    writers.wait_for_writes().await;
    writers.stop();
    for task in tasks {
        task.await.expect("the task should finish");
    }
    let left = "SELECT (SELECT count(*) FROM pg_trigger WHERE NOT tgisinternal) + (SELECT count(*) FROM \
                pg_namespace WHERE nspname = 'sterna')";
    assert_eq!(server.sql("stopped", left), "0");
    source.release(&job).await.expect("released");
}

/// Covers a server crash, a stale fencing token and indirect writes, such as cascades and writes to
/// table partitions.
#[tokio::test(flavor = "multi_thread")]
async fn write_block_survives_a_crash_and_cannot_be_bypassed() {
    let server = PgServer::start(&[]);
    server.create("shut");
    server.sql(
        "shut",
        "CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int PRIMARY KEY, parent int \
         REFERENCES parent ON DELETE CASCADE); CREATE TABLE p (id int, v int) PARTITION BY RANGE (id); \
         CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (9); INSERT INTO parent VALUES (1); INSERT \
         INTO child VALUES (1, 1); INSERT INTO p VALUES (1, 1); CREATE TABLE free (id int)",
    );
    let url = server.url("shut");
    let source = connector(&url);
    let mut tables = tables(&url).await;
    tables.retain(|table| ["child", "p"].contains(&table.name.as_str()));
    let mut work = write_block_work(&new_job_id(), 7, &tables);
    source
        .arm(&work, false)
        .await
        .expect("write block installed");
    let bare = write_block_work(&new_job_id(), 1, &tables);
    let error = source
        .close(&bare)
        .await
        .expect_err("the write block is not installed for this job");
    assert_eq!(error.failure.code, Code::CheckFound, "{error}");
    source.close(&work).await.expect("closed");
    server.kill();
    server.restart();
    assert_only_cdc_can_write(&server);
    work.turn = 6;
    let late = source
        .open(&work)
        .await
        .expect_err("the fencing token is stale");
    assert_eq!(
        late.class,
        common::base::error_code::ErrorClass::Fenced,
        "{late}"
    );
    work.turn = 8;
    source.open(&work).await.expect("opened");
    server.sql("shut", "INSERT INTO p1 VALUES (2, 2); DELETE FROM parent");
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

/// Asserts that the job's tables reject direct and indirect writes, except those of CDC.
fn assert_only_cdc_can_write(server: &PgServer) {
    for sql in [
        "INSERT INTO child VALUES (2, 1)",
        "UPDATE child SET id = 3 WHERE false",
        "DELETE FROM parent",
        "TRUNCATE child",
        "COPY child FROM PROGRAM 'true'",
        "INSERT INTO p1 VALUES (2, 2)",
        "TRUNCATE p1",
        "INSERT INTO p VALUES (3, 3)",
    ] {
        let stderr = server.try_sql("shut", sql).expect_err(sql);
        assert!(stderr.contains("read-only"), "{sql}: {stderr}");
    }
    server.sql("shut", "INSERT INTO free VALUES (1)");
    // Changes applied by CDC pass through, whether or not the role may disable triggers.
    server.sql(
        "shut",
        "SET session_replication_role = replica; INSERT INTO child VALUES (2, 1)",
    );
    server.sql(
        "shut",
        "SET sterna.pass = 'on'; INSERT INTO child VALUES (3, 1)",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn cutover_blockers_are_found_before_writes_are_blocked() {
    let server = server();
    server.create("ways");
    server.sql(
        "ways",
        "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY REFERENCES t); CREATE \
         ROLE small LOGIN; GRANT SELECT, INSERT, UPDATE, DELETE ON t, u TO small",
    );
    let url = server.url("ways");
    let work = write_block_work(&new_job_id(), 1, &tables(&url).await);
    let found = connector(&url).run_prechecks(&work, CutoverRole::Old).await;
    let bad = found
        .iter()
        .find(|check| check.grade != CheckOutcome::Passed);
    assert!(bad.is_none() && found.len() > 4, "{found:?}");
    let small = connector(&url.replace("postgres@", "small@"));
    let found = small.run_prechecks(&work, CutoverRole::Old).await;
    let names = found
        .iter()
        .filter(|check| check.grade == CheckOutcome::Failed);
    let names: Vec<&str> = names.map(|check| check.name.as_str()).collect();
    assert_eq!(
        names,
        ["write-stop-rights", "way-back-triggers"],
        "{found:?}"
    );
    let error = small
        .arm(&work, false)
        .await
        .expect_err("the role lacks the required privileges");
    assert_eq!(error.failure.code, Code::Privileges, "{error}");
    // Unlike an open write transaction, an open read transaction does not delay the write block.
    let mut reader = PgConnection::connect(&url).await.expect("connected");
    let read = sqlx::raw_sql("BEGIN; SELECT * FROM t");
    read.execute(&mut reader).await.expect("read");
    let source = connector(&url);
    source
        .arm(&work, true)
        .await
        .expect("write block installed");
    source.open(&work).await.expect("opened");
    source.close(&work).await.expect("closed");
    source.open(&work).await.expect("opened");
    reader.close().await.expect("closed");
    source.disarm(&work).await.expect("write block removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_the_triggers_does_not_deadlock_with_a_lock_upgrade() {
    let server = server();
    server.create("upgrade");
    server.sql("upgrade", "CREATE TABLE t (id int PRIMARY KEY)");
    let url = server.url("upgrade");
    let work = write_block_work(&new_job_id(), 1, &tables(&url).await);
    let source = connector(&url);
    source.arm(&work, false).await.expect("installed");
    let mut application = PgConnection::connect(&url).await.expect("connected");
    let read = sqlx::raw_sql("BEGIN; SELECT FROM t");
    read.execute(&mut application).await.expect("read");
    let upgrade = sqlx::raw_sql(
        "DO 'BEGIN WHILE NOT EXISTS (SELECT FROM pg_locks WHERE relation = ''t''::regclass AND NOT granted) \
         LOOP PERFORM pg_sleep(0.005); END LOOP; END'; TRUNCATE t; COMMIT",
    );
    let upgrade = async move { upgrade.execute(&mut application).await };
    let (dropped, upgraded) = tokio::join!(source.disarm(&work), upgrade);
    upgraded.expect("the application should not be aborted");
    dropped.expect("write block removed");
}

/// A client connected to the inactive side keeps retrying writes, which the write block rejects.
/// Such attempts must not prevent a failback to that side.
#[tokio::test(flavor = "multi_thread")]
async fn session_counts_as_a_writer_only_after_writing() {
    let server = server();
    server.create("writers");
    server.sql("writers", "CREATE TABLE t (id int PRIMARY KEY)");
    let url = server.url("writers");
    let work = write_block_work(&new_job_id(), 1, &tables(&url).await);
    let mut other = PgConnection::connect(&url).await.expect("connected");
    let named = async || {
        let found = connector(&url).run_prechecks(&work, CutoverRole::New).await;
        let found = found.iter().find(|check| check.name == "other-writers");
        found.expect("the check should have run").grade == CheckOutcome::Failed
    };
    let locks = "BEGIN; LOCK TABLE t IN ROW EXCLUSIVE MODE";
    let ran = sqlx::raw_sql(locks).execute(&mut other).await;
    ran.expect("the lock that a rejected write briefly holds should be granted");
    assert!(!named().await);
    let ran = sqlx::raw_sql("INSERT INTO t VALUES (1)");
    ran.execute(&mut other).await.expect("written");
    assert!(named().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn sequences_advance_past_all_issued_values() {
    let server = server();
    let schema = "CREATE TABLE t (id int GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY); CREATE TABLE u (id \
                  serial PRIMARY KEY); CREATE SEQUENCE free INCREMENT 10 CACHE 5; CREATE SEQUENCE down \
                  INCREMENT -1; CREATE SEQUENCE named; CREATE TABLE v (id text PRIMARY KEY DEFAULT 'A' || \
                  nextval('named')); ALTER SEQUENCE named OWNED BY v.id";
    for database in ["numbers_a", "numbers_b"] {
        server.create(database);
        server.sql(database, schema);
    }
    server.sql(
        "numbers_a",
        "INSERT INTO t SELECT FROM generate_series(1, 50); DELETE FROM t; INSERT INTO u VALUES (7); SELECT \
         nextval('free'), nextval('down'), nextval('down'); INSERT INTO v DEFAULT VALUES",
    );
    let urls = ["numbers_a", "numbers_b"].map(|database| server.url(database));
    let job = new_job_id();
    let work = write_block_work(&job, 1, &tables(&urls[0]).await);
    let values = connector(&urls[0])
        .counter_values(&work)
        .await
        .expect("sequence values");
    let value = |table: u32, next: u64| SequenceValue {
        table: Some(TableNo(table)),
        name: "id".to_owned(),
        next,
    };
    assert!(values.contains(&value(0, 51)), "{values:?}");
    // Rows may have been inserted with explicit key values.
    server.sql(
        "numbers_b",
        "INSERT INTO u VALUES (7); INSERT INTO v VALUES ('A1')",
    );
    let target = connector(&urls[1]);
    target.raise_counters(&work, &values).await.expect("raised");
    // A sequence never moves backward.
    target
        .raise_counters(&work, &[value(0, 3)])
        .await
        .expect("nothing to do");
    let next = "INSERT INTO t DEFAULT VALUES RETURNING id; INSERT INTO u DEFAULT VALUES RETURNING id; \
                SELECT nextval('free'), nextval('down'), nextval('named')";
    assert_eq!(server.sql("numbers_b", next), "51\n8\n51|-3|2");
    // Without a value from the source, the sequence still advances past existing rows.
    server.sql("numbers_b", "INSERT INTO t VALUES (70)");
    target.raise_counters(&work, &[]).await.expect("raised");
    let next = "INSERT INTO t DEFAULT VALUES RETURNING id";
    assert_eq!(server.sql("numbers_b", next), "71");
}

/// Any job's cleanup tries to drop the schema `sterna`. If that succeeded during a replacement of the
/// function, the function could no longer be changed or dropped.
#[tokio::test(flavor = "multi_thread")]
async fn the_write_block_keeps_its_schema_during_another_jobs_cleanup() {
    let server = cdc::cdc_server();
    server.create("swept");
    server.sql("swept", "CREATE TABLE a (id int PRIMARY KEY)");
    let url = server.url("swept");
    let source = connector(&url);
    let work = write_block_work(&new_job_id(), 1, &tables(&url).await);
    source.arm(&work, true).await.expect("installed");
    let mut cleanup = PgConnection::connect(&url).await.expect("connected");
    let sweep = "DO $$ BEGIN FOR i IN 1..500 LOOP BEGIN DROP SCHEMA sterna; RETURN; EXCEPTION WHEN \
        dependent_objects_still_exist THEN END; END LOOP; END $$";
    for _ in 0..100 {
        let sweeping = sqlx::raw_sql(sweep).execute(&mut cleanup);
        let (opened, swept) = tokio::join!(source.open(&work), sweeping);
        opened.expect("opened");
        swept.expect("the schema exists");
    }
    source.disarm(&work).await.expect("removed");
    let left = "SELECT count(*) FROM pg_proc WHERE proname LIKE 'sterna%'";
    assert_eq!(server.sql("swept", left), "0");
}
