//! Cutover, failback and completion with tables that the change log does not cover.

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::TestDir;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::{secs, until};

use super::engine_pairs::DatabasePair;
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::{HeldSession, query_strings};
use crate::faults::fixture::server_pool::Engine;

const TABLES: [&str; 3] = ["a", "b", "c"];

/// Inserts, updates and deletes a row of each table.
async fn write_round(side: &Database, round: u32) {
    for table in TABLES {
        side.exec(&[
            format!("INSERT INTO {table} VALUES ({round}, 1), ({round} + 100, 1)"),
            format!("UPDATE {table} SET n = 2 WHERE id = {round} - 1"),
            format!("DELETE FROM {table} WHERE id = {round} + 99"),
        ])
        .await;
    }
}

/// DDL must cost the original tables neither their history nor their storage engine.
async fn alter_after_cutover(fixture: &CutoverFixture, source: &Database, target: &Database) {
    let add = "ALTER TABLE c ADD extra int";
    let add = ["SET system_versioning_alter_history = KEEP", add];
    target.exec(&add).await;
    fixture
        .until("the wait", |status| status["awaited_ddl"].is_string())
        .await;
    // The table is synced in place, once it fits.
    fixture.run(&["reload", "-t", "c"]).await.expect_ok();
    source.exec(&add).await;
    target.exec(&["ALTER TABLE a MODIFY n bigint"]).await;
    let engine = "SELECT engine FROM information_schema.tables JOIN information_schema.columns \
        USING (table_schema, table_name) WHERE table_schema = DATABASE() AND table_name = 'a' AND \
        data_type = 'bigint'";
    let altered = until("the new type", secs(60), || async {
        query_strings(source, engine).await.pop()
    });
    assert_eq!(altered.await, "Aria");
    fixture.until_ready("reverse").await;
    let history =
        "SELECT CAST(n AS char) FROM c FOR SYSTEM_TIME ALL WHERE id = 1 ORDER BY row_start LIMIT 1";
    assert_eq!(query_strings(source, history).await, ["1"]);
    assert_eq!(
        fixture.run(&["status", "-o", "json"]).await.json()["table_changes"]["reloaded"],
        0
    );
}

