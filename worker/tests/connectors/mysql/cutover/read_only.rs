//! Tests of blocking writes with the server-wide `read_only` setting, and of the cases in which
//! that method is rejected.

use common::base::error_code::{Code, ErrorClass};
use common::cutover::WriteBlockMethod;
use common::plan::preflight_result::CheckOutcome;
use common::schema::TableSchema;
use connector_base::{CutoverRole, WriteBlockRequest, WriteBlocker};
use mysql_async::prelude::Queryable;
use test_support::servers::mysql9::Mysql9;

use crate::mysql::cdc::BinlogFixture;
use crate::mysql::support::{connect_at, query_at, shared_port};
use crate::support::concurrent_writers::write_block_work;

const TABLES: [(&str, &str); 1] = [("t", "CREATE TABLE t (id INT PRIMARY KEY)")];
const PERSISTED_READ_ONLY_SQL: &str = "SELECT COUNT(*) FROM performance_schema.persisted_variables WHERE variable_name = \
    'read_only' AND variable_value = 'ON'";

fn read_only_work(fixture: &BinlogFixture) -> WriteBlockRequest {
    let tables = fixture.tables.iter();
    let tables: Vec<TableSchema> = tables.map(|plan| plan.source.clone()).collect();
    WriteBlockRequest {
        stop: WriteBlockMethod::ReadOnly,
        ..write_block_work(&fixture.job, 7, &tables)
    }
}

/// Returns the result of the `write-stop-rights` check, ignoring checks about other activity on the
/// server.
async fn privilege_check(fixture: &BinlogFixture) -> (CheckOutcome, String) {
    let found = fixture
        .source
        .run_prechecks(&read_only_work(fixture), CutoverRole::Old)
        .await;
    let mut found = found.into_iter();
    let privileges = found.find(|check| check.name == "write-stop-rights");
    let privileges = privileges.expect("the check should have run");
    (privileges.grade, privileges.found)
}

/// Asserts that a second job cannot use `read_only` on the same server. The first job to finish
/// would unblock the other job's writers.
async fn assert_second_job_rejected(neighbour: &BinlogFixture) {
    let (source, work) = (&neighbour.source, read_only_work(neighbour));
    let taken = source.close(&work).await;
    let taken = taken.expect_err("another job controls read_only on this server");
    assert_eq!(taken.failure.code, Code::CheckFound, "{taken}");
    source
        .disarm(&work)
        .await
        .expect("cleanup of the rejected job should succeed");
}

/// Connects as an unprivileged application account.
async fn connect_as_app(fixture: &BinlogFixture) -> mysql_async::Conn {
    let options = mysql_async::OptsBuilder::default()
        .ip_or_hostname("127.0.0.1")
        .tcp_port(fixture.port)
        .user(Some("app"))
        .prefer_socket(false)
        .db_name(Some(fixture.database.clone()));
    mysql_async::Conn::new(options)
        .await
        .expect("authenticated")
}

#[tokio::test(flavor = "multi_thread")]
async fn read_only_mysql_accepts_only_sterna_writes() {
    let Some(server) = Mysql9::start() else {
        return;
    };
    let (fixture, _) = BinlogFixture::begin(server.port, "closed", &TABLES).await;
    let source = &fixture.source;
    let mut work = read_only_work(&fixture);
    let users = ["CREATE USER app, nightly", "GRANT ALL ON closed_s.* TO app"];
    fixture.run(&users).await;
    assert_eq!(privilege_check(&fixture).await.0, CheckOutcome::Passed);
    let mut app = connect_as_app(&fixture).await;
    let grant = "GRANT CONNECTION_ADMIN ON *.* TO app, nightly";
    fixture.run(&[grant]).await;
    let connected_account = (CheckOutcome::Failed, "'app'@'%'".to_owned());
    assert_eq!(privilege_check(&fixture).await, connected_account);
    let revoke = "REVOKE CONNECTION_ADMIN ON *.* FROM app";
    fixture.run(&[revoke]).await;
    let idle_account = (CheckOutcome::Warning, "'nightly'@'%'".to_owned());
    assert_eq!(privilege_check(&fixture).await, idle_account);
    let (neighbour, _) = BinlogFixture::begin(server.port, "beside", &TABLES).await;
    // A transaction that has written but not yet committed must fail to commit.
    app.query_drop("BEGIN").await.expect("begun");
    let row = app.query_drop("INSERT INTO t VALUES (1)").await;
    row.expect("written");
    source.close(&work).await.expect("closed");
    let refused = app.query_drop("COMMIT").await.expect_err("too late");
    assert!(refused.to_string().contains("read-only"), "{refused}");
    assert_second_job_rejected(&neighbour).await;
    // The write block's metadata alone must reject the second job, as when both jobs start
    // simultaneously.
    fixture.run(&["SET GLOBAL read_only = OFF"]).await;
    assert_second_job_rejected(&neighbour).await;
    fixture.run(&["SET GLOBAL read_only = ON"]).await;
    assert_eq!(
        query_at(server.port, "", PERSISTED_READ_ONLY_SQL).await,
        "1"
    );
    fixture.run(&["INSERT INTO t VALUES (2)"]).await;
    work.turn = 6;
    let late = source
        .open(&work)
        .await
        .expect_err("the fencing token is stale");
    assert_eq!(late.class, ErrorClass::Fenced, "{late}");
    work.turn = 8;
    source.open(&work).await.expect("opened");
    let _ = app.query_drop("ROLLBACK").await;
    let row = app.query_drop("INSERT INTO t VALUES (3)").await;
    row.expect("the application should be able to write again");
    source.disarm(&work).await.expect("write block removed");
    assert_eq!(
        query_at(server.port, "", PERSISTED_READ_ONLY_SQL).await,
        "0"
    );
    let rows = "SELECT GROUP_CONCAT(id ORDER BY id) FROM t";
    assert_eq!(query_at(server.port, &fixture.database, rows).await, "2,3");
    assert_manual_block_rejects_prepared(&fixture, work).await;
}

/// With a manual write block, Sterna waits for open write transactions and rejects prepared ones.
async fn assert_manual_block_rejects_prepared(fixture: &BinlogFixture, work: WriteBlockRequest) {
    let source = &fixture.source;
    let others = WriteBlockRequest {
        stop: WriteBlockMethod::ByHand,
        ..work
    };
    source.close(&others).await.expect("no session is writing");
    let mut prepared = connect_at(fixture.port, &fixture.database).await;
    for sql in [
        "XA START 'x'",
        "INSERT INTO t VALUES (4)",
        "XA END 'x'",
        "XA PREPARE 'x'",
    ] {
        prepared.query_drop(sql).await.expect(sql);
    }
    // Once the session ends, the prepared transaction is no longer listed as an active writer.
    drop(prepared);
    let error = source
        .close(&others)
        .await
        .expect_err("a prepared transaction exists");
    assert_eq!(error.failure.code, Code::OpenTransaction, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_is_rejected_because_read_only_is_not_persisted() {
    let (fixture, _) = BinlogFixture::begin(shared_port(), "forgets", &TABLES).await;
    let found = privilege_check(&fixture).await;
    let expected = "MariaDB does not persist read_only across a restart".to_owned();
    assert_eq!(found, (CheckOutcome::Failed, expected));
}
