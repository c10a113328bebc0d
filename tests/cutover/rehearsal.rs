//! A dry run names what would make the cutover fail or stall the application.

use std::time::Duration;

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, TestDir, short_wait};
use test_support::servers::postgres::ACCOUNT_PASSWORD;
use test_support::wait::{pause, until};

use super::engine_pairs::{DatabasePair, EXIT_ABORTED, INITIAL_LAST_ID};
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::HeldSession;
use crate::faults::fixture::server_pool::Engine;

/// Returns the grade of each check with this name in the JSON report of a dry run.
fn grades(dry_run: &CommandOutput, name: &str) -> Vec<String> {
    let report = dry_run.json();
    let checks = report["cutover"]["checks"]
        .as_array()
        .unwrap_or_else(|| panic!("{dry_run}"));
    let named = checks.iter().filter(|check| check["name"] == name);
    named
        .map(|check| check["verdict"].as_str().expect("a grade").to_owned())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn dry_run_checks_hooks_and_the_application_login() {
    let dir = TestDir::new();
    let pair = Box::pin(DatabasePair::new([Engine::PostgresPrepared; 2], &dir))
        .await
        .expect("available");
    let (program, password) = (dir.file("switch"), dir.file("password"));
    std::fs::write(&password, "wrong").expect("writable");
    let options = format!(
        "switch = {{ exec = [{program:?}] }}\nprobe = {{ user = 'job_reader', password = {{ file = {password:?} }} }}\n"
    );
    let fixture =
        CutoverFixture::start(dir, &pair.source.url, &pair.target.url, &options, &[]).await;
    let dry_run = fixture.run(&["cutover", "--dry-run", "-o", "json"]).await;
    assert_eq!(dry_run.code, EXIT_ABORTED, "{dry_run}");
    for name in ["hook-switch", "probe"] {
        assert_eq!(grades(&dry_run, name), ["failed"], "{name}: {dry_run}");
    }
    let refused = fixture.run(&["cutover", "--yes", "--wait"]).await;
    assert!(
        refused.code == EXIT_ABORTED && refused.stderr.contains(&program),
        "{refused}"
    );
    pair.run_writes(&pair.source, INITIAL_LAST_ID).await;

    std::os::unix::fs::symlink("/bin/true", &program).expect("writable");
    std::fs::write(&password, ACCOUNT_PASSWORD).expect("writable");
    fixture.run(&["cutover", "--dry-run"]).await.expect_ok();
    fixture.switch("cutover").await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn trigger_installation_does_not_queue_writers_behind_a_reader() {
    let dir = TestDir::new();
    let pair = Box::pin(DatabasePair::new([Engine::Mariadb; 2], &dir))
        .await
        .expect("available");
    let hold = FaultHold::new();
    let env = [("STERNA_FAULT", hold.at("cutover-arm-midway"))];
    let fixture = CutoverFixture::start(dir, &pair.source.url, &pair.target.url, "", &env).await;
    fixture.run(&["cutover", "--yes"]).await.expect_ok();
    fixture.until_step("arming").await;
    let mut reader = HeldSession::connect(&pair.source).await;
    for sql in ["BEGIN", "SELECT * FROM word"] {
        reader
            .run(sql)
            .await
            .expect("the reader takes its metadata lock");
    }
    hold.release();
    let other_triggers =
        "SELECT count(*) > 0 FROM information_schema.triggers WHERE trigger_schema = DATABASE()";
    until("the first trigger", short_wait(), || async {
        pair.source
            .query_bool(other_triggers)
            .await
            .ok()
            .filter(|has| *has)
    })
    .await;
    // These statements fail instead of waiting if a lock request is queued before them.
    let mut writer = HeldSession::connect(&pair.source).await;
    writer.run("SET lock_wait_timeout = 0").await.expect("set");
    let mut blocked = 0;
    for _ in 0..100 {
        blocked += usize::from(writer.run("UPDATE word SET n = n + 1").await.is_err());
        pause(Duration::from_millis(50)).await;
    }
    assert!(
        blocked < 40,
        "{blocked} of 100 writes found the table locked"
    );
    writer.close().await;
    reader.close().await;
    fixture.until_step("done").await;
    pair.until_equal().await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}
