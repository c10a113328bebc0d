//! Cutovers that are aborted while writes are blocked: with the target down, after the source's
//! triggers were created on the target, and because of a new source table that the change log does
//! not record.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{TestDir, read_lossy};
use test_support::wait::{secs, until};

use super::engine_pairs::{DatabasePair, EXIT_ABORTED, INITIAL_LAST_ID};
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::{HeldSession, query_strings};
use crate::faults::fixture::server_pool::Engine;

/// The worker's last fault point before the commit point.
const LAST_FAULT_POINT: &str = "cutover-settled";

async fn check_abort_without_target() {
    let dir = TestDir::new();
    let engines = [Engine::PostgresPrepared; 2];
    let mut pair = DatabasePair::new(engines, &dir).await.expect("available");
    let (calls, hold) = (dir.file("calls"), FaultHold::new());
    let hook = format!("{{ exec = [\"sh\", \"-c\", \"echo $STERNA_HOOK >> {calls}\"] }}");
    let hooks = format!("hold = {hook}\nrelease = {hook}\n");
    let held = [("STERNA_FAULT", hold.at(LAST_FAULT_POINT))];
    let fixture =
        CutoverFixture::start(dir, &pair.source.url, &pair.target.url, &hooks, &held).await;
    fixture.run(&["cutover", "--yes"]).await.expect_ok();
    fixture.until_step("settling").await;
    pair.target_server().kill();
    let meanwhile = async {
        until("clients to be released", secs(60), || async {
            read_lossy(calls.as_ref()).contains("release").then_some(())
        })
        .await;
        let last = pair.run_writes(&pair.source, INITIAL_LAST_ID).await;
        pair.target_server().run().await;
        last
    };
    let abort = ["cutover", "abort"];
    let (aborted, last) = tokio::join!(fixture.run(&abort), Box::pin(meanwhile));
    aborted.expect_ok();
    hold.release();
    pair.run_writes(&pair.source, last).await;
    pair.until_equal().await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn abort_unblocks_the_source_while_the_target_is_down() {
    Box::pin(check_abort_without_target()).await;
}

async fn check_abort_with_triggers() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Mariadb; 2], &dir).await;
    let pair = pair.expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let trigger = "CREATE TRIGGER more BEFORE INSERT ON word FOR EACH ROW SET NEW.n = NEW.n + 10";
    source.exec(&[trigger]).await;
    let (closing, hold) = (FaultHold::new(), FaultHold::new());
    let points = [closing.at("cutover-closed"), hold.at(LAST_FAULT_POINT)];
    let held = [("STERNA_FAULT", points.join(","))];
    let fixture =
        CutoverFixture::start(dir, &source.url, &target.url, "reverse = false\n", &held).await;
    fixture.run(&["cutover", "--yes"]).await.expect_ok();
    fixture.until_step("closing").await;
    // The trigger must not exist while changes are still being applied.
    let count_sql = "SELECT CAST(count(*) AS char) FROM information_schema.triggers WHERE trigger_schema = DATABASE() AND \
                trigger_name = 'more'";
    assert_eq!(query_strings(target, count_sql).await, ["0"]);
    closing.release();
    fixture.until_step("settling").await;
    fixture.run(&["cutover", "abort"]).await.expect_ok();
    hold.release();
    pair.run_writes(source, INITIAL_LAST_ID).await;
    pair.until_equal().await;
    fixture.switch("cutover").await;
    let mut session = HeldSession::connect(target).await;
    let written = session.run("INSERT INTO word VALUES ('last', 1)").await;
    written.expect("the target is the active side");
    session.close().await;
    let last = "SELECT CAST(n AS char) FROM word WHERE word = 'last'";
    assert_eq!(query_strings(target, last).await, ["11"]);
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn triggers_fire_on_the_target_only_after_cutover() {
    Box::pin(check_abort_with_triggers()).await;
}

async fn check_late_table(engine: Engine) {
    let dir = TestDir::new();
    let pair = DatabasePair::new([engine; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let hold = FaultHold::new();
    let held = [("STERNA_FAULT", hold.at("cutover-sealed"))];
    let fixture =
        CutoverFixture::start(dir, &source.url, &target.url, "reverse = false\n", &held).await;
    let meanwhile = async {
        fixture.until_step("sealing").await;
        let table = "CREATE TABLE late (id int PRIMARY KEY)";
        source.exec(&[table, "INSERT INTO late VALUES (1)"]).await;
        hold.release();
    };
    let (aborted, ()) = tokio::join!(fixture.run(&["cutover", "--yes", "--wait"]), meanwhile);
    let is_named = aborted
        .stderr
        .contains("table late now exists on the source");
    assert!(aborted.code == EXIT_ABORTED && is_named, "{aborted}");
    fixture.run(&["reload", "-t", "late"]).await.expect_ok();
    fixture.until_ready("cutover").await;
    fixture.switch("cutover").await;
    let dir = fixture.complete().await;
    let copied = query_strings(target, "SELECT CAST(id AS text) FROM late").await;
    assert_eq!(copied, ["1"]);
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn table_created_during_cutover_is_not_lost() {
    Box::pin(check_late_table(Engine::PostgresPrepared)).await;
    Box::pin(check_late_table(Engine::Sqlite)).await;
}
