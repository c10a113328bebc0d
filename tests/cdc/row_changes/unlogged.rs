//! Source rows that are inserted, deleted or changed without a row event in the change log. Final
//! verification does not trust the log, so the job either ends with equal rows or stops and names
//! the table.

use test_support::oracle::row_diff;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};

/// Exit status when rows differ.
const EXIT_ROWS_DIFFER: i32 = 10;

/// An unlogged change, with its setup and the affected table.
struct UnloggedChange {
    table: &'static str,
    setup: &'static [&'static str],
    change: &'static [&'static str],
}

/// Runs CDC until it is in sync, stops the job, changes the source, and runs the job with
/// `--complete`.
async fn complete_after_change(
    lab: &TestEnv,
    kind: Kind,
    case: &UnloggedChange,
) -> (Database, Database, CommandOutput) {
    let source = lab.database(kind, "unseen").await;
    let target = lab.database(kind, "unseen_copy").await;
    source.exec(case.setup).await;
    lab.follow_until_synced(&source, &target, &[]).await;
    source.exec(case.change).await;
    let ended = lab.follow(&source, &target, &["--complete"]).run().await;
    (source, target, ended)
}

async fn assert_equal_or_reported(lab: &TestEnv, kind: Kind, case: &UnloggedChange) {
    let (source, target, ended) = complete_after_change(lab, kind, case).await;
    match ended.code {
        0 => row_diff::assert_same(&source, &target, &[]).await,
        _ => assert!(
            ended.stderr.contains("ST") && ended.stderr.contains(case.table),
            "{}: {ended}",
            case.table
        ),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_mariadb_does_not_log() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let unlogged = UnloggedChange {
        table: "secret",
        setup: &[
            "CREATE TABLE secret (id INT PRIMARY KEY, n INT)",
            "INSERT INTO secret VALUES (1, 1), (2, 2), (3, 3)",
        ],
        change: &[
            "SET SESSION sql_log_bin = 0",
            "INSERT INTO secret VALUES (4, 4)",
            "UPDATE secret SET n = 7 WHERE id = 2",
            "DELETE FROM secret WHERE id = 1",
        ],
    };
    let dropped = UnloggedChange {
        table: "visit",
        setup: &[
            "CREATE TABLE visit (id INT, y INT, PRIMARY KEY (id, y)) PARTITION BY RANGE (y) \
             (PARTITION old VALUES LESS THAN (2020), PARTITION new VALUES LESS THAN MAXVALUE)",
            "INSERT INTO visit VALUES (1, 2019), (2, 2025)",
        ],
        change: &["ALTER TABLE visit DROP PARTITION old"],
    };
    let replaced = UnloggedChange {
        table: "item",
        setup: &[
            "CREATE TABLE item (id INT PRIMARY KEY, n INT)",
            "INSERT INTO item VALUES (1, 1), (2, 2)",
        ],
        change: &["CREATE OR REPLACE TABLE item (id INT PRIMARY KEY, n INT)"],
    };
    let reported = async {
        let (_, _, ended) = complete_after_change(&lab, Kind::Mariadb, &unlogged).await;
        assert_eq!(ended.code, EXIT_ROWS_DIFFER, "{ended}");
        for word in ["ST6001", "secret", "1 missing", "1 extra", "1 different"] {
            assert!(ended.stderr.contains(word), "{word} isn't told: {ended}");
        }
    };
    tokio::join!(
        reported,
        assert_equal_or_reported(&lab, Kind::Mariadb, &dropped),
        assert_equal_or_reported(&lab, Kind::Mariadb, &replaced)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_postgres_does_not_log() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let renamed = UnloggedChange {
        table: "day",
        setup: &[
            "CREATE TYPE mood AS ENUM ('calm')",
            "CREATE TABLE day (id int PRIMARY KEY, mood mood)",
            "INSERT INTO day VALUES (1, 'calm')",
        ],
        change: &["ALTER TYPE mood RENAME VALUE 'calm' TO 'still'"],
    };
    let rewritten = UnloggedChange {
        table: "price",
        setup: &[
            "CREATE TABLE price (id int PRIMARY KEY, n int)",
            "INSERT INTO price VALUES (1, 1), (2, 2)",
        ],
        change: &["ALTER TABLE price ALTER n TYPE int USING n * 100"],
    };
    let created = UnloggedChange {
        table: "invoice",
        setup: &[
            "CREATE TABLE item (id int PRIMARY KEY)",
            "INSERT INTO item VALUES (1)",
        ],
        change: &[
            "CREATE TABLE invoice (id int PRIMARY KEY)",
            "INSERT INTO invoice VALUES (1)",
        ],
    };
    tokio::join!(
        assert_equal_or_reported(&lab, Kind::Postgres, &renamed),
        assert_equal_or_reported(&lab, Kind::Postgres, &rewritten),
        assert_equal_or_reported(&lab, Kind::Postgres, &created)
    );
}

/// One transaction writes to all tables while verification is paused. The change log is read for
/// the first table, and the result is shared with the others.
#[tokio::test(flavor = "multi_thread")]
async fn final_verification_reads_the_change_log_once() {
    const TABLES: usize = 6;
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "busy").await;
    let target = lab.database(Kind::Mariadb, "busy_copy").await;
    let each = |sql: &str| -> Vec<String> {
        let tables = (0..TABLES).map(|no| sql.replace("?", &format!("t{no}")));
        tables.collect()
    };
    source
        .exec(&each("CREATE TABLE ? (id INT PRIMARY KEY, n INT)"))
        .await;
    lab.follow_until_synced(&source, &target, &[]).await;
    source
        .exec(&each("INSERT INTO ? VALUES (1, 1), (2, 2)"))
        .await;
    let last = lab.follow(&source, &target, &["--complete", "--slots", "1"]);
    let last = last.env("STERNA_LOG", "info");
    let hold = FaultHold::new();
    let last = last.env("STERNA_FAULT", &hold.at("verify-midway"));
    let mut last = last.spawn();
    last.wait_output("fault point stalls", short_wait()).await;
    let mut written = vec!["BEGIN".to_owned()];
    written.extend(each("UPDATE ? SET n = n + 1"));
    written.push("COMMIT".to_owned());
    source.exec(&written).await;
    hold.release();
    let ended = last.finish(short_wait()).await;
    ended.expect_ok();
    let reads = ended
        .stderr
        .matches("final verification is scanning the source's change log");
    assert_eq!(reads.count(), 1, "{ended}");
    assert!(ended.stdout.contains("target    verified"), "{ended}");
}

/// A write logged as a statement after the last applied change makes verification inconclusive:
/// differing rows do not show that the copy is wrong.
#[tokio::test(flavor = "multi_thread")]
async fn final_verification_reports_a_later_statement_event() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "late").await;
    let target = lab.database(Kind::Mariadb, "late_copy").await;
    let tables = ["a", "b"].map(|name| format!("CREATE TABLE {name} (id INT PRIMARY KEY)"));
    source.exec(&tables).await;
    lab.follow_until_synced(&source, &target, &[]).await;
    source
        .exec(&["INSERT INTO a VALUES (1)", "INSERT INTO b VALUES (1)"])
        .await;
    let hold = FaultHold::new();
    // At the fault point, the first table has been read and the second has not.
    let last = lab.follow(
        &source,
        &target,
        &["--complete", "--slots", "1", "--workers", "1"],
    );
    let mut last = last
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &hold.at("verify-midway"))
        .spawn();
    last.wait_output("fault point stalls", short_wait()).await;
    source
        .exec(&[
            "SET binlog_format = STATEMENT",
            "INSERT INTO a VALUES (2)",
            "INSERT INTO b VALUES (2)",
        ])
        .await;
    hold.release();
    let stopped = last.finish(short_wait()).await;
    assert!(
        stopped.stderr.contains("cannot verify table") && stopped.stderr.contains("VALUES (2)"),
        "{stopped}"
    );
    lab.follow(&source, &target, &["--complete", "--reload", "a,b"])
        .ok()
        .await;
    row_diff::assert_same(&source, &target, &[]).await;
}

