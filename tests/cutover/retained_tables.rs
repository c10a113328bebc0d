//! A switch leaves no write to the retained copy of a dropped table behind.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::wait::until;

use super::engine_pairs::DatabasePair;
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::{HeldSession, query_strings};
use crate::faults::fixture::server_pool::Engine;

const ARMED: &str = "cutover-armed";

async fn assert_write_during_a_switch_is_kept(engine: Engine) {
    let (dir, hold) = (TestDir::new(), FaultHold::new());
    let pair = DatabasePair::new([engine; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    // A periodic poll does not read enough of this table to find a new row.
    let values = Vec::from_iter((1..30_000).map(|id| format!("({id})"))).join(",");
    source
        .exec(&[
            "CREATE TABLE large (id int PRIMARY KEY)",
            &format!("INSERT INTO large VALUES {values}"),
            "CREATE TABLE unused (id int PRIMARY KEY)",
        ])
        .await;
    let env = [
        ("STERNA_FAULT", format!("{}@2", hold.at(ARMED))),
        ("STERNA_LOG", "warn".to_owned()),
    ];
    let urls = (source.url.as_str(), target.url.as_str());
    let mut fixture = CutoverFixture::start_with(dir, urls, "", &env, &["--drift=apply"]).await;
    source.exec(&["DROP TABLE large, unused"]).await;
    until("the cutover", short_wait(), || async {
        (fixture.run(&["cutover", "--yes", "--wait"]).await.code == 0).then_some(())
    })
    .await;

    fixture.until_ready("reverse").await;
    fixture.run(&["reverse", "--yes"]).await.expect_ok();
    fixture.process().wait_output(ARMED, short_wait()).await;
    target.exec(&["INSERT INTO large VALUES (30000)"]).await;
    hold.release();
    let has_ended = |status: &serde_json::Value| {
        ["done", "undone"].contains(&status["cutover"]["step"].as_str().unwrap_or_default())
    };
    let status = fixture.until("the failback to end", has_ended).await;
    assert_eq!(status["authority"], "target", "{status:#}");
    assert!(status.to_string().contains("changed during the switch"));

    until("the second failback", short_wait(), || async {
        (fixture.run(&["reverse", "--yes", "--wait"]).await.code == 0).then_some(())
    })
    .await;
    let count = query_strings(source, "SELECT concat(count(*), '') FROM large").await;
    assert_eq!(count, ["30000"]);
    let mut session = HeldSession::connect(target).await;
    let written = session.run("INSERT INTO unused VALUES (1)").await;
    let error = written.expect_err("the inactive side rejects writes");
    assert!(error.contains("Sterna moves this database"), "{error}");
    session.close().await;

    fixture.until_ready("cutover").await;
    fixture.switch("cutover").await;
    target.exec(&["INSERT INTO unused VALUES (1)"]).await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn write_during_a_switch_is_kept_on_postgres() {
    Box::pin(assert_write_during_a_switch_is_kept(Engine::PostgresHeld)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn write_during_a_switch_is_kept_on_mariadb() {
    Box::pin(assert_write_during_a_switch_is_kept(Engine::Mariadb)).await;
}
