//! Tests of blocking writes with the server-wide `read_only` setting, and of the cases in which
//! that method is rejected.

use common::check::Grade;
use common::code::{Code, ErrorClass};
use common::cutover::Stop;
use common::schema::TableSchema;
use mysql_async::prelude::Queryable;
use worker::connector::{GuardWork, Guardable, Place};

use crate::harness::mysql9::Mysql9;
use crate::mysql::follow::Followed;
use crate::mysql::server::{ask_at, connect_at, port};
use crate::writers::guard_work;

const TABLES: [(&str, &str); 1] = [("t", "CREATE TABLE t (id INT PRIMARY KEY)")];
const KEPT: &str = "SELECT COUNT(*) FROM performance_schema.persisted_variables WHERE variable_name = \
    'read_only' AND variable_value = 'ON'";

fn work(followed: &Followed) -> GuardWork {
    let tables = followed.tables.iter();
    let tables: Vec<TableSchema> = tables.map(|plan| plan.source.clone()).collect();
    GuardWork {
        stop: Stop::ReadOnly,
        ..guard_work(&followed.job, 7, &tables)
    }
}

/// Returns the result of the `write-stop-rights` check, ignoring checks about other activity on the
/// server.
async fn rights(followed: &Followed) -> (Grade, String) {
    let found = followed.source.findings(&work(followed), Place::Old).await;
    let mut found = found.into_iter();
    let rights = found.find(|check| check.name == "write-stop-rights");
    let rights = rights.expect("the check should have run");
    (rights.grade, rights.found)
}

/// Asserts that a second job cannot use `read_only` on the same server. The first job to finish
/// would unblock the other job's writers.
async fn is_refused(neighbour: &Followed) {
    let (source, work) = (&neighbour.source, work(neighbour));
    let taken = source.close(&work).await;
    let taken = taken.expect_err("another job controls read_only on this server");
    assert_eq!(taken.failure.code, Code::CheckFound, "{taken}");
    source.disarm(&work).await.expect("cleanup of the rejected job should succeed");
}

/// Connects as an unprivileged application account.
async fn app(followed: &Followed) -> mysql_async::Conn {
    let options = mysql_async::OptsBuilder::default()
        .ip_or_hostname("127.0.0.1")
        .tcp_port(followed.port)
        .user(Some("app"))
        .prefer_socket(false)
        .db_name(Some(followed.database.clone()));
    mysql_async::Conn::new(options).await.expect("signed in")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_mysql_takes_writes_of_ours_alone() {
    let Some(server) = Mysql9::start() else {
        return;
    };
    let (followed, _) = Followed::begin(server.port, "closed", &TABLES).await;
    let source = &followed.source;
    let mut work = work(&followed);
    let users = ["CREATE USER app, nightly", "GRANT ALL ON closed_s.* TO app"];
    followed.run(&users).await;
    assert_eq!(rights(&followed).await.0, Grade::Passed);
    let mut app = app(&followed).await;
    let grant = "GRANT CONNECTION_ADMIN ON *.* TO app, nightly";
    followed.run(&[grant]).await;
    let is_there = (Grade::Failed, "'app'@'%'".to_owned());
    assert_eq!(rights(&followed).await, is_there);
    let revoke = "REVOKE CONNECTION_ADMIN ON *.* FROM app";
    followed.run(&[revoke]).await;
    let may_come = (Grade::Warning, "'nightly'@'%'".to_owned());
    assert_eq!(rights(&followed).await, may_come);
    let (neighbour, _) = Followed::begin(server.port, "beside", &TABLES).await;
    // A transaction that has written but not yet committed must fail to commit.
    app.query_drop("BEGIN").await.expect("begun");
    let row = app.query_drop("INSERT INTO t VALUES (1)").await;
    row.expect("written");
    source.close(&work).await.expect("closed");
    let refused = app.query_drop("COMMIT").await.expect_err("too late");
    assert!(refused.to_string().contains("read-only"), "{refused}");
    is_refused(&neighbour).await;
    // The write block's metadata alone must reject the second job, as when both jobs start
    // simultaneously.
    followed.run(&["SET GLOBAL read_only = OFF"]).await;
    is_refused(&neighbour).await;
    followed.run(&["SET GLOBAL read_only = ON"]).await;
    assert_eq!(ask_at(server.port, "", KEPT).await, "1");
    followed.run(&["INSERT INTO t VALUES (2)"]).await;
    work.turn = 6;
    let late = source.open(&work).await.expect_err("the fencing token is stale");
    assert_eq!(late.class, ErrorClass::Fenced, "{late}");
    work.turn = 8;
    source.open(&work).await.expect("opened");
    let _ = app.query_drop("ROLLBACK").await;
    let row = app.query_drop("INSERT INTO t VALUES (3)").await;
    row.expect("the application should be able to write again");
    source.disarm(&work).await.expect("disarmed");
    assert_eq!(ask_at(server.port, "", KEPT).await, "0");
    let rows = "SELECT GROUP_CONCAT(id ORDER BY id) FROM t";
    assert_eq!(ask_at(server.port, &followed.database, rows).await, "2,3");
    // With a manual write block, Sterna waits for open write transactions and rejects prepared
    // ones.
    let others = GuardWork {
        stop: Stop::ByHand,
        ..work
    };
    source.close(&others).await.expect("nobody writes");
    let mut prepared = connect_at(server.port, &followed.database).await;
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
    let error = source.close(&others).await.expect_err("a prepared transaction exists");
    assert_eq!(error.failure.code, Code::OpenTransaction, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_is_refused_since_it_forgets_that_it_is_read_only() {
    let (followed, _) = Followed::begin(port(), "forgets", &TABLES).await;
    let found = rights(&followed).await;
    let forgets = "MariaDB forgets read_only when it restarts".to_owned();
    assert_eq!(found, (Grade::Failed, forgets));
}
