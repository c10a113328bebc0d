//! Server settings cannot change results: a job gives equal data, or is refused with the variable's name.
//!
//! The files in `server_settings/` classify every variable that a session inherits. An unclassified
//! variable fails the test with `STERNA_TEST_STRICT=1`, and is otherwise reported as skipped.

use mysql_async::prelude::Queryable;
use test_support::processes::sterna_command::{Sterna, TestDir, clone, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::mysql9::Mysql9;
use test_support::servers::postgres;
use test_support::skip::report_skip;
use test_support::test_env::connect_mysql;

/// Returns the assignments in `inventory` for the variables that the server has.
fn unusual_values<'a>(inventory: &'a str, inherited: &[String], version: &str) -> Vec<&'a str> {
    let lines = inventory.lines().filter(|line| !line.starts_with('#'));
    let classified: Vec<&str> = lines.clone().flat_map(str::split_whitespace).collect();
    let mut unclassified = inherited.to_vec();
    unclassified.retain(|name| !classified.contains(&name.as_str()));
    if !unclassified.is_empty() {
        let what = format!("unclassified variables of {version}: {unclassified:?}");
        let is_strict = std::env::var("STERNA_TEST_STRICT").is_ok_and(|value| value == "1");
        assert!(!is_strict, "{what}");
        report_skip(&what);
    }
    let applies = |line: &&str| {
        line.split_once(" = ")
            .is_some_and(|(name, _)| inherited.iter().any(|one| one == name))
    };
    lines.filter(applies).collect()
}

/// Copies `shop` to `copy` with CDC of `changes`, then verifies. `server` is a URL without a database.
async fn migrate(server: &str, args: &[&str], changes: impl Future<Output = ()>) {
    let dir = TestDir::new();
    let (source, target) = (format!("{server}/shop"), format!("{server}/copy"));
    let command = || {
        clone(&dir, &source, &target)
            .args(&["--follow", "--progress", "plain"])
            .args(args)
    };
    let mut following = command().spawn();
    following.wait_output("in sync", short_wait()).await;
    changes.await;
    following.signal("INT");
    following.finish(short_wait()).await;
    command().args(&["--complete"]).ok().await;
    let verify = [
        "verify",
        &source,
        &target,
        "--state-dir",
        &dir.file("verify"),
    ];
    Sterna::new(dir.path(), &verify).args(args).ok().await;
}

const MYSQL_SHOP: &str = r"
CREATE DATABASE copy CHARACTER SET utf8mb4; CREATE DATABASE shop CHARACTER SET utf8mb4; USE shop;
CREATE USER mover; GRANT ALL ON *.* TO mover;
CREATE TABLE item (id INT AUTO_INCREMENT PRIMARY KEY, code CHAR(9) UNIQUE, note VARCHAR(40) DEFAULT 'a\\b',
  seen TIMESTAMP NOT NULL, price DECIMAL(9, 3) CHECK (price > 0));
INSERT INTO item VALUES (1, 'a', 'Köln \\ 😀', '2021-03-04 05:06:07', 1.125), (2, '', NULL, '2022-01-01', 2);
CREATE TABLE part (id INT PRIMARY KEY, item INT, FOREIGN KEY (item) REFERENCES item (id) ON DELETE CASCADE);
INSERT INTO part VALUES (1, 1), (2, 2), (3, 2);
CREATE TABLE visit (n INT); INSERT INTO visit VALUES (1), (1), (2);
CREATE TABLE history (id INT PRIMARY KEY) /*M! WITH SYSTEM VERSIONING */; INSERT INTO history VALUES (1), (2)";

