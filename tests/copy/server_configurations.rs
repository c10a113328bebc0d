//! Migrations with non-default server configurations: case-insensitive names, invisible primary
//! keys, an extension schema, TLS-only access, connection poolers and Galera.

use std::future::Future;
use std::path::Path;

use test_support::network::ports::free_port;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::mysql9::Mysql9;
use test_support::servers::postgres;
use test_support::skip::report_skip;
use test_support::test_env::{Database, Kind, TestEnv};

/// Runs CDC from `url` while `changes` runs, then completes the job.
async fn replicate_and_complete(
    lab: &TestEnv,
    url: &str,
    target: &Database,
    changes: impl Future<Output = ()>,
) {
    let state = lab.dir.file("followed");
    let command = || {
        let args = ["clone", url, &target.url, "--follow"];
        let more = ["--state-dir", &state, "--progress", "plain"];
        Sterna::new(lab.dir.path(), &args).args(&more)
    };
    let mut follows = command().spawn();
    follows.wait_output("in sync", short_wait()).await;
    changes.await;
    follows.signal("INT");
    follows.finish(short_wait()).await;
    command().args(&["--complete"]).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_with_lower_case_names_and_implicit_timestamps() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let server = MariadbServer::start(&[
        "--lower-case-table-names=1",
        "--explicit-defaults-for-timestamp=OFF",
        "--max-join-size=1000",
    ])
    .await;
    let source = lab.database(Kind::Mariadb, "src").await;
    let target = Database {
        kind: Kind::Mariadb,
        url: server.create("shop").await,
        name: "shop".to_owned(),
    };
    source
        .exec(&[
            "CREATE TABLE Bill (id INT PRIMARY KEY)",
            "CREATE TABLE bill (id INT PRIMARY KEY, v INT, paid TIMESTAMP NOT NULL)",
            "INSERT INTO bill VALUES (1, 1, '2020-01-02 03:04:05')",
        ])
        .await;
    let refused = lab.clone(&source, &target, &[]).run().await;
    assert!(
        refused.code != 0 && refused.stderr.contains("Bill"),
        "{refused}"
    );
    let none = "SELECT count(*) = 0 FROM information_schema.tables WHERE table_schema = 'shop'";
    assert_eq!(target.query_bool(none).await, Ok(true));
    lab.clone(&source, &target, &["-x", "Bill"]).ok().await;
    target.exec(&["UPDATE bill SET v = 2"]).await;
    let stayed = "SELECT paid = '2020-01-02 03:04:05' FROM bill";
    assert_eq!(target.query_bool(stayed).await, Ok(true));
    // The URL spells the database name in mixed case, and the server stores it in lower case.
    target
        .exec(&[
            "CREATE DATABASE old",
            "CREATE TABLE old.bill (id INT PRIMARY KEY)",
            "CREATE VIEW bills AS SELECT id FROM bill UNION ALL SELECT id FROM old.bill",
            // The table exceeds `max_join_size`, so reading it requires `sql_big_selects`.
            "SET sql_big_selects = 1",
            "CREATE TABLE visit (id INT PRIMARY KEY)",
            "INSERT INTO visit SELECT seq FROM seq_1_to_5000",
        ])
        .await;
    let typed = Database {
        url: target.url.replace("/shop", "/Shop"),
        ..target.clone()
    };
    let copy = Database {
        url: server.create("copy").await,
        ..target.clone()
    };
    lab.clone(&typed, &copy, &[])
        .superuser("a view reads another database")
        .ok()
        .await;
    target.exec(&["DROP DATABASE shop"]).await;
    let one = copy.query_bool("SELECT COUNT(*) = 1 FROM bills").await;
    assert_eq!(one, Ok(true));
}

