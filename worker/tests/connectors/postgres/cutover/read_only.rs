//! Tests of blocking writes with `default_transaction_read_only`: no write commits late, the block
//! survives a crash, and applications can write again after it is lifted.

use std::sync::Arc;

use common::base::error_code::{Code, ErrorClass};
use common::cutover::WriteBlockMethod;
use common::plan::preflight_result::CheckOutcome;
use common::schema::{CellForm, TableSchema};
use connector_base::{CdcSource, CutoverRole, LogPositions, WriteBlockRequest, WriteBlocker};
use sqlx::{Connection, PgConnection};
use test_support::servers::postgres::PgServer;

use crate::postgres::cdc::{self, establish_start, open_stream, table_plans};
use crate::postgres::support::{connector, new_job_id};
use crate::support::concurrent_writers::{
    WriterGroup, WriterState, count_inserts, write_block_work,
};

const ROUNDS: usize = 3;
const READ_ONLY_SQLSTATE: &str = "25006";
const TABLE: &str = "CREATE TABLE t (id serial PRIMARY KEY, v int)";

fn read_only(work: WriteBlockRequest) -> WriteBlockRequest {
    WriteBlockRequest {
        stop: WriteBlockMethod::ReadOnly,
        ..work
    }
}

/// Writes continuously and, like an application, reconnects when its session is terminated.
async fn run_writer(url: String, writer: Arc<WriterState>) {
    while writer.is_running() {
        let Ok(mut conn) = PgConnection::connect(&url).await else {
            continue;
        };
        while writer.is_running() {
            let row = sqlx::raw_sql("INSERT INTO t (v) VALUES (1)");
            match row.execute(&mut conn).await {
                Ok(_) => writer.record_attempt(true),
                Err(error) => {
                    let cause = error.as_database_error();
                    if cause.and_then(|cause| cause.code()).as_deref() != Some(READ_ONLY_SQLSTATE) {
                        break;
                    }
                    writer.record_attempt(false);
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn read_only_database_allows_no_late_writes() {
    let server = cdc::cdc_server();
    server.create("read_only");
    server.sql("read_only", TABLE);
    let url = server.url("read_only");
    let source = connector(&url);
    let (job, plans) = (
        new_job_id(),
        table_plans(&source, &url, CellForm::Native).await,
    );
    let from = establish_start(&source, &job, &plans).await;
    let writers = WriterGroup::new(4);
    let each = writers.handles();
    let tasks = each.map(|writer| tokio::spawn(run_writer(url.clone(), writer)));
    let tasks: Vec<_> = tasks.collect();
    let tables: Vec<TableSchema> = plans.iter().map(|plan| plan.source.clone()).collect();
    let mut work = read_only(write_block_work(&job, 1, &tables));
    let count = || server.sql("read_only", "SELECT count(*) FROM t");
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
    assert_eq!(count_inserts(stream.as_mut(), &end).await.to_string(), rows);
    drop(stream);
    source.disarm(&work).await.expect("write block removed");
    // Writers that connected while writes were blocked must also be able to write again.
    writers.wait_for_writes().await;
    writers.stop();
    for task in tasks {
        task.await.expect("the task should finish");
    }
    let left = "SELECT (SELECT count(*) FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase \
                WHERE d.datname = current_database()) + (SELECT count(*) FROM pg_namespace WHERE nspname = \
                'sterna')";
    assert_eq!(server.sql("read_only", left), "0");
    source.release(&job).await.expect("released");
}

/// Covers a server crash, a stale fencing token and role settings that override the database
/// setting.
#[tokio::test(flavor = "multi_thread")]
async fn read_only_mode_survives_a_crash_and_reports_overriding_roles() {
    let server = PgServer::start(&[]);
    server.create("closed");
    server.sql("closed", TABLE);
    let url = server.url("closed");
    let source = connector(&url);
    let plans = table_plans(&source, &url, CellForm::Native).await;
    let tables: Vec<TableSchema> = plans.into_iter().map(|plan| plan.source).collect();
    let mut work = read_only(write_block_work(&new_job_id(), 7, &tables));
    let failed = async |work: &WriteBlockRequest| {
        let found = connector(&url).run_prechecks(work, CutoverRole::Old).await;
        let failed = found.into_iter();
        let failed = failed.filter(|check| check.grade == CheckOutcome::Failed);
        failed.collect::<Vec<_>>()
    };
    let found = failed(&work).await;
    assert!(found.is_empty(), "{found:?}");
    server.sql(
        "closed",
        "CREATE ROLE app; ALTER ROLE app SET default_transaction_read_only = off",
    );
    let found = failed(&work).await;
    assert!(
        found.len() == 1 && found[0].found == "role app",
        "{found:?}"
    );
    // Apply the suggested fix.
    server.sql("closed", &found[0].fixes[0]);
    let mut busy = PgConnection::connect(&url).await.expect("connected");
    let begin = sqlx::raw_sql("BEGIN; INSERT INTO t (v) VALUES (1)");
    begin.execute(&mut busy).await.expect("begun");
    source.close(&work).await.expect("closed");
    // A second job is rejected, because the first job to finish would unblock the other job's
    // writers.
    let other = read_only(write_block_work(&new_job_id(), 1, &tables));
    let taken = source.close(&other).await;
    let taken = taken.expect_err("another job has made the database read-only");
    assert_eq!(taken.failure.code, Code::CheckFound, "{taken}");
    source
        .disarm(&other)
        .await
        .expect("cleanup of the rejected job should succeed");
    server.kill();
    server.restart();
    let refused = server.try_sql("closed", "INSERT INTO t (v) VALUES (2)");
    assert!(refused.is_err_and(|said| said.contains("read-only")));
    assert_eq!(server.sql("closed", "SELECT count(*) FROM t"), "0");
    work.turn = 6;
    let late = source
        .open(&work)
        .await
        .expect_err("the fencing token is stale");
    assert_eq!(late.class, ErrorClass::Fenced, "{late}");
    work.turn = 8;
    source.open(&work).await.expect("opened");
    server.sql("closed", "INSERT INTO t (v) VALUES (3)");
    source.disarm(&work).await.expect("write block removed");
    source
        .open(&work)
        .await
        .expect("unblocking should succeed without a write block");
}
