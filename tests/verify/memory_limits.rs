//! The memory use of verification is bounded by slots and batches, regardless of row size, row
//! count or number of differences.

use test_support::data::dataset;
use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir};
use test_support::servers::mariadb;
use test_support::wait::secs;

const PEAK_MAX: u64 = 256 << 20;

/// Runs `sterna verify` and returns its result and peak memory in bytes.
async fn peak_of_verify(source: &str, target: &str) -> (CommandOutput, u64) {
    let dir = TestDir::new();
    let command = ["verify", source, target, "-o", "json", "--progress", "none"];
    let state = dir.file("state");
    let mut running = Sterna::new(dir.path(), &command)
        .args(&["--state-dir", &state])
        .spawn();
    let mut peak = 0;
    // Sample while the process runs, because the value is unavailable after it exits.
    test_support::wait::until("the job to end", secs(1_200), || {
        peak = peak.max(running.peak_memory());
        let ended = !running.is_running();
        async move { ended.then_some(()) }
    })
    .await;
    let finished = running.finish(secs(10)).await;
    println!("peak memory: {} MiB", peak >> 20);
    assert!(peak > 0, "/proc didn't say");
    (finished, peak)
}

/// Holding a hash of every source and target row at once would exceed the memory limit.
#[tokio::test(flavor = "multi_thread")]
async fn memory_is_bounded_when_all_rows_differ() {
    const ROWS_PER_SIDE: u64 = 800_000;
    let server = mariadb::acquire().await;
    let source = dataset::narrow_table(&server, "big", ROWS_PER_SIDE).await;
    let target = server.create("other").await;
    let create = "CREATE TABLE narrow LIKE big.narrow";
    let fill = "INSERT INTO narrow SELECT id, n, CONCAT(name, ' '), amount, at FROM big.narrow";
    server.exec("other", &[create, fill]).await;
    let (finished, peak) = peak_of_verify(&source, &target).await;
    assert_eq!(finished.code, 10, "{}", finished.stderr);
    let report = finished.json();
    let counts = &report["counts"];
    assert_eq!(counts["different"], ROWS_PER_SIDE, "{counts}");
    assert_eq!(counts["missing"], 0, "{counts}");
    assert_eq!(counts["extra"], 0, "{counts}");
    let reported = report["differences"].as_array().expect("a list").len() as u64;
    assert_eq!(report["differences_untold"], ROWS_PER_SIDE - reported);
    assert!(peak < PEAK_MAX, "{} MiB", peak >> 20);
}

/// In a keyless table, every differing row is both missing and extra.
#[tokio::test(flavor = "multi_thread")]
async fn memory_is_bounded_for_a_large_keyless_table() {
    const ROWS_PER_SIDE: u64 = 600_000;
    let server = mariadb::acquire().await;
    let source = server.create("big").await;
    let fill = "INSERT INTO bag SELECT seq, CONCAT('row ', seq) FROM seq_1_to_600000";
    let create = "CREATE TABLE bag (n INT, v VARCHAR(40))";
    server
        .exec("big", &[create, fill, "ANALYZE TABLE bag"])
        .await;
    let target = server.create("other").await;
    let fill = "INSERT INTO bag SELECT n, UPPER(v) FROM big.bag";
    server.exec("other", &[create, fill]).await;
    let (finished, peak) = peak_of_verify(&source, &target).await;
    assert_eq!(finished.code, 10, "{}", finished.stderr);
    let counts = &finished.json()["counts"];
    assert_eq!(counts["missing"], ROWS_PER_SIDE, "{counts}");
    assert_eq!(counts["extra"], ROWS_PER_SIDE, "{counts}");
    assert!(peak < PEAK_MAX, "{} MiB", peak >> 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_is_bounded_for_64_mib_rows() {
    let server = mariadb::acquire().await;
    let source = server.create("huge").await;
    let create = "CREATE TABLE huge (id INT PRIMARY KEY, value LONGBLOB)";
    let long = "REPEAT(UNHEX('00270A5C41FF0922'), 8388608)";
    let fill = format!("INSERT INTO huge VALUES (1, {long}), (2, 'small'), (3, {long})");
    server.exec("huge", &[create, &fill]).await;
    let target = server.create("other").await;
    let copy = "INSERT INTO huge SELECT * FROM huge.huge";
    let last = "UPDATE huge SET value = CONCAT(LEFT(value, 67108863), '!') WHERE id = 3";
    server.exec("other", &[create, copy, last]).await;
    let (finished, peak) = peak_of_verify(&source, &target).await;
    assert_eq!(finished.code, 10, "{}", finished.stderr);
    let report = finished.json();
    let reported = report["differences"].as_array().expect("a list");
    assert_eq!(reported.len(), 1, "{report:#}");
    assert_eq!(reported[0]["key"][0]["value"], "3");
    assert_eq!(reported[0]["columns"][0]["column"], "value");
    assert!(peak < PEAK_MAX, "{} MiB", peak >> 20);
}