async fn check_round_trip(engine: Engine, definitions: &[&str], options: &[&str]) {
    let dir = TestDir::new();
    let pair = DatabasePair::new([engine; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source.exec(definitions).await;
    write_round(source, 1).await;
    let fixture =
        CutoverFixture::start_with(dir, (&source.url, &target.url), "", &[], options).await;
    for (round, verb, old) in [(2, "cutover", source), (3, "reverse", target)] {
        write_round(old, round).await;
        if old.kind == Kind::Postgres {
            // The comparison of both sides includes materialized views.
            old.exec(&["REFRESH MATERIALIZED VIEW total"]).await;
        }
        if old.kind == Kind::Mariadb && verb == "reverse" {
            Box::pin(alter_after_cutover(&fixture, source, target)).await;
        }
        if verb == "cutover" {
            fixture.run(&["verify"]).await.expect_ok();
            let dry_run = fixture.run(&[verb, "--dry-run"]).await;
            assert!(dry_run.stdout.contains("deferred-tables"), "{dry_run}");
        }
        fixture.switch(verb).await;
        pair.until_equal().await;
        let mut session = HeldSession::connect(old).await;
        for table in TABLES {
            let late = session.run(&format!("DELETE FROM {table}")).await;
            assert!(late.is_err(), "{table} accepts writes after {verb}");
        }
        session.close().await;
    }
    if target.kind == Kind::Postgres {
        let key = "SELECT convalidated::text FROM pg_constraint WHERE conname = 'a_n_fkey'";
        assert_eq!(query_strings(target, key).await, ["true"]);
        assert_eq!(
            query_strings(target, "SELECT count::text FROM total").await,
            ["4"]
        );
    }
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn unlogged_tables_are_synced_at_each_switch() {
    let definitions = [
        "CREATE UNLOGGED TABLE a (id int PRIMARY KEY, n int REFERENCES customer)",
        "CREATE UNLOGGED TABLE b (id int, n int)",
        "CREATE UNLOGGED TABLE c (id int UNIQUE, n int)",
        "CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM b",
    ];
    Box::pin(check_round_trip(
        Engine::PostgresPrepared,
        &definitions,
        &[],
    ))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_storage_engines_are_synced_at_each_switch() {
    let definitions = [
        "CREATE TABLE a (id int PRIMARY KEY, n int) ENGINE = Aria",
        "CREATE TABLE b (id int, n int) ENGINE = MyISAM",
        "CREATE TABLE c (id int PRIMARY KEY, n int) WITH SYSTEM VERSIONING",
    ];
    Box::pin(check_round_trip(
        Engine::Mariadb,
        &definitions,
        &["--accept", "omitted-rows:c"],
    ))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_that_leave_the_log_are_synced_at_completion() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "deferred").await;
    let target = lab.database(Kind::Mariadb, "deferred_copy").await;
    source
        .exec(&[
            "CREATE TABLE a (id int PRIMARY KEY, n int) ENGINE = MEMORY",
            "CREATE TABLE b (id int PRIMARY KEY, n int)",
        ])
        .await;
    lab.follow_until_synced(&source, &target, &["--drift", "apply"])
        .await;
    source
        .exec(&[
            "ALTER TABLE b ENGINE = MyISAM",
            "CREATE TABLE c (id int, n int) ENGINE = MyISAM",
        ])
        .await;
    write_round(&source, 1).await;
    lab.follow(&source, &target, &["--drift", "apply", "--complete"])
        .ok()
        .await;
    row_diff::assert_same(&source, &target, &[]).await;
}

/// The child of an excluded parent keeps streaming, so it must not stay partly synced.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_final_sync_of_a_streaming_table_is_repeated() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Mariadb; 2], &dir)
        .await
        .expect("available");
    let (source, target, hold) = (&pair.source, &pair.target, dir.file("hold"));
    let holds = Vec::from_iter((1..=50).map(|pass| format!("verify-midway=hold:{hold}@{pass}")));
    let (urls, env) = (
        (&*source.url, &*target.url),
        [("STERNA_FAULT", holds.join(","))],
    );
    let fixture =
        CutoverFixture::start_with(dir, urls, "reverse = false\n", &env, &["-t", "bill"]).await;
    let mut session = HeldSession::connect(source).await;
    session
        .run("DELETE FROM customer WHERE id = 1")
        .await
        .expect("deleted");
    session.close().await;
    assert_ne!(fixture.run(&["verify"]).await.code, 0);
    std::fs::write(&hold, "").expect("written");
    fixture.run(&["cutover", "--yes"]).await.expect_ok();
    fixture
        .until("the final sync", |status| {
            status.to_string().contains("\"syncing\"")
        })
        .await;
    fixture.run(&["cutover", "abort"]).await.expect_ok();
    std::fs::remove_file(&hold).expect("removed");
    until("the cascade to arrive", secs(60), || async {
        (query_strings(target, "SELECT CAST(id AS char) FROM bill").await == ["3"]).then_some(())
    })
    .await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

/// The sync must run beside the CDC task, although the target has only one writer.
#[tokio::test(flavor = "multi_thread")]
async fn virtual_tables_are_synced_into_a_file() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Sqlite; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source
        .exec(&[
            "CREATE VIRTUAL TABLE found USING fts5(body)",
            "CREATE TABLE page (body text PRIMARY KEY NOT NULL)",
            "CREATE TRIGGER indexes AFTER INSERT ON page \
             BEGIN INSERT INTO found VALUES (new.body); END",
        ])
        .await;
    let stop = "stop = { exec = ['true'] }\n";
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, stop, &[]).await;
    source.exec(&["INSERT INTO page VALUES ('late')"]).await;
    fixture.switch("cutover").await;
    assert_eq!(
        query_strings(target, "SELECT body FROM found('late')").await,
        ["late"]
    );
    target.exec(&["INSERT INTO page VALUES ('later')"]).await;
    fixture.switch("reverse").await;
    for table in ["page", "found"] {
        let sql = format!("SELECT body FROM {table} ORDER BY 1");
        assert_eq!(query_strings(source, &sql).await, ["late", "later"]);
    }
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn inserts_may_omit_versioning_columns_on_another_engine() {
    let lab = TestEnv::new(&[Kind::Mariadb, Kind::Postgres])
        .await
        .expect("available");
    let source = lab.database(Kind::Mariadb, "period").await;
    let table = "CREATE TABLE a (id int PRIMARY KEY, s timestamp(6) AS ROW START, e timestamp(6) AS \
        ROW END, PERIOD FOR SYSTEM_TIME (s, e)) WITH SYSTEM VERSIONING";
    source.exec(&[table, "INSERT INTO a (id) VALUES (1)"]).await;
    let target = lab.database(Kind::Postgres, "period_copy").await;
    assert_eq!(lab.clone(&source, &target, &[]).run().await.code, 8);
    let accept = ["--accept=changed-results:a"];
    lab.clone(&source, &target, &accept).ok().await;
    target.exec(&["INSERT INTO a (id) VALUES (2)"]).await;
    let is_current = target.query_bool("SELECT bool_and(s < e) FROM a").await;
    assert_eq!(is_current, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deferred_table_needs_no_replica_identity_on_another_engine() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Mariadb, Engine::PostgresPrepared], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source
        .exec(&["CREATE TABLE a ENGINE = MyISAM SELECT 1 AS n"])
        .await;
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &[]).await;
    source
        .exec(&["INSERT INTO a SELECT 0 FROM seq_1_to_50000"])
        .await;
    let dry_run = fixture.run(&["cutover", "--dry-run", "-o", "json"]).await;
    // The estimate assumes that the rows added since planning are rewritten at 5,000 per second.
    let estimate_ms = dry_run.json()["cutover"]["estimated_stop_ms"].as_u64();
    assert!(estimate_ms > Some(10_000), "{dry_run}");
    source.exec(&["DELETE FROM a WHERE n = 0"]).await;
    fixture.switch("cutover").await;
    target.exec(&["UPDATE a SET n = 2"]).await;
    fixture.switch("reverse").await;
    assert_eq!(
        query_strings(source, "SELECT CAST(n AS char) FROM a").await,
        ["2"]
    );
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}
