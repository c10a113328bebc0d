//! A CDC job performs the repair of its tables, so that no row is written twice.

use test_support::oracle::row_diff;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

use super::verify;

async fn databases(kind: Kind) -> (TestEnv, Database, Database) {
    let lab = TestEnv::new(&[kind]).await.expect("available");
    let source = lab.database(kind, "owned_src").await;
    let target = lab.database(kind, "owned_tgt").await;
    source
        .exec(&[
            "CREATE TABLE tick (n INT PRIMARY KEY)",
            "INSERT INTO tick VALUES (0)",
            "CREATE INDEX tick_n ON tick (n)",
            "CREATE TABLE hit (n INT)",
            "CREATE TABLE item (id INT PRIMARY KEY, n INT)",
            "INSERT INTO hit VALUES (1), (1), (2)",
            "INSERT INTO item VALUES (1, 1), (2, 2)",
        ])
        .await;
    if kind == Kind::Postgres {
        source
            .exec(&[
                "ALTER TABLE hit REPLICA IDENTITY FULL",
                "CREATE UNIQUE INDEX ON item (abs(n))",
            ])
            .await;
    }
    (lab, source, target)
}

async fn damage(lab: &TestEnv, source: &Database, target: &Database) {
    target
        .exec(&[
            "DELETE FROM hit WHERE n = 2",
            "UPDATE item SET id = 9 WHERE id = 2",
        ])
        .await;
    let found = verify(lab, source, target, &["--plan", &lab.dir.file("plan.json")]).await;
    assert_eq!(found.code, 10, "{found}");
}

/// Only a repair with the job's `state_home` can find its state directory.
fn repair(lab: &TestEnv, state_home: &str) -> Sterna {
    Sterna::new(
        lab.dir.path(),
        &["repair", "--plan", "plan.json", "-o", "json"],
    )
    .env("XDG_STATE_HOME", &lab.dir.file(state_home))
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_running_job_repairs_its_tables() {
    let (lab, source, target) = databases(Kind::Mariadb).await;
    let follow = || {
        lab.follow(&source, &target, &[])
            .env("XDG_STATE_HOME", &lab.dir.file("own"))
    };
    let mut job = follow().spawn();
    job.wait_output("in sync", short_wait()).await;
    damage(&lab, &source, &target).await;
    // `hit` has no key.
    let partial = repair(&lab, "own").args(&["--only", "extra"]).run().await;
    assert!(partial.to_string().contains("ST1007"), "{partial}");
    let report = repair(&lab, "own").ok().await.json();
    assert_eq!(report["tables"][0]["inserted"], 1, "{report}");
    job.signal("INT");
    job.finish(short_wait()).await;

    source.exec(&["INSERT INTO hit VALUES (3)"]).await;
    for state_home in ["own", "other"] {
        let refused = repair(&lab, state_home).run().await;
        assert!(refused.to_string().contains("ST1007"), "{refused}");
    }
    follow().args(&["--complete"]).ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_job_repairs_confirmed_rows_of_unknown_ownership() {
    let (lab, source, target) = databases(Kind::Mariadb).await;
    target
        .exec(&[
            "CREATE TABLE item (id INT PRIMARY KEY, n INT)",
            "INSERT INTO item VALUES (7, 7)",
        ])
        .await;
    let cluster = Box::pin(Cluster::start(1, 1)).await;
    let options = "mode = 'append'\noverwrite_active = true\n[follow]\nmode = 'live'";
    let file = cluster.job_file("merge", &source.url, &target.url, options);
    cluster
        .sterna(&["apply", "-f", &file, "--wait-for", "Following"])
        .ok()
        .await;
    target
        .exec(&[
            "DELETE FROM item WHERE id = 1",
            "UPDATE item SET n = 0 WHERE id = 2",
        ])
        .await;
    // Each recheck waits for a checkpoint, which an idle job writes only rarely.
    let writing = until("the verification to end", short_wait(), || async {
        source.exec(&["UPDATE tick SET n = n + 1"]).await;
        None
    });
    let plan = lab.dir.file("plan.json");
    let verifying = cluster.sterna(&["verify", "-j", "merge", "-t", "item", "--plan", &plan]);
    let found = tokio::select! {
        output = verifying.run() => output,
        output = writing => output,
    };
    assert_eq!(found.code, 10, "{found}");
    let repaired = repair(&lab, "own").ok().await;
    assert!(repaired.stderr.contains("job merge performs"), "{repaired}");
    let is_repaired = "SELECT count(*) = 3 FROM item WHERE n = id";
    assert_eq!(target.query_bool(is_repaired).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_job_is_repaired_together_with_its_unapplied_changes() {
    let (lab, source, target) = databases(Kind::Postgres).await;
    let complete = || {
        lab.follow(&source, &target, &["--complete"])
            .env("XDG_STATE_HOME", &lab.dir.file("own"))
    };
    let mut job = lab
        .follow(&source, &target, &[])
        .env("XDG_STATE_HOME", &lab.dir.file("own"))
        .spawn();
    job.wait_output("in sync", short_wait()).await;
    job.signal("INT");
    job.finish(short_wait()).await;
    damage(&lab, &source, &target).await;
    let failed = complete().run().await;
    assert_eq!(failed.code, 10, "{failed}");
    source
        .exec(&[
            "INSERT INTO hit VALUES (3)",
            "UPDATE item SET n = 5 WHERE id = 1",
            "UPDATE item SET n = -1 WHERE id = 2",
        ])
        .await;
    target.exec(&["DROP INDEX tick_n"]).await;
    repair(&lab, "own").args(&["--schema"]).ok().await;
    let has_index = "SELECT to_regclass('tick_n') IS NOT NULL";
    assert_eq!(target.query_bool(has_index).await, Ok(true));
    complete().ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
}
