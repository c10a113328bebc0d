//! Basic `sterna clone` without a cluster: SQLite and MariaDB copies, table selection, target modes
//! and output.

use std::path::Path;

use test_support::data::dataset;
use test_support::oracle::{self, leftovers};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, TestDir, clone, short_wait};
use test_support::servers::mariadb;

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_to_sqlite() {
    let dir = TestDir::new();
    let source = dataset::shop_sqlite(&dir.file("shop.db")).await;
    let target = format!("sqlite:{}", dir.file("copy.db"));
    clone(&dir, &source, &target).ok().await;
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_sqlite(&dir.file("copy.db")).await;
}

/// Copies from SQLite to MariaDB, to MariaDB and back to SQLite. Every copy must equal the
/// original.
#[tokio::test(flavor = "multi_thread")]
async fn round_trip_through_mariadb() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let start = dataset::shop_sqlite(&dir.file("shop.db")).await;
    let first = server.create("first").await;
    let second = server.create("second").await;
    let end = format!("sqlite:{}", dir.file("end.db"));
    for (state, source, target) in [
        ("1", &start, &first),
        ("2", &first, &second),
        ("3", &second, &end),
    ] {
        let state = dir.file(state);
        let command = test_support::processes::sterna_command::Sterna::new(
            dir.path(),
            &["clone", source, target],
        );
        command.args(&["--state-dir", &state]).ok().await;
        oracle::assert_equal(source, target).await;
        leftovers::none_in_mariadb(&server).await;
    }
    oracle::assert_same_content(&start, &end).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_to_mariadb_keeps_every_type_and_key() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::shop_mysql(&server, "shop").await;
    let target = server.create("copy").await;
    clone(&dir, &source, &target).ok().await;
    oracle::assert_equal(&source, &target).await;
    leftovers::none_in_mariadb(&server).await;
    // The next AUTO_INCREMENT value must match the source's.
    let insert = "INSERT INTO staff (name) VALUES ('new')";
    server.exec("shop", &[insert]).await;
    server.exec("copy", &[insert]).await;
    oracle::assert_equal(&source, &target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_partitions_of_text_and_wide_keys() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::text_keyed(&server, "keyed", 60_000).await;
    let target = server.create("copy").await;
    // Small partitions, so that the bounds fall between keys that differ by case only.
    let small = ["--partition-size", "256KiB", "--workers", "2"];
    let finished = clone(&dir, &source, &target)
        .args(&small)
        .args(&["-o", "json"])
        .ok()
        .await;
    oracle::assert_equal(&source, &target).await;
    let report = finished.json();
    let total = report["partitions"]["total"].as_u64().unwrap_or_default();
    assert!(total > 4, "one table, {total} partitions: {report}");
    assert_eq!(report["partitions"]["committed"], total);
    leftovers::none_in_mariadb(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_are_chosen_by_pattern() {
    let dir = TestDir::new();
    let source = dataset::shop_sqlite(&dir.file("shop.db")).await;
    let target = format!("sqlite:{}", dir.file("copy.db"));
    let choice = ["-t", "a*", "-t", "label", "-x", "album"];
    clone(&dir, &source, &target).args(&choice).ok().await;
    let left_out = ["album", "track", "employee", "playlist_track"];
    oracle::assert_equal_without(&source, &target, &left_out).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recreate_and_truncate_replace_target_rows() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::text_keyed(&server, "keyed", 1_000).await;
    let target = server.create("copy").await;
    clone(&dir, &source, &target).ok().await;
    for (number, mode) in ["recreate", "truncate"].iter().enumerate() {
        server.exec("copy", &["UPDATE keyed SET v = 0"]).await;
        let state = dir.file(&format!("state-{number}"));
        let command = test_support::processes::sterna_command::Sterna::new(
            dir.path(),
            &["clone", &source, &target],
        );
        let finished = command
            .args(&["--state-dir", &state, "--target-mode", mode])
            .run()
            .await;
        assert_eq!(finished.code, 0, "{mode}: {finished}");
        oracle::assert_equal(&source, &target).await;
    }
    leftovers::none_in_mariadb(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_database_and_empty_tables_are_copied() {
    let dir = TestDir::new();
    let path = dir.file("shop.db");
    dataset::sqlite_exec(
        &path,
        "CREATE TABLE empty_one (id INTEGER PRIMARY KEY, x TEXT)",
    )
    .await;
    let (source, target) = (
        format!("sqlite:{path}"),
        format!("sqlite:{}", dir.file("copy.db")),
    );
    clone(&dir, &source, &target).ok().await;
    oracle::assert_equal(&source, &target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn json_output_is_the_documented_shape_and_nothing_else() {
    let dir = TestDir::new();
    let source = dataset::shop_sqlite(&dir.file("shop.db")).await;
    let target = format!("sqlite:{}", dir.file("copy.db"));
    let finished = clone(&dir, &source, &target)
        .args(&["-o", "json"])
        .ok()
        .await;
    let report = finished.json();
    assert_eq!(report["api_version"], "v1");
    assert_eq!(report["phase"], "Completed");
    assert_eq!(report["verified"], true);
    assert_eq!(report["exit_code"], 0);
    let tables = report["tables"].as_array().expect("tables");
    let track = tables
        .iter()
        .find(|table| table["name"] == "track")
        .expect("track");
    assert_eq!(track["rows_copied"], 5000);
    assert!(
        track["digest"]
            .as_str()
            .is_some_and(|digest| digest.starts_with("5000:"))
    );
    assert!(report["rows_estimated"].is_u64() && report["partitions"]["redone"].is_u64());
    assert_no_terminal_codes(&finished);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_terminal_progress_is_plain_lines() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::narrow_table(&server, "big", 20_000).await;
    let target = server.create("copy").await;
    let finished = clone(&dir, &source, &target).ok().await;
    assert_no_terminal_codes(&finished);
    assert!(
        !finished.stderr.trim().is_empty(),
        "no progress line was printed: {finished}"
    );
    let none = ["--progress", "none", "--target-mode", "recreate", "-q"];
    let target = server.create("copy2").await;
    let dir = TestDir::new();
    let silent = clone(&dir, &source, &target).args(&none).ok().await;
    assert_eq!(silent.stderr, "", "-q must suppress all stderr output");
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_are_uncolored_without_a_color_terminal() {
    let dir = TestDir::new();
    for (key, value) in [("NO_COLOR", "1"), ("TERM", "dumb"), ("COLUMNS", "80")] {
        let command = clone(&dir, "sqlite:/nowhere/at/all.db", "sqlite:x.db").env(key, value);
        let finished = command.run().await;
        assert_ne!(finished.code, 0, "{finished}");
        assert_no_terminal_codes(&finished);
    }
    assert!(
        !Path::new(&dir.file("x.db")).exists(),
        "the target was created despite the error"
    );
}

fn assert_no_terminal_codes(finished: &CommandOutput) {
    for text in [&finished.stdout, &finished.stderr] {
        assert!(!text.contains('\u{1b}'), "escape codes: {text:?}");
        assert!(!text.contains('\r'), "carriage returns: {text:?}");
    }
}

/// `--allow-changing-source` permits rows from different times, but the target must still have
/// every table.
#[tokio::test(flavor = "multi_thread")]
async fn new_source_table_fails_the_job_even_if_changes_are_allowed() {
    let dir = TestDir::new();
    let setup = "PRAGMA journal_mode = wal; CREATE TABLE item (id integer PRIMARY KEY); \
                INSERT INTO item VALUES (1)";
    dataset::sqlite_exec(&dir.file("shop.db"), setup).await;
    let urls = ["shop.db", "copy.db"].map(|name| format!("sqlite:{}", dir.file(name)));
    let copy = clone(&dir, &urls[0], &urls[1]).args(&["--allow-changing-source"]);
    let (copy, hold) = (copy.env("STERNA_LOG", "warn"), FaultHold::new());
    let mut copy = copy
        .env("STERNA_FAULT", &hold.at("worker-before-commit"))
        .spawn();
    copy.wait_output("fault point stalls", short_wait()).await;
    let more = "CREATE TABLE invoice (id integer PRIMARY KEY); INSERT INTO item VALUES (2)";
    dataset::sqlite_exec(&dir.file("shop.db"), more).await;
    hold.release();
    let ended = copy.finish(short_wait()).await;
    assert_eq!(ended.code, 1, "{ended}");
    let named = ended.stderr.contains("ST2005") && ended.stderr.contains("table invoice");
    assert!(named, "{ended}");
}