/// MySQL logs the rows that a cascade changes, unless it logs the statement.
#[tokio::test(flavor = "multi_thread")]
async fn statements_and_partial_json_updates_are_synced() {
    let Some(lab) = TestEnv::new(&[Kind::Mysql9]).await else {
        return;
    };
    let source = lab.database(Kind::Mysql9, "cascaded").await;
    let target = lab.database(Kind::Mysql9, "cascaded_copy").await;
    source
        .exec(&[
            "CREATE TABLE bill (id INT PRIMARY KEY)",
            "CREATE TABLE item (id INT PRIMARY KEY, bill INT, FOREIGN KEY (bill) REFERENCES bill (id) ON DELETE CASCADE)",
            "CREATE TABLE note (id INT PRIMARY KEY, item INT, FOREIGN KEY (item) REFERENCES item (id) ON DELETE SET NULL)",
            "CREATE TABLE doc (id INT PRIMARY KEY, body JSON)",
            "INSERT INTO doc VALUES (1, JSON_OBJECT('pad', repeat('x', 99), 'n', 1))",
            "INSERT INTO bill VALUES (1), (2)",
            "INSERT INTO item VALUES (1, 1), (2, 2)",
            "INSERT INTO note VALUES (1, 1), (2, 2)",
        ])
        .await;
    lab.follow_until_synced(&source, &target, &[]).await;
    source
        .exec(&[
            "SET binlog_format = STATEMENT",
            "DELETE FROM bill WHERE id = 1",
            "SET binlog_format = ROW, binlog_row_value_options = PARTIAL_JSON",
            "UPDATE doc SET body = JSON_SET(body, '$.n', 2)",
        ])
        .await;
    lab.follow(&source, &target, &["--complete"]).ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
}
