//! With `--grants`, application accounts can authenticate on the target and have the same
//! privileges as on the source.

use mysql_async::prelude::Queryable;
use sqlx::{Connection, PgConnection};
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Kind, TestEnv, connect_mysql};
use test_support::wait::until;

use crate::cutover::fixture::CutoverFixture;

/// Creates the database `shop` and its owner, who has what a managed service gives its administrator.
pub const MANAGED_ADMIN: &str = "CREATE ROLE provider; CREATE ROLE admin LOGIN CREATEROLE CREATEDB REPLICATION \
    BYPASSRLS IN ROLE provider, pg_signal_backend, pg_read_all_stats; GRANT SET ON PARAMETER \
    session_replication_role, deadlock_timeout TO admin; CREATE DATABASE shop OWNER admin";

/// Returns what the server's own functions say about each application role and each object of `shop`.
pub fn effective_privileges(server: &PgServer) -> String {
    let sql = "WITH r AS (SELECT oid, rolname FROM pg_roles WHERE oid >= 16384 AND rolname !~ \
        '^(job_|admin$|postgres$|provider$)'), n AS (SELECT oid, nspname FROM pg_namespace WHERE nspname !~ \
        '^(pg_|information_schema|sterna)'), c AS (SELECT c.* FROM pg_class c JOIN n ON n.oid = relnamespace WHERE \
        relname !~ '^sterna') \
        SELECT concat_ws(' ', rolname, p, c.oid::regclass) FROM r, c, unnest('{SELECT,INSERT,UPDATE,DELETE,TRUNCATE,\
        SELECT WITH GRANT OPTION}'::text[]) p WHERE relkind IN ('r', 'p', 'v') AND has_table_privilege(r.oid, c.oid, p) \
        UNION SELECT concat_ws(' ', rolname, c.oid::regclass, attname) FROM r, c JOIN pg_attribute ON attrelid = c.oid \
        WHERE relkind = 'r' AND attnum > 0 AND NOT attisdropped AND has_column_privilege(r.oid, c.oid, attnum, 'UPDATE') \
        UNION SELECT concat_ws(' ', rolname, c.oid::regclass) FROM r, c WHERE CASE relkind WHEN 'S' THEN \
        has_sequence_privilege(r.oid, c.oid, 'USAGE') END \
        UNION SELECT concat_ws(' ', rolname, proname, proowner::regrole) FROM r, pg_proc f JOIN n ON n.oid = pronamespace \
        WHERE proname !~ '^sterna' AND has_function_privilege(r.oid, f.oid, 'EXECUTE') \
        UNION SELECT concat_ws(' ', rolname, p, nspname) FROM r, n, unnest('{USAGE,CREATE}'::text[]) p WHERE \
        has_schema_privilege(r.oid, n.oid, p) \
        UNION SELECT concat_ws(' ', rolname, p) FROM r, unnest('{CONNECT,CREATE,TEMP}'::text[]) p WHERE \
        has_database_privilege(r.oid, 'shop', p) \
        UNION SELECT concat_ws(' ', r.rolname, 'in', g.rolname) FROM r, r g WHERE pg_has_role(r.oid, g.oid, 'USAGE') \
        UNION SELECT concat_ws(' ', oid::regclass, relowner::regrole, relrowsecurity, relforcerowsecurity) FROM c \
        UNION SELECT concat_ws(' ', tablename, policyname, roles, qual) FROM pg_policies \
        UNION SELECT concat_ws(' ', defaclrole::regrole, defaclobjtype, defaclacl) FROM pg_default_acl \
        UNION SELECT concat_ws(' ', setrole::regrole, setconfig) FROM pg_db_role_setting ORDER BY 1";
    server.sql("shop", sql)
}

