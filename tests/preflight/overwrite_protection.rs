//! A job does not destroy rows that applications or other jobs wrote to its target.

use test_support::accounts::{Profile, use_profile};
use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};

use crate::cutover::fixture::CutoverFixture;

const ITEM: &str = "CREATE TABLE item (id integer NOT NULL PRIMARY KEY)";
const HAS_NEW_ROW: &str = "SELECT count(*) = 1 FROM item WHERE id = 2";

/// Asserts that a clone with `mode` is rejected. It uses a new state directory, so it has no record
/// of the cutover.
async fn assert_refused(lab: &TestEnv, source: &Database, target: &Database, mode: &str) {
    let refused = lab
        .clone(source, target, &["--target-mode", mode, "--yes"])
        .run()
        .await;
    assert!(
        refused.code == 8 && refused.stderr.contains("ST3009"),
        "{refused}"
    );
    assert_eq!(target.query_bool(HAS_NEW_ROW).await, Ok(true));
}

async fn active_side_is_protected(kind: Kind) {
    let lab = TestEnv::new(&[kind]).await.expect("available");
    let source = lab.database(kind, "retired").await;
    let target = lab.database(kind, "active").await;
    let unrelated = lab.database(kind, "unrelated").await;
    // The cutover account owns the target's tables.
    use_profile(lab.dir.path(), Profile::Cutover);
    if kind == Kind::Sqlite {
        source.exec(&["PRAGMA journal_mode = WAL"]).await;
        target.exec(&["PRAGMA journal_mode = WAL"]).await;
    }
    source.exec(&[ITEM, "INSERT INTO item VALUES (1)"]).await;
    let extra = [
        "CREATE TABLE extra (id integer PRIMARY KEY)",
        "INSERT INTO extra VALUES (1)",
    ];
    unrelated.exec(&[ITEM, extra[0]]).await;
    let reverse = format!("reverse = {}", kind == Kind::Sqlite);
    let fixture =
        CutoverFixture::start(TestDir::new(), &source.url, &target.url, &reverse, &[]).await;
    fixture.switch("cutover").await;
    target
        .exec(&["INSERT INTO item VALUES (2)", extra[0], extra[1]])
        .await;

    // The target's inactive write block protects the tables of the cutover, and only those.
    assert_refused(&lab, &unrelated, &target, "truncate").await;
    lab.clone(
        &unrelated,
        &target,
        &["--target-mode", "recreate", "-t", "extra"],
    )
    .ok()
    .await;

    // After completion, only the source's active write block remains.
    fixture.complete_with(&[]).await;
    target.exec(&["INSERT INTO item VALUES (3)"]).await;
    assert_refused(&lab, &source, &target, "recreate").await;
    let adopted = lab.clone(&source, &target, &["--resync"]).run().await;
    assert!(adopted.stderr.contains("ST3009"), "{adopted}");
    lab.clone(
        &source,
        &target,
        &["--target-mode", "recreate", "--overwrite-active-target"],
    )
    .ok()
    .await;
    let is_overwritten = "SELECT count(*) = 0 FROM item WHERE id = 3";
    assert_eq!(target.query_bool(is_overwritten).await, Ok(true));
    if kind.is_mysql() {
        // The next test on this server expects no write block.
        source.exec(&["DROP TABLE item, sterna_gate"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_active_side_is_protected_in_sqlite() {
    active_side_is_protected(Kind::Sqlite).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_active_side_is_protected_in_mariadb() {
    active_side_is_protected(Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_active_side_is_protected_in_postgres() {
    active_side_is_protected(Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_truncate_keeps_the_rows_of_other_sources() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let shard = lab.database(Kind::Postgres, "shard").await;
    let merged = lab.database(Kind::Postgres, "merged").await;
    shard.exec(&[ITEM, "INSERT INTO item VALUES (1)"]).await;
    merged.exec(&[ITEM, "INSERT INTO item VALUES (2)"]).await;
    let append = ["--target-mode", "append", "--verify", "none"];
    lab.follow_until_synced(&shard, &merged, &append).await;
    shard.exec(&["TRUNCATE item"]).await;
    let job = || lab.follow(&shard, &merged, &append);
    let stopped = job()
        .args(&["--complete"])
        .spawn()
        .finish(short_wait())
        .await;
    assert_eq!(merged.query_bool(HAS_NEW_ROW).await, Ok(true));
    assert!(
        stopped.code == 1 && stopped.stderr.contains("ST3010"),
        "{stopped}"
    );
    job().args(&["--cancel"]).ok().await;
}
