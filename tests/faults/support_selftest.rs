//! Self-tests of the test support code: the oracle detects differences, leftovers are found, and
//! the proxy injects its faults.

use mysql_async::prelude::Queryable;
use test_support::data::dataset;
use test_support::network::fault_proxy::{self, Proxy, ProxyFault};
use test_support::oracle::row_diff::{CompareMode, tables};
use test_support::oracle::{self, checksums, leftovers};
use test_support::processes::sterna_command::TestDir;
use test_support::servers::mariadb;
use test_support::test_env::{Kind, TestEnv};
use test_support::wait::{secs, until};

/// Copies tables without Sterna, using `CREATE TABLE … LIKE` and `INSERT … SELECT`.
async fn plain_copy(
    server: &mariadb::MariadbServer,
    from: &str,
    to: &str,
    tables: &[&str],
) -> String {
    let url = server.create(to).await;
    for table in tables {
        let create = format!("CREATE TABLE `{to}`.`{table}` LIKE `{from}`.`{table}`");
        let fill = format!("INSERT INTO `{to}`.`{table}` SELECT * FROM `{from}`.`{table}`");
        server.exec("", &[&create, &fill]).await;
    }
    url
}

async fn assert_oracle_fails(what: &str, source: String, target: String) {
    let judged = tokio::spawn(async move { oracle::assert_equal(&source, &target).await });
    let verdict = judged.await;
    assert!(verdict.is_err(), "the oracle did not detect: {what}");
}

