//! No failure leaves the application without a writable database: a failing switch hook, a lost
//! terminal, the loss of every Sterna process, and reverse replication that has stopped.

use serde_json::Value;
use test_support::accounts::{Profile, use_profile};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::wait::until;

use super::engine_pairs::{DatabasePair, INITIAL_LAST_ID, assert_writes_blocked};
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

async fn start(
    engines: [Engine; 2],
    options: &str,
    fault: Option<String>,
) -> (DatabasePair, CutoverFixture) {
    let dir = TestDir::new();
    let pair = Box::pin(DatabasePair::new(engines, &dir))
        .await
        .expect("available");
    let env = Vec::from_iter(fault.map(|fault| ("STERNA_FAULT", fault)));
    let fixture =
        CutoverFixture::start(dir, &pair.source.url, &pair.target.url, options, &env).await;
    (pair, fixture)
}

async fn finish(pair: DatabasePair, fixture: CutoverFixture) {
    pair.until_equal().await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn reverse_works_while_the_switch_hook_fails() {
    let hook = "switch = { exec = ['sh', '-c', 'test $STERNA_AUTHORITY = source'] }\n";
    let (pair, fixture) = Box::pin(start([Engine::PostgresPrepared; 2], hook, None)).await;
    fixture.run(&["cutover", "--yes"]).await.expect_ok();
    let is_failing = |status: &Value| {
        status["cutover"]["step"] == "switching" && !status["cutover"]["tried_again"].is_null()
    };
    fixture.until("the hook to fail", is_failing).await;
    // A client that reaches the target without the hook has written there.
    let last = pair.run_writes(&pair.target, INITIAL_LAST_ID).await;
    fixture.switch("reverse").await;
    pair.run_writes(&pair.source, last).await;
    assert_writes_blocked(&pair.target).await;
    Box::pin(finish(pair, fixture)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hangup_rolls_back_a_cutover() {
    let hold = FaultHold::new();
    let (pair, fixture) = Box::pin(start(
        [Engine::Sqlite; 2],
        "",
        Some(hold.at("cutover-sealed")),
    ))
    .await;
    fixture.run(&["cutover", "--yes"]).await.expect_ok();
    fixture.until_step("sealing").await;
    // Under `nohup`, the test runner and its children ignore SIGHUP.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    let signal = if ignored.is_some_and(|mask| mask & 1 == 1) {
        "TERM"
    } else {
        "HUP"
    };
    let (dir, stopped) = fixture.stop(signal).await;
    assert_eq!(stopped.code, 143, "{stopped}");
    pair.run_writes(&pair.source, INITIAL_LAST_ID).await;
    let fixture = CutoverFixture::start(dir, &pair.source.url, &pair.target.url, "", &[]).await;
    Box::pin(finish(pair, fixture)).await;
}

/// Kills the process at `point`, where both sides are blocked, and reopens the source without it.
async fn check_unblock(engine: Engine, point: &str) {
    let hold = FaultHold::new();
    let dir = TestDir::new();
    let pair = Box::pin(DatabasePair::new([engine; 2], &dir))
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let env = [
        ("STERNA_FAULT", hold.at(point)),
        ("STERNA_LOG", "warn".to_owned()),
    ];
    let mut fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &env).await;
    fixture.run(&["cutover", "--yes"]).await.expect_ok();
    fixture
        .process()
        .wait_output("fault point stalls", short_wait())
        .await;
    let (dir, _) = fixture.stop("KILL").await;
    assert_writes_blocked(source).await;

    use_profile(dir.path(), Profile::Cutover);
    let unblock = async |option: &str| {
        let words = [
            "operator",
            "unblock",
            &source.url,
            &target.url,
            option,
            "-o",
            "json",
        ];
        let report = Sterna::new(dir.path(), &words).ok().await.json();
        assert_eq!(report["active_side"], "source", "{report}");
        report["reopened"] == true
    };
    assert!(!unblock("--dry-run").await);
    assert_writes_blocked(source).await;
    assert!(unblock("--yes").await);
    assert!(!unblock("--yes").await);
    let last = pair.run_writes(source, INITIAL_LAST_ID).await;

    // The interrupted cutover must not open the target, which lacks these writes.
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &[]).await;
    let ended = |status: &Value| status["cutover"]["step"] == "undone";
    let status = fixture.until("the rollback", ended).await;
    assert_eq!(status["authority"], "source");
    let last = pair.run_writes(source, last).await;
    pair.until_equal().await;
    fixture.switch("cutover").await;
    pair.run_writes(target, last).await;
    Box::pin(finish(pair, fixture)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unblock_reopens_the_source_without_the_job() {
    Box::pin(check_unblock(Engine::PostgresPrepared, "cutover-settled")).await;
    Box::pin(check_unblock(Engine::Mariadb, "cutover-sealed")).await;
    Box::pin(check_unblock(Engine::Sqlite, "cutover-closed")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfit_value_is_reported_and_retains_no_wal() {
    let engines = [Engine::Mariadb, Engine::PostgresPrepared];
    let (pair, mut fixture) = Box::pin(start(engines, "", None)).await;
    fixture.switch("cutover").await;
    // DATETIME ends with the year 9999.
    pair.target
        .exec(&["UPDATE bill SET at = '12000-01-01' WHERE id = 1"])
        .await;
    fixture
        .process()
        .wait_output("table bill is stale (unfit_value)", short_wait())
        .await;
    pair.target.exec(&["UPDATE bill SET price = 2"]).await;
    let written = query_strings(&pair.target, "SELECT pg_current_wal_lsn()::text").await;
    let slots = &format!(
        "SELECT slot_name::text FROM pg_replication_slots WHERE database = current_database() AND \
         confirmed_flush_lsn < '{}'",
        written[0]
    );
    until(
        "the slot to pass the stale table's changes",
        short_wait(),
        || async {
            query_strings(&pair.target, slots)
                .await
                .is_empty()
                .then_some(())
        },
    )
    .await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namesake_on_another_table_does_not_pass_for_a_migrated_trigger() {
    let dir = TestDir::new();
    let pair = Box::pin(DatabasePair::new([Engine::Mariadb; 2], &dir))
        .await
        .expect("available");
    let trigger = "CREATE TRIGGER g AFTER INSERT ON word FOR EACH ROW SET @n = 1";
    pair.source.exec(&[trigger]).await;
    let fixture = CutoverFixture::start(
        dir,
        &pair.source.url,
        &pair.target.url,
        "reverse = false",
        &[],
    )
    .await;
    let namesake = trigger.replace("word", "mine");
    pair.target
        .exec(&["CREATE TABLE mine (n int)", &namesake])
        .await;
    let refused = fixture.run(&["cutover", "--dry-run"]).await;
    assert!(
        refused.code == 13 && refused.stdout.contains("object-namesakes"),
        "{refused}"
    );
    pair.target
        .exec(&["DROP TRIGGER g", "DROP TABLE mine"])
        .await;
    fixture.switch("cutover").await;
    Box::pin(finish(pair, fixture)).await;
}