const OWNED_OBJECTS: &str = "SET ROLE admin; CREATE ROLE app LOGIN; CREATE ROLE api; CREATE ROLE writers; \
    CREATE ROLE web LOGIN IN ROLE writers; GRANT app, api TO admin; REVOKE TEMP ON DATABASE shop FROM PUBLIC; \
    ALTER DATABASE shop SET work_mem = '7MB'; ALTER ROLE web IN DATABASE shop SET search_path = sales, public; \
    CREATE SCHEMA sales AUTHORIZATION app; GRANT USAGE ON SCHEMA sales TO api, writers; GRANT CREATE ON SCHEMA public \
    TO api; SET ROLE app; ALTER DEFAULT PRIVILEGES IN SCHEMA sales GRANT SELECT ON TABLES TO writers; \
    CREATE TABLE sales.doc (id serial PRIMARY KEY, tenant text, note text); INSERT INTO sales.doc (tenant) VALUES \
    ('web'), ('other'); ALTER TABLE sales.doc ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON sales.doc TO api USING \
    (tenant = current_user); GRANT SELECT ON sales.doc TO api WITH GRANT OPTION; GRANT UPDATE (note) ON sales.doc TO \
    writers; GRANT USAGE ON sales.doc_id_seq TO writers; CREATE TABLE sales.country (id int); GRANT SELECT ON \
    sales.country TO PUBLIC; CREATE FUNCTION sales.total() RETURNS bigint SECURITY DEFINER LANGUAGE sql AS \
    'SELECT count(*) FROM sales.doc'; REVOKE ALL ON FUNCTION sales.total FROM PUBLIC; GRANT EXECUTE ON FUNCTION \
    sales.total TO web; SET ROLE api; CREATE VIEW my_doc AS SELECT * FROM sales.doc; GRANT SELECT ON my_doc TO web";

