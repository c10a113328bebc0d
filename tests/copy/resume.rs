//! Running the same command again resumes a copy: after Ctrl-C, `kill -9` at any time, a server
//! crash or a lost response.

use std::time::Duration;

use test_support::data::dataset;
use test_support::network::fault_proxy::{Proxy, ProxyFault};
use test_support::oracle::{self, leftovers};
use test_support::processes::cluster::slow_partitions;
use test_support::processes::sterna_command::{Sterna, SternaProcess, TestDir, clone, short_wait};
use test_support::servers::mariadb;
use test_support::wait::{secs, until};

const ROWS: u64 = 60_000;
/// Options for about fifteen partitions, copied two at a time.
const SMALL_PARTITIONS: [&str; 4] = ["--partition-size", "256KiB", "--slots", "2"];

/// Builds a `sterna clone` with a delay in each partition, so that it can be interrupted midway.
fn slow_clone(dir: &TestDir, source: &str, target: &str, pause_ms: u64) -> Sterna {
    let pauses = slow_partitions(Duration::from_millis(pause_ms));
    clone(dir, source, target).env("STERNA_FAULT", &pauses)
}

/// Waits until the target table holds more than `rows` committed rows, or the process has ended.
async fn until_rows(
    server: &mariadb::MariadbServer,
    table: &str,
    rows: u64,
    process: &mut SternaProcess,
) {
    let process = std::sync::Mutex::new(process);
    until("rows on the target", secs(60), || async {
        if !process.lock().expect("one task").is_running() {
            return Some(());
        }
        (server.count(table).await > rows).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_stops_cleanly_and_a_rerun_resumes() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::narrow_table(&server, "big", ROWS).await;
    let target = server.create("copy").await;
    let mut running = slow_clone(&dir, &source, &target, 500)
        .args(&SMALL_PARTITIONS)
        .spawn();
    until_rows(&server, "copy.narrow", 0, &mut running).await;
    running.signal("INT");
    let stopped = running.finish(short_wait()).await;
    assert_eq!(stopped.code, 130, "{stopped}");
    assert!(
        stopped.stderr.contains("sterna clone"),
        "the output must show the resume command: {stopped}"
    );
    assert_eq!(
        leftovers::prepared_xids(&server).await,
        Vec::<String>::new()
    );
    let finished = clone(&dir, &source, &target)
        .args(&SMALL_PARTITIONS)
        .args(&["-o", "json"])
        .ok()
        .await;
    oracle::assert_large_equal(&source, &target, "narrow", "id").await;
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_mariadb(&server).await;
    assert_eq!(finished.json()["rows_copied"], ROWS);
}

/// Kills the process ten times, each after a longer delay, and then lets it finish.
#[tokio::test(flavor = "multi_thread")]
async fn kill_9_at_any_moment_loses_nothing() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::narrow_table(&server, "big", ROWS).await;
    let target = server.create("copy").await;
    let (mut killed, mut completed) = (0, false);
    for round in 1..=10 {
        let mut running = slow_clone(&dir, &source, &target, 400)
            .args(&SMALL_PARTITIONS)
            .spawn();
        // Each round kills at a different time. The step that it interrupts is deliberately left to
        // chance.
        let delay = Duration::from_millis(90 * round);
        if tokio::time::timeout(delay, until_exited(&mut running))
            .await
            .is_ok()
        {
            // The job completed and reported it, so running the command again would start a new
            // job.
            let finished = running.finish(secs(10)).await;
            assert_eq!(finished.code, 0, "{finished}");
            completed = true;
            break;
        }
        running.kill().await;
        killed += 1;
    }
    assert!(killed > 0, "every run ended before it could be killed");
    if !completed {
        clone(&dir, &source, &target)
            .args(&SMALL_PARTITIONS)
            .ok()
            .await;
    }
    oracle::assert_large_equal(&source, &target, "narrow", "id").await;
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_mariadb(&server).await;
}

async fn until_exited(running: &mut SternaProcess) {
    let running = std::sync::Mutex::new(running);
    until("the job to end", secs(60), || async {
        (!running.lock().expect("one task").is_running()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sqlite_copy_survives_kill_9() {
    let dir = TestDir::new();
    let source = dataset::numbers_sqlite(&dir.file("a.db"), 40_000).await;
    let target = format!("sqlite:{}", dir.file("b.db"));
    let small = ["--partition-size", "64KiB"];
    let mut completed = false;
    for round in 1..=5 {
        let mut running = slow_clone(&dir, &source, &target, 100).args(&small).spawn();
        let delay = Duration::from_millis(150 * round);
        if tokio::time::timeout(delay, until_exited(&mut running))
            .await
            .is_ok()
        {
            // The job completed and reported it, so running the command again would start a new
            // job.
            let finished = running.finish(secs(10)).await;
            assert_eq!(finished.code, 0, "{finished}");
            completed = true;
            break;
        }
        running.kill().await;
    }
    if !completed {
        clone(&dir, &source, &target).args(&small).ok().await;
    }
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_sqlite(&dir.file("b.db")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_survives_a_target_server_crash() {
    let source_server = mariadb::acquire().await;
    let mut target_server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::narrow_table(&source_server, "big", ROWS).await;
    let target = target_server.create("copy").await;
    let mut running = slow_clone(&dir, &source, &target, 500)
        .args(&SMALL_PARTITIONS)
        .spawn();
    until_rows(&target_server, "copy.narrow", 0, &mut running).await;
    target_server.kill();
    target_server.launch().await;
    let finished = running.finish(secs(120)).await;
    // The job either survives the outage, or fails with a connection error and resumes on a rerun.
    if finished.code != 0 {
        assert_eq!(finished.code, 5, "{finished}");
        clone(&dir, &source, &target)
            .args(&SMALL_PARTITIONS)
            .ok()
            .await;
    }
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_mariadb(&target_server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_answer_to_xa_commit_is_resolved_by_the_ledger() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::narrow_table(&server, "big", 50_000).await;
    server.create("copy").await;
    let proxy = Proxy::to(server.port).await;
    let target = format!("mysql://root@127.0.0.1:{}/copy", proxy.port);
    proxy.arm_fault(b"XA COMMIT", ProxyFault::Silence);
    let small = ["--partition-size", "256KiB"];
    let mut running = clone(&dir, &source, &target).args(&small).spawn();
    let lost = std::sync::Mutex::new(&mut running);
    until("the response to be lost", secs(60), || async {
        let ended = !lost.lock().expect("one task").is_running();
        (ended || proxy.triggered() > 0).then_some(())
    })
    .await;
    assert_eq!(proxy.triggered(), 1, "{}", running.err());
    proxy.disconnect_all();
    let finished = running.finish(secs(150)).await;
    assert_eq!(finished.code, 0, "{finished}");
    oracle::assert_equal(&source, &server.url("copy")).await;
    leftovers::none_in_mariadb(&server).await;
}
