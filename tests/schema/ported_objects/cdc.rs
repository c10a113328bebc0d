//! Ported objects through an aborted cutover, schema changes, a cutover and a failback.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{TestDir, read_lossy, short_wait};
use test_support::test_env::Database;
use test_support::wait::until;

use super::{ACCEPT_VIEWS, PEOPLE, assert_states, count, is_readable};
use crate::cutover::engine_pairs::DatabasePair;
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_pool::Engine;

async fn until_row(database: &Database, rows: &str) {
    until(rows, short_wait(), || async {
        (is_readable(database, rows).await && count(database, rows).await == 1).then_some(())
    })
    .await;
}

/// Starts a CDC job, and aborts its first cutover after the objects were created.
async fn start_and_abort_cutover(
    dir: TestDir,
    pair: &DatabasePair,
    options: &str,
) -> CutoverFixture {
    let hold = FaultHold::new();
    let held = [("STERNA_FAULT", hold.at("cutover-settled"))];
    let urls = (pair.source.url.as_str(), pair.target.url.as_str());
    let flags = ["--drift", "apply", ACCEPT_VIEWS];
    let fixture = CutoverFixture::start_with(dir, urls, options, &held, &flags).await;
    fixture.run(&["cutover", "--yes"]).await.expect_ok();
    fixture.until_step("settling").await;
    fixture.run(&["cutover", "abort"]).await.expect_ok();
    fixture
}

async fn check_translated_objects(engine: Engine) {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Mariadb, engine], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source.exec(&PEOPLE).await;
    let fixture = start_and_abort_cutover(dir, &pair, "").await;
    assert!(is_readable(target, "average").await);
    source
        .exec(&["UPDATE person SET score = 11, changed = changed WHERE id = 1"])
        .await;
    until_row(target, "person WHERE score = 11 AND changed < '2020-01-01'").await;
    source
        .exec(&[
            "ALTER TABLE person MODIFY score bigint, RENAME COLUMN changed TO touched",
            "CREATE VIEW late AS SELECT id, touched FROM person",
        ])
        .await;
    until_row(target, "person WHERE id = 1 AND touched < '2020-01-01'").await;
    fixture.until_ready("cutover").await;
    fixture.switch("cutover").await;
    let file = fixture.file("left.sql");
    let status = fixture
        .run(&["status", "-o", "json", "--not-migrated", &file])
        .await
        .json();
    assert_states(
        &status,
        "average=verified late=verified named_ann=omitted person=created",
    );
    assert!(
        status["cutover"].to_string().contains("ported-objects"),
        "{status:#}"
    );
    assert!(read_lossy(file.as_ref()).contains("VIEW `named_ann`"));

    target
        .exec(&["UPDATE person SET score = 12 WHERE id = 1"])
        .await;
    until_row(source, "person WHERE score = 12 AND touched > '2020-01-01'").await;
    fixture.switch("reverse").await;
    source
        .exec(&["UPDATE person SET score = 26, touched = touched WHERE id = 2"])
        .await;
    fixture.switch("cutover").await;
    assert_eq!(
        count(target, "person WHERE score = 26 AND touched < '2020-01-01'").await,
        1
    );
    let _dir = fixture.complete().await;
    pair.tear_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_survive_a_reload_and_a_failback_on_postgres() {
    Box::pin(check_translated_objects(Engine::PostgresPrepared)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_survive_a_reload_and_a_failback_on_sqlite() {
    Box::pin(check_translated_objects(Engine::Sqlite)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_carried_trigger_never_fires_on_replicated_rows() {
    let dir = TestDir::new();
    let Some(pair) = DatabasePair::new([Engine::Mysql9, Engine::Mariadb], &dir).await else {
        return;
    };
    pair.source
        .exec(&["CREATE TRIGGER more BEFORE INSERT ON word FOR EACH ROW SET NEW.n = NEW.n + 10"])
        .await;
    let fixture = Box::pin(start_and_abort_cutover(dir, &pair, "reverse = false\n")).await;
    pair.source
        .exec(&["INSERT INTO word VALUES ('replicated', 1)"])
        .await;
    until_row(&pair.target, "word WHERE n = 11").await;
    fixture.switch("cutover").await;
    pair.target
        .exec(&["INSERT INTO word VALUES ('direct', 1)"])
        .await;
    assert_eq!(count(&pair.target, "word WHERE n = 11").await, 2);
    let _dir = fixture.complete().await;
    pair.tear_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endless_view_does_not_stop_a_cutover() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Mariadb, Engine::PostgresPrepared], &dir)
        .await
        .expect("available");
    pair.source.exec(&[
        "CREATE TABLE number (n int PRIMARY KEY) SELECT seq AS n FROM seq_1_to_9999",
        "CREATE VIEW endless AS SELECT max(a.n + b.n + c.n) AS n FROM number a, number b, number c",
        "CREATE VIEW words AS SELECT n FROM word",
    ]).await;
    let fixture = CutoverFixture::start(dir, &pair.source.url, &pair.target.url, "", &[]).await;
    fixture.switch("cutover").await;
    assert_states(
        &fixture.run(&["status", "-o", "json"]).await.json(),
        "endless=unverified words=verified",
    );
    // Only this query itself may still name the view.
    until_row(
        &pair.source,
        "information_schema.processlist WHERE info LIKE '%endless%'",
    )
    .await;
    let _dir = fixture.complete().await;
    pair.tear_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unverified_view_is_compared_again_while_writes_are_blocked() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::PostgresPrepared, Engine::Mariadb], &dir)
        .await
        .expect("available");
    pair.source
        .exec(&["CREATE VIEW words AS SELECT n FROM word"])
        .await;
    let (created, blocked) = (FaultHold::new(), FaultHold::new());
    let held = [(
        "STERNA_FAULT",
        [created.at("objects-midway"), blocked.at("cutover-closed")].join(","),
    )];
    let fixture = CutoverFixture::start(dir, &pair.source.url, &pair.target.url, "", &held).await;
    fixture.run(&["cutover", "--yes"]).await.expect_ok();
    until_row(&pair.target, "words WHERE n = 1").await;
    pair.source
        .exec(&["ALTER VIEW words RENAME TO unreadable"])
        .await;
    created.release();
    let status = fixture
        .until("blocked writes", |status| {
            status["cutover"]["step"] == "closing"
        })
        .await;
    assert_states(&status, "words=unverified");
    pair.source
        .exec(&["ALTER VIEW unreadable RENAME TO words"])
        .await;
    blocked.release();
    let status = fixture
        .until("the cutover", |status| status["cutover"]["step"] == "done")
        .await;
    // A busy machine may need more than the one second, but then the reason changes.
    let view = &status["objects"][0];
    assert!(
        view["state"] == "verified" || view["detail"].to_string().contains("time limit"),
        "{view}"
    );
    fixture.switch("reverse").await;
    let _dir = fixture.complete().await;
    pair.tear_down().await;
}
