//! Columns keep ignoring case on another engine in the copy, CDC, schema changes and failback.

use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::test_env::{ACCEPT_CASE, Database, Kind, TestEnv};
use test_support::wait::until;

use crate::assessment::fixture::{Migration, TRUNCATE, assert_true};
use crate::cutover::engine_pairs::DatabasePair;
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;
use crate::schema::sql_translation::session::Session;

const SETTING: &str = "--case-insensitive=citext";

/// Asserts that each statement fails with the named condition.
async fn assert_rejected(target: &Database, statements: &[(&str, &str)]) {
    for (sql, condition) in statements {
        let block =
            format!("DO $$ BEGIN {sql}; RAISE 'accepted'; EXCEPTION WHEN {condition} THEN END $$");
        target.exec(&[block]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_columns_ignore_case_from_copy_to_failback() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Mariadb, Engine::PostgresPrepared], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let schema = [
        "CREATE TABLE member (email varchar(5) PRIMARY KEY, url text, token varchar(9) BINARY, \
         UNIQUE (url(3))) COLLATE utf8mb4_general_ci",
        "CREATE VIEW masked AS SELECT replace(email, 'a', '*') AS email FROM member",
        "INSERT INTO member VALUES ('Anna', 'Abcd', 'T'), ('bob', NULL, 't')",
    ];
    source.exec(&schema).await;
    let options = ["--drift=apply"];
    let fixture =
        CutoverFixture::start_with(dir, (&source.url, &target.url), "", &[], &options).await;
    let changes = [
        "UPDATE member SET email = 'BOB' WHERE email = 'bob'",
        "ALTER TABLE member MODIFY email varchar(8) NOT NULL, ADD nick varchar(3) DEFAULT 'Al'",
        "INSERT INTO member (email) VALUES ('Caroline')",
    ];
    source.exec(&changes).await;
    let emails = "SELECT concat(email) FROM member ORDER BY 1";
    until("the changes to arrive", short_wait(), || async {
        (query_strings(target, emails).await == ["Anna", "BOB", "Caroline"]).then_some(())
    })
    .await;
    fixture.until_ready("cutover").await;
    fixture.switch("cutover").await;
    let lookup = "SELECT email::text FROM member WHERE email IN ('anna', 'bob') AND nick LIKE 'a%' AND token = 'T'";
    assert_eq!(query_strings(target, lookup).await, ["Anna"]);
    assert_eq!(
        query_strings(target, "SELECT min(email) FROM masked").await,
        ["Ann*"]
    );
    let rejected = [
        ("INSERT INTO member VALUES ('ANNA')", "unique_violation"),
        (
            "INSERT INTO member VALUES ('d', 'aBCx')",
            "unique_violation",
        ),
        ("INSERT INTO member VALUES ('123456789')", "check_violation"),
        ("UPDATE member SET nick = 'four'", "check_violation"),
    ];
    assert_rejected(target, &rejected).await;
    target
        .exec(&[
            "UPDATE member SET email = 'Bob' WHERE email = 'bob'",
            "CREATE TABLE tag (id int PRIMARY KEY, name citext UNIQUE)",
            "INSERT INTO tag VALUES (1, 'New')",
        ])
        .await;
    fixture.until_ready("reverse").await;
    fixture.switch("reverse").await;
    assert_eq!(
        query_strings(source, emails).await,
        ["Anna", "Bob", "Caroline"]
    );
    let lookup = "SELECT name FROM tag WHERE name = 'new'";
    assert_eq!(query_strings(source, lookup).await, ["New"]);
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_keys_use_an_extension_in_another_schema() {
    let Some(env) = TestEnv::new(&[Kind::Sqlite, Kind::Postgres]).await else {
        return;
    };
    let source = env.database(Kind::Sqlite, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    let schema = "CREATE TABLE member (name varchar(9) COLLATE NOCASE PRIMARY KEY, email text);
        CREATE UNIQUE INDEX by_email ON member (email COLLATE NOCASE);
        CREATE TABLE post (id int PRIMARY KEY, author text REFERENCES member);
        CREATE VIEW signed AS SELECT name FROM member JOIN post ON name = author;
        INSERT INTO member VALUES ('Ann', 'A@x'); INSERT INTO post VALUES (1, 'ANN')";
    source.script(schema).await;
    let extension = "CREATE SCHEMA ext; GRANT USAGE ON SCHEMA ext TO PUBLIC; CREATE EXTENSION citext SCHEMA ext";
    target.script(extension).await;
    let refused = env.clone(&source, &target, &[SETTING]).run().await;
    assert!(refused.stderr.contains("SET search_path"), "{refused}");
    let options = [SETTING, ACCEPT_CASE, "--accept=changed-results:signed"];
    env.copy(&source, &target, &options).await;
    let verify = ["verify", source.url.as_str(), target.url.as_str(), SETTING];
    Sterna::new(env.dir.path(), &verify).ok().await;
    assert_eq!(
        query_strings(&target, "SELECT name::text FROM signed").await,
        ["Ann"]
    );
    let rejected = [
        ("INSERT INTO member VALUES ('ann')", "unique_violation"),
        ("INSERT INTO member VALUES ('b', 'a@X')", "unique_violation"),
        ("DELETE FROM member", "foreign_key_violation"),
    ];
    assert_rejected(&target, &rejected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_ignores_case_on_one_side_is_refused_until_accepted() {
    let table =
        |email: &str| format!("CREATE TABLE member (id int PRIMARY KEY, email {email} UNIQUE)");
    let (plain, nocase) = (table("varchar(50)"), table("text COLLATE NOCASE"));
    let keyed =
        "CREATE TABLE member (id int PRIMARY KEY, email text, UNIQUE (email COLLATE NOCASE))";
    let (plain, nocase) = (plain.as_str(), nocase.as_str());
    for (source, target) in [
        ((Kind::Sqlite, keyed), (Kind::Postgres, "")),
        ((Kind::Mariadb, plain), (Kind::Postgres, plain)),
        ((Kind::Postgres, plain), (Kind::Mariadb, plain)),
        ((Kind::Postgres, plain), (Kind::Sqlite, nocase)),
    ] {
        let job = Migration::new(source, target).await;
        let mode: &[&str] = if target.1.is_empty() { &[] } else { &TRUNCATE };
        let clone = || job.env.clone(&job.source, &job.target, mode);
        let refused = clone().run().await;
        for word in [
            "ST2011",
            "member.email",
            "collation",
            "changed-results:case-sensitivity",
        ] {
            assert!(refused.stderr.contains(word), "{word}: {refused}");
        }
        clone().args(&[ACCEPT_CASE]).ok().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lookups_and_keys_ignore_case_on_every_engine_unless_that_is_turned_off() {
    for (from, text, to) in [
        (Kind::Mariadb, "varchar(50)", Kind::Postgres),
        (Kind::Mariadb, "varchar(50)", Kind::Sqlite),
        (Kind::Sqlite, "varchar(50) COLLATE NOCASE", Kind::Mariadb),
        (Kind::Postgres, "citext", Kind::Mariadb),
        (Kind::Postgres, "citext", Kind::Sqlite),
    ] {
        let extension = if from == Kind::Postgres {
            "CREATE EXTENSION citext;"
        } else {
            ""
        };
        let source = format!(
            "{extension} CREATE TABLE member (id int PRIMARY KEY, email {text} UNIQUE, name {text});
            INSERT INTO member VALUES (1, 'Ann@x', 'Ann')"
        );
        let job = Migration::new((from, &source), (to, "")).await;
        let exact = job.env.database(to, "exact").await;
        job.env.copy(&job.source, &job.target, &[]).await;
        job.env
            .copy(&job.source, &exact, &["--case-insensitive=off"])
            .await;
        for (target, ignores_case) in [(&job.target, true), (&exact, false)] {
            let lookup = "SELECT count(*) = 1 FROM member WHERE name = 'ann'";
            assert_eq!(
                target.query_bool(lookup).await,
                Ok(ignores_case),
                "{from:?} {to:?}"
            );
            let insert = "INSERT INTO member VALUES (2, 'ann@x', '')";
            assert_eq!(
                Session::open(target).await.query(insert).await.is_err(),
                ignores_case,
                "{from:?} {to:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_key_compares_like_the_key_that_it_references() {
    let source = "CREATE TABLE land (code varchar(2) PRIMARY KEY);
        CREATE TABLE town (id int PRIMARY KEY, land varchar(2) COLLATE NOCASE REFERENCES land (code));
        INSERT INTO land VALUES ('US'); INSERT INTO town VALUES (1, 'US')";
    for to in [Kind::Mariadb, Kind::Postgres] {
        let job = Migration::new((Kind::Sqlite, source), (to, "")).await;
        job.env.copy(&job.source, &job.target, &[]).await;
        let orphan = "INSERT INTO town VALUES (2, 'us') RETURNING id = 2";
        assert!(job.target.query_bool(orphan).await.is_err(), "{to:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cdc_brings_no_citext_to_the_schema_of_an_application() {
    let table = "CREATE TABLE member (id int PRIMARY KEY)";
    let job = Migration::new((Kind::Mariadb, table), (Kind::Postgres, table)).await;
    let options = [TRUNCATE, ["--drift", "apply"]].concat();
    let live = job.follow("", &options).await;
    job.source
        .exec(&["ALTER TABLE member ADD nick varchar(9)"])
        .await;
    let has_ddl = |status: &serde_json::Value| status.to_string().contains("ADD COLUMN");
    let status = live.until("the DDL for the target", has_ddl).await;
    assert!(!status.to_string().contains("citext"), "{status}");
    live.stop("INT").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn citext_is_not_created_outside_the_search_path() {
    let source = "CREATE TABLE t (name varchar(5)); INSERT INTO t VALUES ('Ab')";
    let job = Migration::new((Kind::Mariadb, source), (Kind::Postgres, "")).await;
    let separator = if job.target.url.contains('?') {
        '&'
    } else {
        '?'
    };
    let target = Database {
        url: format!("{}{separator}schema=app", job.target.url),
        ..job.target.clone()
    };
    let refused = job.env.clone(&job.source, &target, &[]).run().await;
    let remedy = r#"SET search_path = "$user", public, app"#;
    assert!(refused.stderr.contains(remedy), "{refused}");
    let alter = format!("ALTER DATABASE {} {remedy}", target.name);
    target.exec(&[alter]).await;
    job.env.copy(&job.source, &target, &[]).await;
    assert_true(&target, &["count(*) = 1 FROM app.t WHERE name = 'AB'"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_length_of_a_citext_column_holds_in_a_failback() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, `Full name` varchar(255), code varchar(40))";
    let job = Migration::new((Kind::Mariadb, source), (Kind::Postgres, "")).await;
    let live = job.follow("", &["--drift", "apply"]).await;
    let dry_run = live.run(&["cutover", "--dry-run"]).await;
    assert!(!dry_run.stdout.contains("text-length"), "{dry_run}");
    live.switch("cutover").await;
    let changes = [
        r#"CREATE INDEX by_name ON t ("Full name")"#,
        "CREATE UNIQUE INDEX by_code ON t (code)",
    ];
    job.target.exec(&changes).await;
    live.until_ready("reverse").await;
    live.switch("reverse").await;
    let indexes = "count(*) = 2 FROM information_schema.statistics WHERE table_schema = DATABASE() AND \
        index_name LIKE 'by%' AND sub_part IS NULL";
    assert_true(&job.source, &[indexes]).await;
    live.complete().await;
}