#[tokio::test]
async fn copy_and_restore_give_equal_privileges_without_a_superuser() {
    let servers = [(); 3].map(|()| PgServer::start(&[]));
    for server in &servers {
        server.sql("postgres", MANAGED_ADMIN);
    }
    servers[0].sql("shop", OWNED_OBJECTS);
    let [source, copied, restored] = servers
        .each_ref()
        .map(|server| server.url("shop").replace("postgres@", "admin@"));
    let dir = tempfile::tempdir().expect("a directory");
    let archive = format!("file://{}/archive", dir.path().display());
    let sterna = |words: &[&str]| {
        Sterna::new(dir.path(), words).env("XDG_STATE_HOME", &dir.path().display().to_string())
    };

    let checked = sterna(&["check", &source, &copied, "--grants"]).run().await;
    assert!(checked.stdout.contains("the password of web"), "{checked}");
    sterna(&["clone", &source, &copied, "--grants"]).ok().await;
    sterna(&["backup", "create", &source, &archive]).ok().await;
    sterna(&["restore", &archive, &restored, "--grants"])
        .ok()
        .await;
    let visible = "SET SESSION AUTHORIZATION web; SELECT count(*), sales.total() FROM my_doc";
    for server in &servers {
        assert_eq!(
            effective_privileges(server),
            effective_privileges(&servers[0])
        );
        assert_eq!(server.sql("shop", visible), "1|2");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_dropped_before_the_cutover_keeps_only_its_owner() {
    let server = PgServer::start(&["wal_level=logical", "max_prepared_transactions=16"]);
    server.sql(
        "postgres",
        "CREATE ROLE app; CREATE ROLE web; CREATE ROLE mover LOGIN REPLICATION CREATEROLE IN ROLE app;
        GRANT SET ON PARAMETER session_replication_role TO mover;
        CREATE DATABASE source OWNER mover; CREATE DATABASE target OWNER mover",
    );
    server.sql(
        "source",
        "GRANT CREATE ON SCHEMA public TO app; SET ROLE app; CREATE TABLE kept (id int PRIMARY KEY);
        CREATE TABLE coupon (id serial PRIMARY KEY); CREATE TABLE secret (id int PRIMARY KEY);
        INSERT INTO secret VALUES (1); ALTER TABLE secret ENABLE ROW LEVEL SECURITY;
        CREATE POLICY hidden ON secret USING (id > 1); GRANT SELECT ON coupon, secret TO web",
    );
    let [source, target] =
        ["source", "target"].map(|name| server.url(name).replace("postgres@", "mover@"));
    let options = ["--grants", "--drift=apply"];
    let fixture =
        CutoverFixture::start_with(TestDir::new(), (&source, &target), "", &[], &options).await;
    server.sql("source", "DROP TABLE coupon; INSERT INTO kept VALUES (1)");
    fixture.until_ready("cutover").await;
    fixture.switch("cutover").await;
    let access = "SELECT relowner::regrole, has_table_privilege('web', oid, 'SELECT') FROM pg_class \
        WHERE relname = 'coupon'";
    assert_eq!(server.sql("target", access), "app|f");

    // The retained copy of a protected table stays protected, and is no obstacle to a failback.
    server.sql("target", "DROP TABLE secret");
    until("the failback", short_wait(), || async {
        (fixture.run(&["reverse", "--yes", "--wait"]).await.code == 0).then_some(())
    })
    .await;
    assert_eq!(server.sql("source", "SET ROLE web; TABLE secret"), "");
    fixture.complete().await;
}

async fn check_roles_and_patterns(kind: Kind) {
    let (Some(one), Some(two)) = (TestEnv::new(&[kind]).await, TestEnv::new(&[kind]).await) else {
        return;
    };
    let (source, target) = (
        one.database(kind, "roles").await,
        two.database(kind, "copy").await,
    );
    let default = if kind == Kind::Mariadb { "FOR" } else { "TO" };
    let cleanup = [
        "DROP USER IF EXISTS clerk@'%', batch@'%'",
        "DROP ROLE IF EXISTS readers",
    ];
    source
        .exec(&[
            "CREATE TABLE t (id int PRIMARY KEY)",
            "CREATE ROLE readers",
            "CREATE USER clerk@'%' IDENTIFIED BY 'pw', batch@'%' IDENTIFIED BY 'pw'",
            "GRANT SELECT ON t TO readers",
            "GRANT readers TO clerk@'%'",
            &format!("SET DEFAULT ROLE readers {default} clerk@'%'"),
            "GRANT DELETE ON `roles%`.* TO batch@'%'",
        ])
        .await;
    one.clone(&source, &target, &["--grants"])
        .superuser("--grants reads and creates accounts")
        .ok()
        .await;
    for (user, allowed) in [("clerk", [true, false]), ("batch", [false, true])] {
        for side in [&source, &target] {
            let mut session =
                connect_mysql(&side.url.replace("root@", &format!("{user}:pw@"))).await;
            for (sql, allowed) in ["SELECT * FROM t", "DELETE FROM t"]
                .into_iter()
                .zip(allowed)
            {
                assert_eq!(
                    session.query_drop(sql).await.is_ok(),
                    allowed,
                    "{user} at {}: {sql}",
                    side.url
                );
            }
        }
    }
    source.exec(&cleanup).await;
    target.exec(&cleanup).await;
}

#[tokio::test]
async fn mysql_roles_and_database_patterns_are_migrated() {
    check_roles_and_patterns(Kind::Mariadb).await;
    check_roles_and_patterns(Kind::Mysql9).await;
}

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
async fn an_account_never_arrives_without_its_authentication() {
    let (source, target) = tokio::join!(
        MariadbServer::start(&["--plugin-load-add=auth_ed25519"]),
        MariadbServer::start(&["--plugin-load-add=simple_password_check"])
    );
    let (from, to) = (source.create("shop").await, target.create("shop").await);
    let setup = [
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "CREATE USER app@'%' IDENTIFIED VIA ed25519 USING PASSWORD('s3cret')",
        "GRANT SELECT ON shop.* TO app@'%'",
    ];
    source.exec("shop", &setup).await;
    let dir = TestDir::new();
    let run = async |verb: &str| {
        let command = Sterna::new(dir.path(), &[verb, &from, &to, "--grants"]);
        command
            .superuser("--grants reads and creates accounts")
            .run()
            .await
    };
    let checked = run("check").await;
    assert!(
        checked.code != 0 && checked.stdout.contains("ed25519"),
        "{checked}"
    );

    // No check predicts this rejection: a password policy refuses the hash, which it cannot judge. This
    // policy accepts the empty password with which GRANT would create the account.
    source
        .exec("", &["ALTER USER app@'%' IDENTIFIED BY 's3cret'"])
        .await;
    let policy = "SET GLOBAL simple_password_check_digits = 0, simple_password_check_letters_same_case = 0, \
        simple_password_check_other_characters = 0, simple_password_check_minimal_length = 0";
    target.exec("", &[policy]).await;
    for _ in 0..2 {
        let failed = run("clone").await;
        assert!(
            failed.code != 0 && !failed.stderr.contains("GRANT SELECT"),
            "{failed}"
        );
        let mut admin = target.connect("").await;
        let users = admin.query_first("SELECT COUNT(*) FROM mysql.user WHERE user = 'app'");
        assert_eq!(users.await.expect("a count"), Some(0));
    }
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
