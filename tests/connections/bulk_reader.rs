//! The bulk reader works with every authentication method. On PostgreSQL, a fallback to the driver
//! would copy the same data, so no other test would detect it.

use test_support::servers::postgres;
use test_support::test_env::{Database, Kind, TestEnv, shared_postgres};

const TABLE: &str = "CREATE TABLE bird (id INT PRIMARY KEY, name VARCHAR(20))";

async fn check_bulk_read(kind: Kind, user: &[&str]) {
    let Some(lab) = TestEnv::new(&[kind]).await else {
        return;
    };
    let source = lab.database(kind, "bulk").await;
    source
        .exec(&[TABLE, "INSERT INTO bird VALUES (1, 'tern')"])
        .await;
    source.exec(user).await;
    let url = source.url.replace("root@", "bulk:secret@");
    let source = Database { url, ..source };
    let target = lab.database(Kind::Sqlite, "bulk").await;
    lab.copy(&source, &target, &[]).await;
}

async fn assert_read_in_bulk(lab: &TestEnv, source: &Database) {
    let target = lab.database(Kind::Sqlite, "bulk").await;
    let finished = lab.copy(source, &target, &["-vv"]).await;
    let logged = |text: &str| finished.stderr.contains(text);
    assert!(logged("reading through the bulk connection"), "{finished}");
    assert!(!logged("reading through the SQL driver"), "{finished}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_by_native_password() {
    let user = [
        "CREATE OR REPLACE USER bulk@'%' IDENTIFIED BY 'secret'",
        "GRANT ALL ON *.* TO bulk@'%'",
    ];
    check_bulk_read(Kind::Mariadb, &user).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_by_ed25519() {
    let user = [
        "INSTALL PLUGIN IF NOT EXISTS ed25519 SONAME 'auth_ed25519'",
        "CREATE OR REPLACE USER bulk@'%' IDENTIFIED VIA ed25519 USING PASSWORD('secret')",
        "GRANT ALL ON *.* TO bulk@'%'",
    ];
    check_bulk_read(Kind::Mariadb, &user).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql9_by_caching_sha2() {
    let user = [
        "DROP USER IF EXISTS bulk@'%'",
        "CREATE USER bulk@'%' IDENTIFIED BY 'secret'",
        "GRANT ALL ON *.* TO bulk@'%'",
    ];
    check_bulk_read(Kind::Mysql9, &user).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_by_scram() {
    let lab = TestEnv::new(&[Kind::Sqlite])
        .await
        .expect("SQLite is always available");
    let server = postgres::PgServer::start(&[]);
    server.create("bulk");
    let rules = "host all bulk all scram-sha-256\nhost all all all trust\n";
    std::fs::write(server.sql("bulk", "SHOW hba_file"), rules).expect("writable");
    let script = [
        TABLE,
        "INSERT INTO bird VALUES (1, 'tern')",
        "CREATE ROLE bulk SUPERUSER LOGIN PASSWORD 'secret'",
        "SELECT pg_reload_conf()",
    ];
    server.sql("bulk", &script.join(";"));
    let url = server.url("bulk").replace("postgres@", "bulk:secret@");
    let (kind, name) = (Kind::Postgres, "bulk".to_owned());
    assert_read_in_bulk(&lab, &Database { kind, url, name }).await;
}

/// Connections are expensive: each is a server process that loads the catalog again.
#[tokio::test(flavor = "multi_thread")]
async fn many_postgres_tables_use_few_connections() {
    const TABLES: u32 = 100;
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "many").await;
    let target = lab.database(Kind::Postgres, "many_copy").await;
    let create = |no| format!("CREATE TABLE t{no} AS SELECT {no} AS n");
    source.exec(&Vec::from_iter((0..TABLES).map(create))).await;
    lab.copy(&source, &target, &["--no-replay"]).await;
    for end in [&source, &target] {
        let sql = "SELECT sessions FROM pg_stat_database WHERE datname = current_database()";
        let sessions = shared_postgres().sql(&end.name, sql);
        let sessions: u32 = sessions.parse().expect("a count");
        assert!(sessions < TABLES, "{sessions} sessions at {}", end.name);
    }
}
