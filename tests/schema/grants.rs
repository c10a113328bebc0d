//! With `--grants`, application accounts can authenticate on the target and have the same
//! privileges as on the source.

use mysql_async::prelude::Queryable;
use sqlx::{Connection, PgConnection};
use test_support::processes::sterna_command::Sterna;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Kind, TestEnv, connect_mysql};

#[tokio::test]
async fn mariadb_users_are_migrated() {
    let (one, two) = (
        TestEnv::new(&[Kind::Mariadb]).await,
        TestEnv::new(&[Kind::Mariadb]).await,
    );
    let (one, two) = (one.expect("a server"), two.expect("another"));
    let source = one.database(Kind::Mariadb, "src").await;
    let target = two.database(Kind::Mariadb, "tgt").await;
    let name = &source.name;
    source
        .exec(&[
            "CREATE TABLE t (id INT PRIMARY KEY)".to_owned(),
            "CREATE TABLE secret (id INT PRIMARY KEY)".to_owned(),
            "INSERT INTO t VALUES (1)".to_owned(),
            "CREATE USER app@'%' IDENTIFIED BY 's3cret'".to_owned(),
            "CREATE USER other@'%' IDENTIFIED BY 'x'".to_owned(),
            format!("GRANT SELECT, INSERT ON `{name}`.t TO app@'%'"),
        ])
        .await;
    let copied = one
        .clone(&source, &target, &["--grants"])
        .superuser("--grants reads and creates accounts")
        .run()
        .await;
    assert_eq!(copied.code, 0, "{copied}");
    let url = target.url.replace("root@", "app:s3cret@");
    let mut app = connect_mysql(&url).await;
    app.query_drop("INSERT INTO t SELECT id + 1 FROM t")
        .await
        .expect("the operation is permitted");
    app.query_drop("SELECT * FROM secret")
        .await
        .expect_err("SELECT on secret is denied");
    app.query_drop("DELETE FROM t")
        .await
        .expect_err("DELETE is denied");
    let users = "SELECT COUNT(*) = 0 FROM mysql.user WHERE user = 'other'";
    assert_eq!(target.query_bool(users).await, Ok(true));
}

#[tokio::test]
async fn postgres_roles_are_migrated() {
    let (source, target) = (PgServer::start(&[]), PgServer::start(&[]));
    for server in [&source, &target] {
        server.create("shop");
    }
    source.sql(
        "shop",
        "CREATE ROLE readers; CREATE ROLE app LOGIN PASSWORD 's3cret' IN ROLE readers; ALTER ROLE app SET \
         search_path = public, sales; CREATE TABLE t (id serial PRIMARY KEY, v int); CREATE TABLE secret \
         (id int); GRANT SELECT ON t TO readers; GRANT INSERT (v) ON t TO app; GRANT USAGE ON t_id_seq TO app; \
         CREATE FUNCTION f() RETURNS int LANGUAGE sql RETURN 1; REVOKE ALL ON FUNCTION f() FROM PUBLIC; \
         CREATE POLICY mine ON t TO readers USING (true); CREATE SCHEMA sales; CREATE TYPE sales.mood AS ENUM \
         ('good'); CREATE TABLE sales.bill (id int); CREATE FUNCTION sales.tally(sales.mood) RETURNS bigint LANGUAGE \
         sql SET search_path = sales AS 'SELECT count(*) FROM bill'; GRANT USAGE ON SCHEMA sales TO app; GRANT SELECT \
         ON sales.bill TO app; REVOKE ALL ON FUNCTION sales.tally FROM PUBLIC; GRANT EXECUTE ON FUNCTION sales.tally \
         TO app",
    );
    let dir = tempfile::tempdir().expect("a directory");
    let urls = [source.url("shop"), target.url("shop")];
    let args = [
        "clone",
        &urls[0],
        &urls[1],
        "--grants",
        "--map-schema",
        "sales=crm",
        "--progress",
        "none",
    ];
    let state = dir.path().join("state").display().to_string();
    let copied = Sterna::new(dir.path(), &args).args(&["--state-dir", &state]);
    let copied = copied
        .superuser("--grants reads password hashes")
        .run()
        .await;
    assert_eq!(copied.code, 0, "{copied}");
    let hash = "SELECT rolpassword, rolcanlogin FROM pg_authid WHERE rolname = 'app'";
    assert_eq!(source.sql("shop", hash), target.sql("shop", hash));
    let mut app = PgConnection::connect(&urls[1].replace("postgres@", "app@")).await;
    let app = app.as_mut().expect("the application can authenticate");
    for (sql, allowed) in [
        ("INSERT INTO t (v) SELECT count(*) FROM t", true),
        ("SELECT * FROM secret", false),
        ("DELETE FROM t", false),
        ("SELECT f()", false),
        ("SELECT tally('good') FROM bill", true),
        ("DELETE FROM bill", false),
    ] {
        let done = sqlx::raw_sql(sql).execute(&mut *app).await;
        assert_eq!(done.is_ok(), allowed, "{sql}: {done:?}");
    }
    // The state directory must not contain password hashes.
    let grep = std::process::Command::new("grep")
        .args(["-rq", "SCRAM-SHA", &state])
        .status();
    // grep exits with 1 for no match and with 2 for an error.
    assert_eq!(grep.expect("grep runs").code(), Some(1));
}
