//! Values that the former source stores with less precision, in another notation, or not at all.

use serde_json::Value;
use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;

/// Loads the application's own PostgreSQL schema and cuts over.
async fn cut_over(source: &Database, target: &Database, more: &[&str]) -> CutoverFixture {
    let urls = (source.url.as_str(), target.url.as_str());
    let mut options = vec!["--target-mode", "truncate", "--set-replica-identity"];
    options.extend(more);
    let job = CutoverFixture::start_with(TestDir::new(), urls, "", &[], &options).await;
    job.switch("cutover").await;
    job
}

async fn until_rows(side: &Database, sql: &str, expected: &[&str]) {
    until(sql, short_wait(), || async {
        (query_strings(side, sql).await == expected).then_some(())
    })
    .await;
}

fn names_rows(status: &Value) -> bool {
    let warnings = status["cutover"]["reverse"]["warnings"].to_string();
    let warnings = warnings.replace("\\\"", "");
    ["w = A", "id = 7", "id = 3"]
        .iter()
        .all(|key| warnings.contains(key))
}

async fn check_rounding(kind: Kind) {
    const VALUES: &str = "('2024-12-31 23:59:59.5', '10:00:00.996', 1.005, 1.1403), ('2024-01-01 10:00:00.4', '10:00:00.004', -2.345, 0.125)";
    let Some(env) = TestEnv::new(&[kind, Kind::Postgres]).await else {
        return;
    };
    let source = env.database(kind, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    // The server shows what it would store. Without a key, every later change must match exactly.
    source.script(&format!("CREATE TABLE visit (seen datetime, spent time(2), paid decimal(6,2), rate double(8,2)); INSERT INTO visit VALUES {VALUES}")).await;
    let rows = "SELECT CAST(concat_ws(' ', seen, spent, paid, rate + 0e0) AS char) FROM visit ORDER BY seen";
    let stored = query_strings(&source, rows).await;
    source.script("DELETE FROM visit").await;
    target
        .script("CREATE TABLE visit (seen timestamp, spent time, paid numeric, rate float8)")
        .await;
    let job = cut_over(&source, &target, &["--accept=reverse-rounding:*"]).await;
    target
        .script(&format!("INSERT INTO visit VALUES {VALUES}"))
        .await;
    until_rows(&source, rows, &[&stored[0], &stored[1]]).await;
    job.run(&["verify"]).await.expect_ok();
    job.switch("reverse").await;
    source.script("DELETE FROM visit WHERE paid > 0").await;
    until_rows(
        &target,
        "SELECT concat(seen, paid) FROM visit",
        &["2024-01-01 10:00:00-2.35"],
    )
    .await;
    job.until_ready("cutover").await;
    job.switch("cutover").await;
    job.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rounding_is_that_of_mariadb() {
    Box::pin(check_rounding(Kind::Mariadb)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rounding_is_that_of_mysql9() {
    Box::pin(check_rounding(Kind::Mysql9)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_resumes_when_unfit_rows_are_corrected() {
    let env = TestEnv::new(&[Kind::Mariadb, Kind::Postgres])
        .await
        .expect("available");
    let source = env.database(Kind::Mariadb, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    for side in [&source, &target] {
        side.script("CREATE TABLE word (w varchar(9) PRIMARY KEY); CREATE TABLE other (id int PRIMARY KEY); \
             CREATE TABLE stock (id int PRIMARY KEY, n int); CREATE TABLE person (id int PRIMARY KEY, born date)").await;
    }
    source.script("SET sql_mode = ''; ALTER TABLE stock ADD CHECK (n > 0); INSERT INTO stock VALUES (6, 1), (7, 1); \
             ALTER TABLE word MODIFY w varchar(9) COLLATE utf8mb4_general_ci; INSERT INTO word VALUES ('a'); \
             INSERT INTO person VALUES (1, 0), (2, 0), (3, 0); \
             ALTER TABLE person ADD skipped datetime DEFAULT '2024-03-31 02:30:00'").await;
    target
        .script("ALTER TABLE person ADD skipped timestamptz")
        .await;
    let options = [
        "--accept=zero-date:*",
        "--accept=date-range:*",
        "--accept=number-range:person.skipped",
        "--time-zone=Europe/Berlin",
    ];
    let job = cut_over(&source, &target, &options).await;
    target
        .script(
            "INSERT INTO word VALUES ('0'), ('A'), ('b'); UPDATE stock SET n = 14 - 2 * id; \
             UPDATE person SET born = 'infinity' WHERE id = 3",
        )
        .await;
    job.until("the keys of the unfit rows", names_rows).await;
    let refused = job.run(&["reverse", "--yes"]).await;
    assert!(
        refused.code != 0 && refused.stderr.contains("unfit"),
        "{refused}"
    );
    target
        .script("INSERT INTO other VALUES (1); UPDATE person SET born = '2000-01-01' WHERE id = 2")
        .await;
    until_rows(&source, "SELECT CAST(id AS char) FROM other", &["1"]).await;
    target
        .script(
            "DELETE FROM word WHERE w = 'A'; UPDATE stock SET n = 3 WHERE id = 7; \
             DELETE FROM person WHERE id = 3",
        )
        .await;
    job.until_ready("reverse").await;
    job.switch("reverse").await;
    // Only the row that was updated loses its original values.
    let born = "SELECT CAST(born AS char) FROM person ORDER BY id";
    for (sql, expected) in [
        ("SELECT w FROM word ORDER BY w", "0 a b"),
        ("SELECT CAST(n AS char) FROM stock ORDER BY id", "2 3"),
        (born, "0000-00-00 2000-01-01"),
    ] {
        assert_eq!(query_strings(&source, sql).await.join(" "), expected);
    }
    job.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_gets_the_notation_of_the_application() {
    let env = TestEnv::new(&[Kind::Sqlite, Kind::Postgres])
        .await
        .expect("available");
    let source = env.database(Kind::Sqlite, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    source.exec(&["PRAGMA journal_mode = WAL"]).await;
    source.script(r#"CREATE TABLE page (at datetime PRIMARY KEY, ms datetime, seen datetime, live bool, u char(32), j text, n decimal);
        INSERT INTO page VALUES ('2024-01-01 10:00:00.123450', '2024-01-01 10:00:00.000', NULL, 0, NULL, NULL, 1.5),
        ('2024-01-02 10:00:00', NULL, NULL, 0, NULL, '{"bb":1,"a":2}', 9007199254740993)"#).await;
    target.script("CREATE TABLE page (at timestamptz PRIMARY KEY, ms timestamp, seen timestamp, live bool, u uuid, j jsonb, n numeric)").await;
    let job = cut_over(&source, &target, &["--accept=reverse-rounding:*"]).await;
    target.script("UPDATE page SET seen = ms + '0.5s', live = true, n = 1 / 3.0, u = md5('')::uuid, j = '[1]' WHERE j IS NULL").await;
    job.switch("reverse").await;
    let row = "SELECT printf('%s %s %s %s %s', at, ms, seen, u, j) FROM page WHERE live = 1";
    let expected = "2024-01-01 10:00:00.123450 2024-01-01 10:00:00.000 2024-01-01 10:00:00.500000 \
        d41d8cd98f00b204e9800998ecf8427e [1]";
    assert_eq!(query_strings(&source, row).await, [expected]);
    job.until_ready("cutover").await;
    job.run(&["verify"]).await.expect_ok();
    job.complete().await;
}

/// The first table is empty, and the second has the notation that earlier versions wrote.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_continues_the_time_notation_of_existing_sqlite_tables() {
    let env = TestEnv::new(&[Kind::Sqlite, Kind::Postgres])
        .await
        .expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    let target = env.database(Kind::Sqlite, "tgt").await;
    source
        .script(
            "CREATE TABLE page (at timestamp PRIMARY KEY, clock time);
            INSERT INTO page VALUES ('2024-01-01 10:00:00.12345', '10:00:00.5');
            CREATE TABLE visit (at timestamp PRIMARY KEY);
            INSERT INTO visit VALUES ('2024-01-01 10:00:00.12')",
        )
        .await;
    target
        .script(
            "CREATE TABLE page (at datetime PRIMARY KEY, clock time);
            CREATE TABLE visit (at datetime PRIMARY KEY);
            INSERT INTO visit VALUES ('2023-01-01 10:00:00.123'), ('2023-01-01 10:00:00.12345')",
        )
        .await;
    env.clone(&source, &target, &["--target-mode", "append"])
        .ok()
        .await;
    let row = "SELECT printf('%s %s %s', at, clock, (SELECT max(at) FROM visit)) FROM page";
    let expected = "2024-01-01 10:00:00.123450 10:00:00.500000 2024-01-01 10:00:00.12";
    assert_eq!(query_strings(&target, row).await, [expected]);
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_keeps_its_values_with_accepted_losses_through_a_resync_and_a_failback() {
    let env = TestEnv::new(&[Kind::Sqlite, Kind::Postgres])
        .await
        .expect("available");
    let source = env.database(Kind::Sqlite, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    source
        .script(
            "PRAGMA journal_mode = WAL; CREATE TABLE t (id integer PRIMARY KEY, n integer, body text)",
        )
        .await;
    let urls = (source.url.as_str(), target.url.as_str());
    let accept = ["--accept=storage-class:t.n", "--accept=invalid-text:t.body"];
    let job = CutoverFixture::start_with(TestDir::new(), urls, "", &[], &accept).await;
    source
        .script("INSERT INTO t VALUES (1, '12abc', CAST(X'C328' AS text))")
        .await;
    job.switch("cutover").await;
    job.until_ready("reverse").await;
    job.run(&["resync"]).await.expect_ok();
    target.script("INSERT INTO t VALUES (2, 7, 'a')").await;
    let rows = "SELECT printf('%s %s', n, hex(body)) FROM t ORDER BY id";
    until_rows(&source, rows, &["12abc C328", "7 61"]).await;
    job.until_ready("reverse").await;
    job.switch("reverse").await;
    assert_eq!(query_strings(&source, rows).await, ["12abc C328", "7 61"]);
    job.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_values_with_accepted_losses_that_arrive_during_cdc_pass_verification() {
    let env = TestEnv::new(&[Kind::Sqlite, Kind::Postgres])
        .await
        .expect("available");
    let source = env.database(Kind::Sqlite, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    source
        .script(
            "PRAGMA journal_mode = WAL; CREATE TABLE t (id integer PRIMARY KEY, code varchar(5), n);
            INSERT INTO t VALUES (1, 'short', 1)",
        )
        .await;
    let urls = (source.url.as_str(), target.url.as_str());
    let accept = ["--accept=text-length:t.code", "--accept=storage-class:t.n"];
    let job = CutoverFixture::start_with(TestDir::new(), urls, "", &[], &accept).await;
    source
        .script("INSERT INTO t VALUES (2, 'too long', '12abc')")
        .await;
    let rows = "SELECT code || ' ' || n FROM t ORDER BY id";
    until_rows(&target, rows, &["short 1", "too l 12"]).await;
    job.run(&["verify"]).await.expect_ok();
    target
        .script("UPDATE t SET code = 'other' WHERE id = 1")
        .await;
    assert_eq!(job.run(&["verify"]).await.code, 10);
    target
        .script("UPDATE t SET code = 'short' WHERE id = 1")
        .await;
    job.run(&["verify"]).await.expect_ok();
    job.switch("cutover").await;
    job.complete().await;
}