/// Covers required and generated invisible primary keys, a foreign key on a non-unique index
/// (allowed only by a setting), and an account that requires TLS.
#[tokio::test(flavor = "multi_thread")]
async fn mysql9_with_required_and_invisible_primary_keys() {
    let Some(server) = Mysql9::start() else {
        return;
    };
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let at = |name: &str| Database {
        kind: Kind::Mysql9,
        url: format!("mysql://root@127.0.0.1:{}/{name}", server.port),
        name: name.to_owned(),
    };
    at("").exec(&[
        "SET GLOBAL sql_require_primary_key = ON, GLOBAL sql_generate_invisible_primary_key = ON, GLOBAL \
         show_gipk_in_create_table_and_information_schema = OFF",
        "CREATE DATABASE one",
        "CREATE DATABASE two",
        "CREATE DATABASE three",
        "CREATE USER safe REQUIRE SSL",
        "GRANT ALL ON *.* TO safe",
    ])
    .await;
    let source = lab.database(Kind::Mariadb, "src").await;
    source
        .exec(&[
            "CREATE TABLE zone (id INT PRIMARY KEY, code INT NOT NULL, KEY (code))",
            "INSERT INTO zone VALUES (1, 7), (2, 7)",
            "CREATE TABLE halt (id INT PRIMARY KEY, code INT, FOREIGN KEY (code) REFERENCES zone (code))",
            "INSERT INTO halt VALUES (1, 7)",
            "CREATE TABLE visit (at INT)",
            "INSERT INTO visit VALUES (1)",
        ])
        .await;
    lab.clone(&source, &at("one"), &[]).ok().await;
    let file = lab.database(Kind::Sqlite, "src").await;
    file.exec(&[
        "CREATE TABLE visit (at int)",
        "INSERT INTO visit VALUES (1), (2)",
    ])
    .await;
    let two = at("two");
    lab.clone(&file, &two, &[]).ok().await;
    let state = lab.dir.file("verified");
    let args = ["verify", &file.url, &two.url, "--state-dir", &state];
    Sterna::new(lab.dir.path(), &args).ok().await;
    lab.clone(&file, &two, &["--target-mode", "truncate"])
        .ok()
        .await;
    // The server adds a primary key to this table, which appears in the binlog but not in the
    // catalog.
    let three = at("three");
    three
        .exec(&[
            "CREATE TABLE visit (at INT)",
            "INSERT INTO visit VALUES (1)",
        ])
        .await;
    let copy = lab.database(Kind::Sqlite, "tgt").await;
    let safe = three.url.replace("root@", "safe@");
    let changes = three.exec(&["INSERT INTO visit VALUES (2)"]);
    replicate_and_complete(&lab, &safe, &copy, changes).await;
    let both = "SELECT count(*) = 2 AND sum(at) = 3 FROM visit";
    assert_eq!(copy.query_bool(both).await, Ok(true));
}

/// Managed services install extensions in a separate schema.
#[tokio::test(flavor = "multi_thread")]
async fn a_postgres_with_a_schema_for_its_extensions() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source
        .exec(&[
            "CREATE SCHEMA extensions",
            "CREATE EXTENSION ltree SCHEMA extensions",
            "CREATE TABLE shelf (path extensions.ltree PRIMARY KEY, n int)",
            "INSERT INTO shelf VALUES ('top.books', 1)",
        ])
        .await;
    let changes = source.exec(&["UPDATE shelf SET n = 2"]);
    replicate_and_complete(&lab, &source.url, &target, changes).await;
    let changed = "SELECT path::text = 'top.books' AND n = 2 FROM shelf";
    assert_eq!(target.query_bool(changed).await, Ok(true));
}

/// The server requires TLS, which the URL does not mention. A transaction-mode pooler is rejected,
/// because the job's session settings would leak to other clients. A session-mode pooler works.
#[tokio::test(flavor = "multi_thread")]
async fn tls_only_postgres_behind_a_pooler() {
    if !test_support::skip::are_installed(&["pgbouncer"]) {
        return;
    }
    let server = postgres::PgServer::start(&[]);
    server.require_tls();
    server.create("shop");
    server.sql(
        "shop",
        "CREATE TABLE visit (id int PRIMARY KEY); INSERT INTO visit VALUES (1)",
    );
    let lab = TestEnv::new(&[]).await.expect("available");
    let copy = lab.database(Kind::Sqlite, "tgt").await;
    let [pool, own] = ["transaction", "session"].map(|mode| Database {
        kind: Kind::Postgres,
        url: format!(
            "postgres://postgres@127.0.0.1:{}/shop",
            server.start_pgbouncer(mode)
        ),
        name: "shop".to_owned(),
    });
    let file = lab.database(Kind::Sqlite, "src").await;
    file.exec(&["CREATE TABLE halt (id int PRIMARY KEY)"]).await;
    for (from, to) in [(&pool, &copy), (&file, &pool)] {
        let refused = lab.clone(from, to, &[]).run().await;
        assert_ne!(refused.code, 0, "{refused}");
        assert!(
            refused.stderr.contains("goes through a pooler"),
            "{refused}"
        );
    }
    let changes = async {
        server.sql("shop", "INSERT INTO visit VALUES (2)");
    };
    replicate_and_complete(&lab, &server.url("shop"), &copy, changes).await;
    let both = "SELECT count(*) = 2 FROM visit";
    assert_eq!(copy.query_bool(both).await, Ok(true));
    let pooled = lab.database(Kind::Sqlite, "pooled").await;
    // Whether the WAL is also replayed depends on the pooler's version.
    lab.clone(&own, &pooled, &[]).ok().await;
    assert_eq!(pooled.query_bool(both).await, Ok(true));
    lab.clone(&file, &own, &[]).ok().await;
}

