//! A one-time copy of a source that keeps changing is verified as of the end of its replay.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, short_wait};
use test_support::test_env::{Kind, TestEnv};

/// Clones a source that changes during the index builds, runs `tampering` on the target at that
/// time, and returns the output.
async fn clone_during_writes(kind: Kind, tampering: &[&str]) -> CommandOutput {
    let lab = TestEnv::new(&[kind]).await.expect("available");
    let source = lab.database(kind, "busy").await;
    let target = lab.database(kind, "busy_copy").await;
    source.exec(&[
        "CREATE TABLE item (id int PRIMARY KEY, n int, f float, g int GENERATED ALWAYS AS (n * 2) STORED)",
        "CREATE TABLE part (id int PRIMARY KEY, item int, \
         FOREIGN KEY (item) REFERENCES item (id) ON DELETE CASCADE)",
        "CREATE INDEX item_n ON item (n)",
        "CREATE TABLE visit (n int)",
        "INSERT INTO item (id, n, f) VALUES (1, 1, 1.1), (2, 2, NULL), (3, 3, 3e20), (4, 4, 0)",
        "INSERT INTO part VALUES (1, 2), (2, 4)",
        "INSERT INTO visit VALUES (1), (1), (2)",
    ]).await;
    if kind == Kind::Postgres {
        source
            .exec(&["ALTER TABLE visit REPLICA IDENTITY FULL"])
            .await;
    }
    let (job, hold) = (
        lab.clone(&source, &target, &["-o", "json"]),
        FaultHold::new(),
    );
    let mut job = job
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &hold.at("index-midway"))
        .spawn();
    job.wait_output("fault point stalls", short_wait()).await;
    source
        .exec(&[
            "UPDATE item SET n = 10 WHERE id = 1",
            "UPDATE item SET n = 11 WHERE id = 1",
            "DELETE FROM item WHERE id = 2",
            "UPDATE item SET id = 30 WHERE id = 3",
            "INSERT INTO item (id) VALUES (5), (6)",
            "DELETE FROM visit WHERE n = 1",
            "INSERT INTO visit VALUES (2), (3)",
        ])
        .await;
    target.exec(tampering).await;
    hold.release();
    job.finish(short_wait()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn later_writes_do_not_prevent_verification() {
    for kind in [Kind::Postgres, Kind::Mariadb] {
        let finished = Box::pin(clone_during_writes(kind, &[])).await;
        finished.expect_ok();
        let report = &finished.json()["report"];
        assert_eq!(report["verified"], true, "{report:#}");
        assert_eq!(report["rows_verified"], 9, "{report:#}");
        assert!(report["position"].is_string(), "{report:#}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn later_writes_do_not_excuse_a_wrong_row() {
    for kind in [Kind::Postgres, Kind::Mariadb] {
        let finished = Box::pin(clone_during_writes(
            kind,
            &["UPDATE item SET f = 7 WHERE id = 1"],
        ))
        .await;
        super::row_count::assert_fails(&finished, "ST6001");
    }
}
