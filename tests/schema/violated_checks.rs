//! Rows that violate a constraint of their own source arrive, and the target enforces that constraint
//! afterwards.

use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

use crate::cutover::fixture::CutoverFixture;

async fn until_true(side: &Database, query: &str) {
    until(query, short_wait(), || async {
        (side.query_bool(query).await == Ok(true)).then_some(())
    })
    .await;
}

async fn back_up_and_restore(env: &TestEnv, source: &Database) -> Database {
    let restored = env.database(source.kind, "restored").await;
    let archive = format!("file://{}", env.dir.file("archive"));
    let state = env.dir.file("backup-state");
    let run = |args: &[&str]| Sterna::new(env.dir.path(), args).env("XDG_STATE_HOME", &state);
    run(&["backup", "create", &source.url, &archive]).ok().await;
    run(&["restore", &archive, &restored.url]).ok().await;
    restored
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_rows_arrive_unless_the_target_has_its_own_check() {
    const TABLE: &str = "CREATE TABLE account (id int PRIMARY KEY, n int CHECK (n > 0), mail text)";
    const ADD_JSON: &str = "ALTER TABLE account ADD settings json NOT NULL";
    let env = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = env.database(Kind::Mariadb, "src").await;
    let insert = "INSERT INTO account VALUES (1, 1, 'a')";
    source.exec(&[TABLE, insert, ADD_JSON]).await;
    // The unique key on a long column makes the index task copy the table.
    source
        .exec(&[
            "CREATE TABLE page (id int PRIMARY KEY CHECK (id > 0), url text, UNIQUE (url))",
            "SET check_constraint_checks = 0",
            "INSERT INTO page VALUES (-1, 'a')",
        ])
        .await;
    let restored = back_up_and_restore(&env, &source).await;

    let target = env.database(Kind::Mariadb, "tgt").await;
    env.follow_until_synced(&source, &target, &[]).await;
    let changes = [
        "SET check_constraint_checks = 0",
        "INSERT INTO account VALUES (2, -1, 'b', '{}')",
        "UPDATE account SET n = 5 WHERE id = 1",
    ];
    source.exec(&changes).await;
    env.follow(&source, &target, &["--complete"]).ok().await;
    until_true(&target, "SELECT sum(n) = 4 FROM account").await;
    for side in [&restored, &target] {
        until_true(side, "SELECT settings = '' FROM account WHERE id = 1").await;
        until_true(side, "SELECT id = -1 FROM page").await;
        let invalid = "INSERT INTO account VALUES (3, 1, 'c', 'no JSON')";
        assert!(side.query_bool(invalid).await.is_err());
    }

    let stricter = env.database(Kind::Mariadb, "strict").await;
    let own_check = "ALTER TABLE account ADD CHECK (id > 1)";
    stricter.exec(&[TABLE, ADD_JSON, own_check]).await;
    let refused = env.clone(&source, &stricter, &["--target-mode", "truncate"]);
    assert_ne!(refused.run().await.code, 0);
    until_true(&stricter, "SELECT count(*) = 0 FROM account").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_violate_a_domain_are_replicated_back() {
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    source
        .exec(&[
            "CREATE DOMAIN email AS varchar(20)",
            "CREATE TABLE account (mail email PRIMARY KEY, other email, logins int)",
            "INSERT INTO account VALUES ('a', 'unknown', 0), ('b', NULL, 0), ('c', 'unknown', 0)",
            "ALTER DOMAIN email ADD CONSTRAINT has_at CHECK (VALUE LIKE '%@%') NOT VALID",
        ])
        .await;
    let urls = (source.url.as_str(), target.url.as_str());
    let job = CutoverFixture::start_with(TestDir::new(), urls, "", &[], &[]).await;
    job.switch("cutover").await;
    target
        .exec(&[
            "DELETE FROM account WHERE mail = 'b'",
            "UPDATE account SET other = 'c@d' WHERE mail = 'c'",
            "UPDATE account SET logins = 1",
        ])
        .await;
    let rows = "SELECT string_agg(concat(mail, other, logins), ' ' ORDER BY mail) = 'aunknown1 cc@d1' FROM account";
    until_true(&source, rows).await;
    for side in [&source, &target] {
        let invalid = "INSERT INTO account VALUES ('d', NULL, 0)";
        assert!(side.query_bool(invalid).await.is_err());
    }
    job.complete().await;
}