/// Starts a single-node Galera cluster. Returns `None` if Galera is not installed.
async fn start_galera(extra: &[&str]) -> Option<MariadbServer> {
    let dirs = [
        "/usr/lib/galera",
        "/usr/lib64/galera-4",
        "/usr/lib64/galera",
    ];
    let libraries = dirs.map(|dir| format!("{dir}/libgalera_smm.so"));
    let Some(library) = libraries.iter().find(|path| Path::new(path).exists()) else {
        report_skip("galera-4 is not installed, so Galera was not tested");
        return None;
    };
    let port = free_port();
    let options = [
        format!("--wsrep-provider={library}"),
        format!("--wsrep-node-address=127.0.0.1:{port}"),
        format!(
            "--wsrep-provider-options=base_port={port};gmcast.listen_addr=tcp://127.0.0.1:{port};gcache.size=32M"
        ),
    ];
    let mut all = vec![
        "--wsrep-on=ON",
        "--wsrep-cluster-address=gcomm://",
        "--innodb-autoinc-lock-mode=2",
    ];
    all.extend(
        options
            .iter()
            .map(String::as_str)
            .chain(extra.iter().copied()),
    );
    Some(MariadbServer::start(&all).await)
}

/// Galera does not support XA, and replicates each transaction as one write set.
#[tokio::test(flavor = "multi_thread")]
async fn galera_nodes_work_as_source_and_target() {
    let Some(server) = start_galera(&["--log-slave-updates"]).await else {
        return;
    };
    let other = start_galera(&[]).await.expect("Galera is installed");
    let lab = TestEnv::new(&[]).await.expect("available");
    let at = async |server: &MariadbServer| Database {
        kind: Kind::Mariadb,
        url: server.create("shop").await,
        name: "shop".to_owned(),
    };
    let (source, target) = (at(&server).await, at(&other).await);
    source
        .exec(&[
            "CREATE TABLE bill (id INT PRIMARY KEY, v INT)",
            "INSERT INTO bill VALUES (1, 1)",
            "CREATE TABLE visit (at INT, note VARCHAR(1000))",
            "INSERT INTO visit SELECT seq, REPEAT('x', 900) FROM seq_1_to_5000",
        ])
        .await;
    target
        .exec(&["SET GLOBAL wsrep_mode = 'REQUIRED_PRIMARY_KEY'"])
        .await;
    let refused = lab.clone(&source, &target, &[]).run().await;
    assert_ne!(refused.code, 0, "{refused}");
    assert!(refused.stderr.contains("wsrep_mode is"), "{refused}");
    // The keyless table is loaded in one transaction, which exceeds this write-set limit.
    target
        .exec(&[
            "SET GLOBAL wsrep_mode = ''",
            "SET GLOBAL wsrep_max_ws_size = 1000000",
        ])
        .await;
    let changes = source.exec(&[
        "INSERT INTO visit VALUES (7, 'new')",
        "DELETE FROM visit WHERE at = 1",
        "UPDATE bill SET v = 2",
    ]);
    replicate_and_complete(&lab, &source.url, &target, changes).await;
    let all = "SELECT count(*) = 5000 AND sum(at = 7) = 2 AND sum(at = 1) = 0 AND (SELECT v = 2 FROM bill) \
               FROM visit";
    assert_eq!(target.query_bool(all).await, Ok(true));
    // Without `log_slave_updates`, a node's binlog contains only its local writes.
    let copy = lab.database(Kind::Sqlite, "tgt").await;
    let refused = lab.clone(&target, &copy, &["--follow"]).run().await;
    assert_ne!(refused.code, 0, "{refused}");
    assert!(refused.stderr.contains("--log-slave-updates"), "{refused}");
}
