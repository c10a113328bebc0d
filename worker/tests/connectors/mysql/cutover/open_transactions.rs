//! Tests that installing or enabling the write block waits for open transactions and continues as
//! soon as they end.

use std::time::Instant;

use common::cutover::WriteBlockMethod;
use connector_base::WriteBlocker;
use mysql_async::prelude::Queryable;
use test_support::wait::{secs, until};

use crate::mysql::cdc::BinlogFixture;
use crate::mysql::support::{connect_at, private_server, query_at, run_at};
use crate::support::concurrent_writers::write_block_work;

const TABLES: [(&str, &str); 1] = [("t", "CREATE TABLE t (id INT PRIMARY KEY)")];
const ENABLE_GENERAL_LOG: [&str; 2] = [
    "SET GLOBAL log_output = 'TABLE'",
    "SET GLOBAL general_log = 1",
];

/// Waits until Sterna has polled the open transactions twice or has created its triggers without
/// waiting.
async fn wait_for_transaction_poll(port: u16) {
    let sql = "SELECT SUM(argument LIKE 'SELECT trx_id%') > 1 OR (SELECT COUNT(*) FROM \
               information_schema.triggers WHERE trigger_name LIKE 'sterna%') = 3 FROM mysql.general_log";
    until("Sterna to wait", secs(60), || async {
        (query_at(port, "", sql).await == "1").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_older_than_the_triggers_can_still_write() {
    let server = private_server("").await;
    let (fixture, _) = BinlogFixture::begin(server.port, "older", &TABLES).await;
    let work = write_block_work(&fixture.job, 1, &[fixture.tables[0].source.clone()]);
    let mut app = connect_at(server.port, &fixture.database).await;
    let begin = app.query_drop("START TRANSACTION WITH CONSISTENT SNAPSHOT");
    begin.await.expect("begun");
    run_at(server.port, "", &ENABLE_GENERAL_LOG).await;
    let started = Instant::now();
    let writing = async {
        wait_for_transaction_poll(server.port).await;
        let written = app.query_drop("INSERT INTO t VALUES (1)").await;
        let took = started.elapsed();
        app.query_drop("COMMIT").await.expect("committed");
        // Sterna waits at most five seconds for such transactions.
        assert!(written.is_ok() || took > secs(5), "{written:?}");
    };
    let (armed, ()) = tokio::join!(fixture.source.arm(&work, false), writing);
    armed.expect("write block installed");
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_write_block_waits_for_an_open_writer() {
    let server = private_server("").await;
    let (fixture, _) = BinlogFixture::begin(server.port, "ending", &TABLES).await;
    let mut work = write_block_work(&fixture.job, 1, &[fixture.tables[0].source.clone()]);
    work.stop = WriteBlockMethod::ByHand;
    let mut app = connect_at(server.port, &fixture.database).await;
    for sql in ["BEGIN", "INSERT INTO t VALUES (1)"] {
        app.query_drop(sql).await.expect(sql);
    }
    run_at(server.port, "", &ENABLE_GENERAL_LOG).await;
    let closing = async {
        fixture
            .source
            .close(&work)
            .await
            .expect("the write block should succeed after the writer commits");
        query_at(server.port, &fixture.database, "SELECT COUNT(*) FROM t").await
    };
    let ending = async {
        wait_for_transaction_poll(server.port).await;
        app.query_drop("COMMIT").await.expect("committed");
    };
    let (rows, ()) = tokio::join!(closing, ending);
    assert_eq!(
        rows, "1",
        "the write block was confirmed before the writer committed"
    );
}
