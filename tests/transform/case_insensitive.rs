//! The setting `case_insensitive` holds in the copy, CDC, schema changes and failback.

use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::test_env::{ACCEPT_CASE, Database, Kind, TestEnv};
use test_support::wait::until;

use crate::assessment::fixture::{Migration, TRUNCATE};
use crate::cutover::engine_pairs::DatabasePair;
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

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
    let options = [SETTING, "--drift=apply"];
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
    env.copy(&source, &target, &[SETTING]).await;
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
    let citext = format!("CREATE EXTENSION citext; {}", table("citext"));
    let (plain, nocase, citext) = (plain.as_str(), nocase.as_str(), citext.as_str());
    for (source, target, remedy) in [
        (
            (Kind::Mariadb, plain),
            (Kind::Postgres, ""),
            "--case-insensitive citext",
        ),
        ((Kind::Mariadb, plain), (Kind::Sqlite, ""), "collation"),
        ((Kind::Sqlite, nocase), (Kind::Mariadb, ""), "collation"),
        (
            (Kind::Postgres, citext),
            (Kind::Mariadb, ""),
            "--case-insensitive citext",
        ),
        ((Kind::Postgres, plain), (Kind::Mariadb, plain), "collation"),
        ((Kind::Postgres, plain), (Kind::Sqlite, nocase), "collation"),
    ] {
        let job = Migration::new(source, target).await;
        let mode: &[&str] = if target.1.is_empty() { &[] } else { &TRUNCATE };
        let clone = || job.env.clone(&job.source, &job.target, mode);
        let refused = clone().run().await;
        for word in [
            "ST2011",
            "member.email",
            remedy,
            "changed-results:case-sensitivity",
        ] {
            assert!(refused.stderr.contains(word), "{word}: {refused}");
        }
        clone().args(&[ACCEPT_CASE]).ok().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn preserved_keys_and_other_columns_need_no_acceptance() {
    let source = "CREATE TABLE member (email varchar(50) PRIMARY KEY);
        CREATE TABLE note (id int PRIMARY KEY, body text)";
    let job = Migration::new((Kind::Mariadb, source), (Kind::Postgres, "")).await;
    for (args, is_listed) in [
        (&["-t", "note"][..], true),
        (&["-t", "member", SETTING][..], false),
    ] {
        let clone = job.env.clone(&job.source, &job.target, args);
        let report = clone.args(&["-o", "json"]).ok().await.json();
        let items = report["inventory"]["items"].to_string();
        assert_eq!(items.contains("case-sensitivity"), is_listed, "{report}");
    }
}