#[tokio::test(flavor = "multi_thread")]
async fn oracle_detects_every_kind_of_difference() {
    let server = mariadb::acquire().await;
    let source = dataset::text_keyed(&server, "a", 500).await;
    let target = plain_copy(&server, "a", "b", &["keyed"]).await;
    oracle::assert_equal(&source, &target).await;
    oracle::assert_large_equal(&source, &target, "keyed", "v").await;
    let changes = [
        (
            "a value",
            "UPDATE keyed SET v = v + 1 ORDER BY v DESC LIMIT 1",
        ),
        ("a key's case", "UPDATE keyed SET k = LOWER(k)"),
        ("a missing row", "DELETE FROM keyed WHERE v = 7"),
        (
            "a row too many",
            "INSERT INTO keyed VALUES ('zz', '2000-01-01', 1)",
        ),
        ("an index", "ALTER TABLE keyed ADD KEY (v)"),
        ("a type", "ALTER TABLE keyed MODIFY v BIGINT"),
        ("another table", "CREATE TABLE more (id INT PRIMARY KEY)"),
    ];
    for (what, change) in changes {
        server.exec("", &["DROP DATABASE b"]).await;
        plain_copy(&server, "a", "b", &["keyed"]).await;
        server.exec("b", &[change]).await;
        assert_oracle_fails(what, source.clone(), target.clone()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn oracle_compares_foreign_keys_floats_and_decimals() {
    let server = mariadb::acquire().await;
    let source = dataset::shop_mysql(&server, "shop").await;
    oracle::assert_equal(&source, &source).await;
    let copy = dataset::shop_mysql(&server, "copy").await;
    let changes = [
        "ALTER TABLE order_lines DROP FOREIGN KEY order_lines_ibfk_1",
        "UPDATE order_lines SET ratio = ratio * 1.0001 WHERE order_id = 5",
        "UPDATE customers SET credit = credit + 0.0000000001",
        "UPDATE documents SET body = '' WHERE body IS NULL",
    ];
    for change in changes {
        server.exec("copy", &[change]).await;
        assert_oracle_fails(change, source.clone(), copy.clone()).await;
        server.exec("", &["DROP DATABASE copy"]).await;
        dataset::shop_mysql(&server, "copy").await;
    }
    let dir = TestDir::new();
    let file = dataset::shop_sqlite(&dir.file("a.db")).await;
    oracle::assert_equal(&file, &file).await;
    std::fs::copy(dir.file("a.db"), dir.file("b.db")).expect("copied");
    let change = "UPDATE track SET gain = gain + 1e-16 WHERE track_id = 9";
    dataset::sqlite_exec(&dir.file("b.db"), change).await;
    assert_oracle_fails(change, file, format!("sqlite:{}", dir.file("b.db"))).await;
}

/// The oracle does not read tables whose server-side checksums are equal, so the checksums must be
/// reliable.
#[tokio::test(flavor = "multi_thread")]
async fn server_checksums_detect_every_difference() {
    let setup = [
        "CREATE TABLE t (id INT, a VARCHAR(20), b DOUBLE PRECISION)",
        "INSERT INTO t VALUES (1, 'a,1', 0.3), (2, '', NULL), (3, NULL, -1.5), (4, 'NULL', 1), \
         (5, 'twice', 1), (5, 'twice', 1), (6, 'twice', 1)",
    ];
    let changes: [&[&str]; 8] = [
        &[],
        &["UPDATE t SET a = 'A,1' WHERE id = 1"],
        &["UPDATE t SET b = 0.30000000000000004 WHERE id = 1"],
        &["UPDATE t SET a = NULL WHERE id = 2"],
        &["UPDATE t SET a = 'NULL' WHERE id = 3"],
        &["DELETE FROM t WHERE id = 6"],
        &["INSERT INTO t VALUES (6, 'twice', 1)"],
        &[
            "DELETE FROM t WHERE id = 5",
            "INSERT INTO t VALUES (5, 'twice', 1), (6, 'twice', 1)",
        ],
    ];
    for kind in [Kind::Sqlite, Kind::Mariadb, Kind::Mysql9, Kind::Postgres] {
        let Some(lab) = TestEnv::new(&[kind]).await else {
            continue;
        };
        let left = lab.database(kind, "left").await;
        left.exec(&setup).await;
        for change in changes {
            let right = lab.database(kind, "right").await;
            right.exec(&[&setup[..], change].concat()).await;
            let (a, b) = (
                tables(&left, CompareMode::Exact).await,
                tables(&right, CompareMode::Exact).await,
            );
            let equal = checksums::are_equal((&left, &a[0]), (&right, &b[0])).await;
            assert_eq!(equal, change.is_empty(), "{kind:?}: {change:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leftovers_are_noticed() {
    let mut server = mariadb::MariadbServer::start(&[]).await;
    leftovers::none_in_mariadb(&server).await;
    server.create("d").await;
    server
        .exec(
            "d",
            &[
                "CREATE TABLE t (id INT PRIMARY KEY)",
                "XA START 'left'",
                "INSERT INTO t VALUES (1)",
                "XA END 'left'",
                "XA PREPARE 'left'",
            ],
        )
        .await;
    assert_eq!(leftovers::prepared_xids(&server).await, ["left"]);
    // A prepared transaction survives a server crash and must still be detected.
    server.kill();
    server.launch().await;
    assert_eq!(leftovers::prepared_xids(&server).await, ["left"]);
    server.exec("", &["XA ROLLBACK 'left'"]).await;
    leftovers::none_in_mariadb(&server).await;
    server.create("sterna").await;
    assert!(server.databases().await.contains(&"sterna".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_cuts_connections_and_drops_responses() {
    let server = mariadb::acquire().await;
    server.create("d").await;
    server.exec("d", &["CREATE TABLE t (id INT)"]).await;
    let proxy = Proxy::to(server.port).await;
    let url = format!(
        "mysql://root@127.0.0.1:{}/d?prefer_socket=false",
        proxy.port
    );
    let mut conn = mysql_async::Conn::from_url(url.as_str())
        .await
        .expect("through");
    proxy.arm_fault(b"VALUES (42)", ProxyFault::Silence);
    let lost = tokio::time::timeout(secs(1), conn.query_drop("INSERT INTO t VALUES (42)")).await;
    assert!(lost.is_err(), "the response was not dropped");
    until("the statement to take effect", secs(20), || async {
        let done = server.count("d.t WHERE id = 42").await == 1;
        (done && proxy.triggered() == 1).then_some(())
    })
    .await;
    let mut conn = mysql_async::Conn::from_url(url.as_str())
        .await
        .expect("through");
    proxy.disconnect_all();
    // The proxy closes the connections asynchronously.
    let cut = async { while conn.query_drop("SELECT 1").await.is_ok() {} };
    tokio::time::timeout(secs(120), cut)
        .await
        .expect("the connection is cut");
    proxy.blackhole(true);
    let deaf = tokio::time::timeout(secs(1), mysql_async::Conn::from_url(url.as_str())).await;
    assert!(
        !matches!(deaf, Ok(Ok(_))),
        "the proxy must drop all traffic"
    );
    proxy.blackhole(false);
    proxy.delay(std::time::Duration::from_millis(50));
    let started = std::time::Instant::now();
    let slow = mysql_async::Conn::from_url(url.as_str()).await;
    assert!(slow.is_ok() && started.elapsed().as_millis() >= 50);
    assert!(proxy.is_serving());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_holds_back_refuses_and_loses_requests() {
    let server = mariadb::acquire().await;
    server.create("d").await;
    server.exec("d", &["CREATE TABLE t (id INT)"]).await;
    let proxy = Proxy::to(server.port).await;
    let url = format!(
        "mysql://root@127.0.0.1:{}/d?prefer_socket=false",
        proxy.port
    );
    let through = || async { mysql_async::Conn::from_url(url.as_str()).await };
    let rows = || async { server.count("d.t").await };
    // The trap is armed only on the connection that sent the first pattern.
    proxy.arm_fault_after(Some(b"SELECT 7"), b"VALUES (1)", ProxyFault::LoseRequest);
    let (mut first, mut second) = (through().await.expect("up"), through().await.expect("up"));
    first.query_drop("SELECT 7").await.expect("not trapped");
    let insert = "INSERT INTO t VALUES (1)";
    second
        .query_drop(insert)
        .await
        .expect("the trap is not armed on this connection");
    assert!(
        first.query_drop(insert).await.is_err(),
        "the connection is cut"
    );
    assert_eq!((rows().await, proxy.triggered()), (1, 1), "never asked");
    // The statement takes effect, but the client gets an error instead of the response.
    proxy.arm_fault(b"VALUES (2)", ProxyFault::LoseAnswer);
    let lost = second.query_drop("INSERT INTO t VALUES (2)").await;
    assert!(lost.is_err() && rows().await == 2, "{lost:?}");
    // A held request arrives once it is released.
    let mut third = through().await.expect("up");
    proxy.hold(fault_proxy::Direction::ToServer);
    let mut held = Box::pin(third.query_drop("INSERT INTO t VALUES (3)"));
    let early = tokio::time::timeout(std::time::Duration::from_millis(300), &mut held).await;
    assert!(early.is_err() && rows().await == 2, "{early:?}");
    proxy.release();
    held.await.expect("late, not lost");
    assert_eq!(rows().await, 3);
    proxy.refuse(1);
    assert!(
        through().await.is_err(),
        "the next connection must be refused"
    );
    assert!(through().await.is_ok());
    proxy.take_down();
    assert!(through().await.is_err());
}
