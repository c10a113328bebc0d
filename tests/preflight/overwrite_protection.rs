//! A job does not destroy rows that applications or other jobs wrote to its target.

use std::time::Duration;

use test_support::accounts::{Profile, use_profile};
use test_support::oracle::{active_record, row_diff};
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::{pause, until};

use crate::cutover::fixture::CutoverFixture;

const ITEM: &str = "CREATE TABLE item (id integer NOT NULL PRIMARY KEY)";
const HAS_NEW_ROW: &str = "SELECT count(*) = 1 FROM item WHERE id = 2";
/// Exceeds the time for which a running job relies on its last look at the records.
const RECORD_CHECK_WAIT: Duration = Duration::from_secs(5);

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

    // After completion, only the target's record remains.
    let dir = fixture.complete().await;
    assert!(!active_record::exists(&source).await);
    let repeat = ["clone", "-f", "job.toml", "--state-dir", "state"];
    Sterna::new(dir.path(), &repeat).ok().await;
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
    lab.no_leftovers(&target).await;
}

/// Creates a source with one row, and an empty target.
async fn create_databases(lab: &TestEnv, kind: Kind) -> (Database, Database) {
    let source = lab.database(kind, "old").await;
    let target = lab.database(kind, "new").await;
    if kind == Kind::Sqlite {
        for side in [&source, &target] {
            side.exec(&["PRAGMA journal_mode = WAL"]).await;
        }
    }
    source.exec(&[ITEM, "INSERT INTO item VALUES (1)"]).await;
    (source, target)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_was_completed_without_a_cutover_is_protected() {
    for kind in [Kind::Sqlite, Kind::Postgres, Kind::Mariadb, Kind::Mysql9] {
        let Some(lab) = TestEnv::new(&[kind]).await else {
            continue;
        };
        let (source, target) = create_databases(&lab, kind).await;
        let command = || lab.follow(&source, &target, &["--target-mode=recreate", "--complete"]);
        command().ok().await;
        target.exec(&["INSERT INTO item VALUES (2)"]).await;
        command().ok().await;
        assert_refused(&lab, &source, &target, "truncate").await;

        // The record is not application data.
        let sterna = |args: &[&str]| Sterna::new(lab.dir.path(), args);
        let next = lab.database(kind, "next").await;
        lab.copy(&target, &next, &[]).await;
        assert!(!active_record::exists(&next).await);
        sterna(&["verify", &target.url, &next.url]).ok().await;
        let archive = format!("file://{}", lab.dir.file("archive"));
        sterna(&["backup", "create", &target.url, &archive])
            .ok()
            .await;
        let restore =
            |to: &Database| sterna(&["restore", &archive, &to.url, "--target-mode=recreate"]);
        restore(&next).ok().await;
        assert!(!active_record::exists(&next).await);

        let plan = lab.dir.file("plan.json");
        sterna(&["verify", &source.url, &target.url, "--plan", &plan])
            .run()
            .await;
        for command in [restore(&target), sterna(&["repair", "--plan", &plan])] {
            let refused = command.run().await;
            assert!(refused.stderr.contains("ST3009"), "{refused}");
        }
        assert_eq!(target.query_bool(HAS_NEW_ROW).await, Ok(true));

        // A user who drops the tables wants to start over.
        target.exec(&["DROP TABLE item"]).await;
        command().ok().await;
        row_diff::assert_same(&source, &target, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_job_cannot_change_an_active_target() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let (source, target) = create_databases(&lab, Kind::Mariadb).await;
    let older = |args: &[&str]| {
        let command = [
            "clone",
            &source.url,
            &target.url,
            "--follow",
            "--state-dir=older",
        ];
        Sterna::new(lab.dir.path(), &[&command, args].concat())
    };
    let mut interrupted = older(&[]).spawn();
    interrupted.wait_output("in sync", short_wait()).await;
    interrupted.kill().await;
    let newer = ["--target-mode=recreate", "--complete"];
    lab.follow(&source, &target, &newer).ok().await;
    target.exec(&["INSERT INTO item VALUES (2)"]).await;
    source.exec(&["TRUNCATE item"]).await;

    for options in [&[][..], &["--resync"], &["--reload", "item"]] {
        let refused = older(options).args(&["--complete"]).run().await;
        assert!(refused.stderr.contains("ST3009"), "{refused}");
        assert_eq!(target.query_bool(HAS_NEW_ROW).await, Ok(true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_copy_loads_nothing_into_an_active_target() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let (source, target) = create_databases(&lab, Kind::Postgres).await;
    let rows = "INSERT INTO item SELECT generate_series(3, 40000)";
    source.exec(&[rows, "ANALYZE item"]).await;
    let older = || {
        let command = ["clone", &source.url, &target.url, "--state-dir=older"];
        let slowly = [
            "--partition-size=64KiB",
            "--set=throttle.max_rate.rows=1k/s",
        ];
        Sterna::new(lab.dir.path(), &command).args(&slowly)
    };
    let interrupted = older().spawn();
    until("the first rows", short_wait(), || async {
        let has_rows = target.query_bool("SELECT count(*) > 0 FROM item").await;
        (has_rows == Ok(true)).then_some(())
    })
    .await;
    interrupted.signal("INT");
    interrupted.finish(short_wait()).await;
    let newer = ["--target-mode=recreate", "--complete"];
    lab.follow(&source, &target, &newer).ok().await;
    target.exec(&["DELETE FROM item"]).await;

    let refused = older().run().await;
    assert!(refused.stderr.contains("ST3009"), "{refused}");
    let is_empty = target.query_bool("SELECT count(*) = 0 FROM item").await;
    assert_eq!(is_empty, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_job_stops_only_if_a_later_job_has_activated_its_rows() {
    for kind in [Kind::Postgres, Kind::Mariadb] {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let table = "CREATE TABLE item (id integer NOT NULL PRIMARY KEY, tenant integer NOT NULL)";
        let source = lab.database(kind, "old").await;
        let target = lab.database(kind, "new").await;
        let rows = "INSERT INTO item VALUES (1, 7), (2, 8)";
        source.exec(&[table, rows]).await;
        target.exec(&[table]).await;
        let job = |name: &str, filter: &str| {
            let args = ["clone", &source.url, &target.url, "--follow"];
            let rule = format!("table=[{{ name = 'item', filter = '{filter}' }}]");
            let options = ["--progress=plain", "--state-dir", name, "--set", &rule];
            Sterna::new(lab.dir.path(), &args).args(&options)
        };
        let append = ["--target-mode=append"];
        let mut older = job("older", "tenant == 7").args(&append).spawn();
        older.wait_output("in sync", short_wait()).await;

        let other_tenant = job("other", "tenant == 8").args(&append);
        other_tenant.args(&["--complete"]).ok().await;
        pause(RECORD_CHECK_WAIT).await;
        source.exec(&["INSERT INTO item VALUES (3, 7)"]).await;
        until("the older job's row", short_wait(), || async {
            let has_row = "SELECT count(*) = 1 FROM item WHERE id = 3";
            (target.query_bool(has_row).await == Ok(true)).then_some(())
        })
        .await;

        let both_tenants = job("both", "tenant in [7, 8]");
        let adopt = ["--resync", "--overwrite-active-target", "--complete"];
        both_tenants.args(&adopt).ok().await;
        pause(RECORD_CHECK_WAIT).await;
        source.exec(&["DELETE FROM item WHERE id = 3"]).await;
        let stopped = older.finish(short_wait()).await;
        assert!(stopped.stderr.contains("ST3009"), "{stopped}");
        let is_intact = "SELECT count(*) = 3 FROM item";
        assert_eq!(target.query_bool(is_intact).await, Ok(true));
        let cancel = job("older", "tenant == 7").args(&append);
        cancel.args(&["--cancel"]).ok().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn completion_without_a_record_needs_acceptance() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let (source, target) = create_databases(&lab, Kind::Postgres).await;
    let revoke = "REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC";
    target.exec(&[revoke]).await;
    let complete = || lab.follow(&source, &target, &["--complete"]);
    let refused = complete().run().await;
    let acceptance = "omitted-protection:active-side-record";
    assert!(
        refused.stderr.contains("ST2011") && refused.stderr.contains(acceptance),
        "{refused}"
    );
    complete().args(&["--accept", acceptance]).ok().await;
    assert!(!active_record::exists(&target).await);
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failback_moves_the_protection_to_the_source() {
    let hook = "stop = { exec = ['true'] }";
    for (kind, stop) in [
        (Kind::Sqlite, ""),
        (Kind::Mariadb, ""),
        (Kind::Postgres, hook),
    ] {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let (source, target) = create_databases(&lab, kind).await;
        use_profile(lab.dir.path(), Profile::Cutover);
        let job = CutoverFixture::start(TestDir::new(), &source.url, &target.url, stop, &[]).await;
        for verb in ["cutover", "reverse", "cutover"] {
            job.switch(verb).await;
        }
        assert!(!active_record::exists(&source).await);
        job.switch("reverse").await;
        job.complete().await;

        source.exec(&["INSERT INTO item VALUES (2)"]).await;
        assert_refused(&lab, &target, &source, "recreate").await;
        lab.copy(&source, &target, &["--target-mode=recreate"])
            .await;
        row_diff::assert_same(&source, &target, &[]).await;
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
