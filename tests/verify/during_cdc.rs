//! Verification during CDC under a write workload. Changes in flight are not reported as
//! differences, but a row modified on the target is.

use serde_json::Value as Json;
use test_support::processes::sterna_command::CommandOutput;

use crate::cdc::fixture::{CdcFixture, CdcSetup, JOB, WAIT_TIMEOUT};
use crate::faults::fixture::server_pool::Engine;

async fn verify(fixture: &CdcFixture) -> CommandOutput {
    let command = ["verify", "-j", JOB, "-o", "json", "--progress", "none"];
    let running = fixture.cluster.sterna(&command).spawn();
    running.finish(WAIT_TIMEOUT).await
}

fn confirmed_differences(report: &Json) -> Vec<Json> {
    let listed = report["differences"].as_array().expect("a list").iter();
    listed
        .filter(|one| one["class"] != "in_flight")
        .cloned()
        .collect()
}

async fn compared_while_it_lives(from: Engine, to: Engine) {
    let Some(mut fixture) = CdcSetup::new(from, to).start_caught_up().await else {
        return;
    };
    for round in 1..=2 {
        let before: u64 = fixture.workload().acknowledged().iter().sum();
        let finished = verify(&fixture).await;
        let after: u64 = fixture.workload().acknowledged().iter().sum();
        assert!(
            [0, 11].contains(&finished.code),
            "round {round}: {finished}"
        );
        let report = finished.json();
        println!(
            "round {round}, {} transactions meanwhile: {}",
            after - before,
            report["summary"]
        );
        assert!(after > before, "nothing was written meanwhile");
        assert!(confirmed_differences(&report).is_empty(), "{report:#}");
    }
    // The workload never inserts or changes a row with this key.
    let row = "INSERT INTO bulk (id, k, u) VALUES (-77, 1, 'quiet')";
    fixture.source.exec(&[row]).await;
    fixture.run_workload(40).await;
    test_support::wait::until("the row to arrive", WAIT_TIMEOUT, || async {
        let rows = count_marker_rows(&fixture).await;
        (rows == 1).then_some(())
    })
    .await;
    fixture
        .target
        .exec(&["UPDATE bulk SET k = 2 WHERE id = -77"])
        .await;
    let finished = verify(&fixture).await;
    assert_eq!(finished.code, 10, "{finished}");
    let report = finished.json();
    let found = confirmed_differences(&report);
    assert_eq!(found.len(), 1, "{report:#}");
    assert_eq!(report["counts"]["different"], 1, "{report:#}");
    let column = &found[0]["columns"][0];
    assert_eq!(found[0]["key"][0]["value"], "-77", "{report:#}");
    assert_eq!(column["column"], "k", "{report:#}");
    assert_eq!(
        (&column["source"], &column["target"]),
        (&"1".into(), &"2".into())
    );
    // Revert the damage directly on the target.
    fixture
        .target
        .exec(&["UPDATE bulk SET k = 1 WHERE id = -77"])
        .await;
    fixture.drain_and_compare().await;
    let finished = verify(&fixture).await;
    assert_eq!(finished.code, 0, "at rest: {finished}");
    fixture.complete().await;
}

async fn count_marker_rows(fixture: &CdcFixture) -> i64 {
    use test_support::workload::connection::DbSession;
    let mut conn = DbSession::open(&fixture.target)
        .await
        .expect("the target answers");
    let count = conn
        .query_ints("SELECT count(*) FROM bulk WHERE id = -77")
        .await;
    conn.close().await;
    count.expect("a number")[0][0]
}

macro_rules! pairs {
    ($($name:ident: $from:ident, $to:ident;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            Box::pin(compared_while_it_lives(Engine::$from, Engine::$to)).await;
        })*
    };
}

pairs! {
    mariadb_to_mariadb: Mariadb, Mariadb;
    postgres_to_postgres: PostgresPrepared, PostgresPrepared;
    mariadb_to_postgres: Mariadb, PostgresPrepared;
}