async fn mysql_family(port: u16, list_variables: &str) {
    // This session keeps the defaults.
    let mut admin = connect_mysql(&format!("mysql://root@127.0.0.1:{port}/")).await;
    admin
        .query_drop(MYSQL_SHOP)
        .await
        .expect("the source is created");
    let inherited: Vec<String> = admin.query(list_variables).await.expect("variables");
    let version: Vec<String> = admin.query("SELECT @@version").await.expect("version");
    for setting in unusual_values(
        include_str!("server_settings/mysql.txt"),
        &inherited,
        &version[0],
    ) {
        admin
            .query_drop(format!("SET GLOBAL {setting}"))
            .await
            .expect(setting);
    }
    let server = format!("mysql://mover@127.0.0.1:{port}");
    let (source, target) = (format!("{server}/shop"), format!("{server}/copy"));
    let changes = r"UPDATE item SET note = 'é\\''' WHERE id = 1; DELETE FROM item WHERE id = 2;
        INSERT INTO item VALUES (3, 'c', '', '2023-01-01', 3); DELETE FROM visit WHERE n = 2";
    let changes = async { admin.query_drop(changes).await.expect("changed") };
    // A one-time copy reads a system-versioned table in snapshot mode.
    migrate(&server, &["-x", "history"], changes).await;
    clone(&TestDir::new(), &source, &target)
        .args(&["-t", "history"])
        .ok()
        .await;
    for table in ["item", "part", "visit", "history"] {
        let mut sides = Vec::new();
        for database in ["shop", "copy"] {
            let select = format!("SELECT * FROM {database}.{table} ORDER BY 1");
            let mut rows: Vec<mysql_async::Row> = admin.query(select).await.expect("rows");
            let show = format!("SHOW CREATE TABLE {database}.{table}");
            rows.extend(
                admin
                    .query_first::<mysql_async::Row, _>(show)
                    .await
                    .expect("definition"),
            );
            let values = rows.into_iter().flat_map(mysql_async::Row::unwrap);
            sides.push(Vec::from_iter(values.map(|value| value.as_sql(true))));
        }
        assert_eq!(sides[0], sides[1], "{table}");
    }
    for (name, value) in [
        ("enforce_storage_engine", "MyISAM"),
        ("tx_read_only", "1"),
        ("transaction_read_only", "1"),
    ] {
        if inherited.iter().any(|one| one == name) {
            admin
                .query_drop(format!("SET GLOBAL {name} = {value}"))
                .await
                .expect(name);
            let refused = clone(&TestDir::new(), &source, &target)
                .args(&["--target-mode", "recreate"])
                .run()
                .await;
            assert!(
                refused.code == 8 && refused.stderr.contains(name),
                "{refused}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_globals_do_not_change_results() {
    let server = MariadbServer::start(&[]).await;
    let list = "SELECT LOWER(variable_name) FROM information_schema.system_variables WHERE \
                variable_scope = 'SESSION' AND read_only = 'NO'";
    mysql_family(server.port, list).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql9_globals_do_not_change_results() {
    let Some(server) = Mysql9::start() else {
        return;
    };
    let list = "SELECT variable_name FROM performance_schema.variables_by_thread JOIN \
                performance_schema.global_variables USING (variable_name) WHERE thread_id = PS_CURRENT_THREAD_ID()";
    mysql_family(server.port, list).await;
}

const POSTGRES_SHOP: &str = r"
CREATE TYPE mood AS ENUM ('it''s', 'a\b');
CREATE TABLE item (id serial PRIMARY KEY, note text DEFAULT 'a\b' UNIQUE, seen timestamptz, day date DEFAULT '2021-03-04',
  span interval, ratio float8 CHECK (ratio > 0.123456789012), raw bytea, tags text[], mood mood);
INSERT INTO item VALUES (DEFAULT, 'Köln \ 😀', '2021-03-04 05:06:07+00', DEFAULT, '-1 day +2 hours', pi(), '\x005cff', '{NULL,a}', 'a\b');
CREATE VIEW recent AS SELECT id FROM item WHERE day > '2021-01-02';";

#[tokio::test(flavor = "multi_thread")]
async fn postgres_settings_do_not_change_results() {
    let server = postgres::PgServer::start(&[]);
    server.create("shop");
    server.create("copy");
    server.sql("shop", POSTGRES_SHOP);
    // The omitted categories only affect performance and logging.
    let list = "SELECT name FROM pg_settings WHERE context IN ('user', 'superuser') AND category !~ \
                '^(Reporting and Logging|Resource Usage|Query Tuning / (Planner|Genetic)|Statistics / Monitoring)'";
    let inherited = Vec::from_iter(server.sql("shop", list).lines().map(str::to_owned));
    let version = server.sql("shop", "SHOW server_version");
    // A role's settings are inherited like the server's, but do not affect the test's own sessions.
    let mut script = "CREATE USER mover SUPERUSER;".to_owned();
    for setting in unusual_values(
        include_str!("server_settings/postgres.txt"),
        &inherited,
        &version,
    ) {
        script += &format!("ALTER ROLE mover SET {setting};");
    }
    server.sql("shop", &script);
    let url = format!("postgres://mover@127.0.0.1:{}", server.port);
    let change = "INSERT INTO item SELECT nextval('item_id_seq'), note || '''', seen, day, span, ratio, raw, tags, mood FROM item";
    migrate(&url, &[], async { drop(server.sql("shop", change)) }).await;
    let all = "TABLE item ORDER BY 1; SELECT pg_get_viewdef('recent'), nextval('item_id_seq');
        SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'item'::regclass ORDER BY 1;
        SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'item'::regclass ORDER BY 1";
    assert_eq!(server.sql("shop", all), server.sql("copy", all));
    // For another engine, definitions are parsed as the server prints them.
    let dir = TestDir::new();
    let plan = async |source: &str| {
        let target = format!("sqlite:{}", dir.file("copy.db"));
        Sterna::new(dir.path(), &["plan", source, &target, "--ddl"])
            .args(&["--time-zone", "UTC", "--accept=changed-results:item.mood"])
            .ok()
            .await
            .stdout
    };
    assert_eq!(
        plan(&format!("{url}/shop")).await,
        plan(&server.url("shop")).await
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_ascii_definitions_that_are_not_utf8_are_refused() {
    let server = postgres::PgServer::start(&[]);
    for name in ["shop", "copy"] {
        server.sql(
            "postgres",
            &format!("CREATE DATABASE {name} TEMPLATE template0 ENCODING 'SQL_ASCII' LOCALE 'C'"),
        );
    }
    server.sql("shop", r"CREATE USER mover SUPERUSER; CREATE TABLE client (city text DEFAULT E'K\xf6ln');
        CREATE VIEW home AS SELECT E'K\xf6ln'; CREATE TABLE city (name text PRIMARY KEY DEFAULT 'Köln');
        INSERT INTO city VALUES (E'K\xf6ln')");
    let url = |name| format!("postgres://mover@127.0.0.1:{}/{name}", server.port);
    let refused = clone(&TestDir::new(), &url("shop"), &url("copy"))
        .run()
        .await;
    for word in ["ST2007", "SQL_ASCII", "table client", "view home"] {
        assert!(refused.stderr.contains(word), "{refused}");
    }
    clone(&TestDir::new(), &url("shop"), &url("copy"))
        .args(&["-x", "client", "-x", "view home"])
        .ok()
        .await;
    assert_eq!(
        server.sql("copy", "SELECT name::bytea FROM city"),
        r"\x4bf66c6e"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_forbids_pgoutput_is_refused_for_cdc() {
    let server = postgres::PgServer::start(&[]);
    let forbid = "ALTER ROLE ALL SET output_plugin_libraries = test_decoding";
    if server.try_sql("postgres", forbid).is_err() {
        return report_skip("this PostgreSQL release has no output_plugin_libraries");
    }
    server.create("shop");
    server.create("copy");
    server.sql("shop", "CREATE TABLE item (id int PRIMARY KEY)");
    let copy = async |args: &[&str]| {
        clone(&TestDir::new(), &server.url("shop"), &server.url("copy"))
            .args(&["--target-mode", "recreate"])
            .args(args)
            .run()
            .await
    };
    let hidden = copy(&["--follow"]).await;
    assert!(
        hidden.stderr.contains("output_plugin_libraries"),
        "{hidden}"
    );
    server.sql("shop", "GRANT pg_read_all_settings TO job_source");
    let visible = copy(&["--follow"]).await;
    let remedy = "output_plugin_libraries = 'test_decoding', 'pgoutput'";
    assert!(visible.stderr.contains(remedy), "{visible}");
    copy(&[]).await.expect_ok();
}
