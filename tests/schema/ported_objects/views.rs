//! Translated views: their comparison, reruns, rules, restores and later verification.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

use super::{ACCEPT_VIEWS, PEOPLE, assert_states, copy, count, is_readable};

async fn people_to(kind: Kind) -> (TestEnv, Database, Database) {
    let env = TestEnv::new(&[Kind::Mariadb, kind])
        .await
        .expect("available");
    let (source, target) = (
        env.database(Kind::Mariadb, "src").await,
        env.database(kind, "tgt").await,
    );
    source.exec(&PEOPLE).await;
    (env, source, target)
}

#[tokio::test(flavor = "multi_thread")]
async fn only_views_with_equal_rows_stay_and_reruns_update_them() {
    for kind in [Kind::Postgres, Kind::Sqlite] {
        let (env, source, target) = people_to(kind).await;
        for (mode, minimum, rows) in [
            ("require-empty", 0, 2),
            ("truncate", 20, 1),
            ("recreate", 5, 2),
        ] {
            let view = format!(
                "ALTER VIEW scores AS SELECT id, name, score FROM person WHERE score > {minimum}"
            );
            source.exec(&[view]).await;
            let report = copy(&env, &source, &target, &["--target-mode", mode]).await;
            assert_states(&report, "scores=verified average=verified person=created");
            assert_states(
                &report,
                "named_ann=omitted above_ann=omitted sounds=omitted",
            );
            assert_eq!(count(&target, "scores").await, rows);
            assert!(
                !is_readable(&target, "named_ann").await
                    && !is_readable(&target, "above_ann").await
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_that_the_application_has_replaced_is_kept() {
    for (from, to) in [
        (Kind::Sqlite, Kind::Postgres),
        (Kind::Postgres, Kind::Mariadb),
        (Kind::Postgres, Kind::Sqlite),
    ] {
        let env = TestEnv::new(&[from, to]).await.expect("available");
        let (source, target) = (
            env.database(from, "src").await,
            env.database(to, "tgt").await,
        );
        let view = |name: &str| format!("CREATE VIEW \"{name}\" AS SELECT id FROM t");
        source
            .exec(&[
                "CREATE TABLE t (id int PRIMARY KEY)",
                "INSERT INTO t VALUES (1), (2)",
                &view("own"),
                &view("A.'`\"\"\\;"),
            ])
            .await;
        assert_states(&copy(&env, &source, &target, &[]).await, "own=verified");
        let replace = if to == Kind::Sqlite {
            "DROP VIEW own; CREATE"
        } else {
            "CREATE OR REPLACE"
        };
        target
            .script(&format!(
                "{replace} VIEW own AS SELECT id FROM t WHERE id = 1;"
            ))
            .await;
        let report = copy(&env, &source, &target, &["--target-mode", "truncate"]).await;
        assert_states(&report, "own=different");
        assert_eq!(
            report["objects"][1]["state"], "verified",
            "{:#}",
            report["objects"]
        );
        let verify = ["verify", &source.url, &target.url, "-o", "json"];
        let verified = Sterna::new(env.dir.path(), &verify).run().await;
        assert_eq!(verified.code, 10, "{verified}");
        assert_states(&verified.json(), "own=different");
        let recreated = env
            .clone(&source, &target, &["--target-mode", "recreate"])
            .run()
            .await;
        assert_eq!(recreated.code == 0, to != Kind::Postgres, "{recreated}");
        assert_eq!(count(&target, "own").await, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_to_the_source_leaves_a_view_unverified() {
    let (env, source, target) = people_to(Kind::Postgres).await;
    let hold = FaultHold::new();
    let clone = env.clone(&source, &target, &["-o", "json", ACCEPT_VIEWS]);
    let running = clone
        .env("STERNA_FAULT", &hold.at("objects-midway"))
        .spawn();
    until("the first view", short_wait(), || async {
        is_readable(&target, "named_ann").await.then_some(())
    })
    .await;
    source
        .exec(&["UPDATE person SET score = 11 WHERE id = 1"])
        .await;
    hold.release();
    let finished = running.finish(short_wait()).await;
    finished.expect_ok();
    // The write does not excuse a view that reads other columns.
    assert_states(
        &finished.json(),
        "scores=unverified average=unverified named_ann=omitted",
    );
    assert_eq!(count(&target, "scores").await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn views_follow_renames_and_survive_filters() {
    let (env, source, target) = people_to(Kind::Sqlite).await;
    source
        .exec(&[
            "CREATE VIEW high AS SELECT id, score FROM person WHERE score > 20",
            "CREATE VIEW ids AS SELECT id FROM person",
        ])
        .await;
    let job = format!(
        "version = 1\nname = 'people'\n[source]\nurl = '{}'\n[target]\nurl = '{}'\n[[table]]\nname = 'person'\n\
         rename = 'member'\nfilter = 'id > 1'\ncolumn = [{{ name = 'score', rename = 'points' }}, {{ name = 'name', drop = true }}]\n",
        source.url, target.url
    );
    let file = env.dir.file("job.toml");
    std::fs::write(&file, job).expect("written");
    let report = Sterna::new(env.dir.path(), &["clone", "-f", &file, "-o", "json"])
        .ok()
        .await
        .json();
    assert_states(
        &report,
        "high=verified ids=unverified scores=omitted average=omitted person=created",
    );
    assert_eq!(count(&target, "high WHERE score = 25").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn views_that_were_not_compared_can_be_verified_later() {
    let (env, source, target) = people_to(Kind::Postgres).await;
    let run = async |args: &[&str]| {
        Sterna::new(env.dir.path(), args)
            .args(&["-o", "json"])
            .ok()
            .await
            .json()
    };
    let unverified = "scores=unverified named_ann=unverified person=created";
    assert_states(
        &copy(&env, &source, &target, &["--verify", "none"]).await,
        unverified,
    );
    let archive = format!("file://{}", env.dir.file("archive"));
    run(&["backup", "create", &source.url, &archive]).await;
    assert_states(
        &run(&[
            "restore",
            &archive,
            &target.url,
            "--target-mode",
            "recreate",
            ACCEPT_VIEWS,
        ])
        .await,
        unverified,
    );
    let verify = ["verify", &source.url, &target.url, "-o", "json"];
    let verified = Sterna::new(env.dir.path(), &verify).run().await;
    assert_eq!(verified.code, 10, "{verified}");
    assert_states(&verified.json(), "scores=verified named_ann=different");
    assert!(
        is_readable(&target, "named_ann").await,
        "verification must not change the target"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn recreating_one_table_does_not_drop_a_view_of_several() {
    let (env, source, target) = people_to(Kind::Postgres).await;
    source
        .exec(&[
            "CREATE TABLE pet (owner int PRIMARY KEY)",
            "CREATE VIEW owners AS SELECT name FROM scores JOIN pet ON owner = id",
        ])
        .await;
    assert_states(&copy(&env, &source, &target, &[]).await, "owners=verified");
    let args = ["-t", "pet", "--target-mode", "recreate"];
    let refused = env.clone(&source, &target, &args).run().await;
    assert!(
        refused.code != 0 && refused.stderr.contains("owners"),
        "{refused}"
    );
    assert!(is_readable(&target, "owners").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_view_beneath_one_of_the_application_is_kept() {
    let (env, source, target) = people_to(Kind::Postgres).await;
    copy(&env, &source, &target, &[]).await;
    target
        .exec(&["CREATE VIEW own AS SELECT id FROM scores"])
        .await;
    source
        .exec(&["ALTER VIEW scores AS SELECT id, name, score FROM person"])
        .await;
    let report = copy(&env, &source, &target, &["--target-mode", "truncate"]).await;
    assert_states(&report, "scores=kept average=verified");
    assert_eq!(count(&target, "own").await, 2);
}
