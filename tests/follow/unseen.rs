//! Source rows that are inserted, deleted or changed without a row event in the change log. Final
//! verification does not trust the log, so the job either ends with equal rows or stops and names
//! the table.

use crate::harness::hold::Hold;
use crate::harness::lab::{Database, Kind, Lab};
use crate::harness::oracle::values;
use crate::harness::process::{Finished, soon};

/// Exit status when rows differ.
const DIFFERS: i32 = 10;

/// An unlogged change, with its setup and the affected table.
struct Unseen {
    table: &'static str,
    before: &'static [&'static str],
    then: &'static [&'static str],
}

/// Runs CDC until it is in sync, stops the job, changes the source, and runs the job with
/// `--complete`.
async fn followed(lab: &Lab, kind: Kind, case: &Unseen) -> (Database, Database, Finished) {
    let source = lab.database(kind, "unseen").await;
    let target = lab.database(kind, "unseen_copy").await;
    source.exec(case.before).await;
    lab.follow_a_while(&source, &target, &[]).await;
    source.exec(case.then).await;
    let ended = lab.follow(&source, &target, &["--complete"]).run().await;
    (source, target, ended)
}

async fn equal_or_named(lab: &Lab, kind: Kind, case: &Unseen) {
    let (source, target, ended) = followed(lab, kind, case).await;
    match ended.code {
        0 => values::assert_same(&source, &target, &[]).await,
        _ => assert!(
            ended.stderr.contains("ST") && ended.stderr.contains(case.table),
            "{}: {ended}",
            case.table
        ),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_mariadb_does_not_log() {
    let lab = Lab::new(&[Kind::Mariadb]).await.expect("never off");
    let unlogged = Unseen {
        table: "secret",
        before: &[
            "CREATE TABLE secret (id INT PRIMARY KEY, n INT)",
            "INSERT INTO secret VALUES (1, 1), (2, 2), (3, 3)",
        ],
        then: &[
            "SET SESSION sql_log_bin = 0",
            "INSERT INTO secret VALUES (4, 4)",
            "UPDATE secret SET n = 7 WHERE id = 2",
            "DELETE FROM secret WHERE id = 1",
        ],
    };
    let dropped = Unseen {
        table: "visit",
        before: &[
            "CREATE TABLE visit (id INT, y INT, PRIMARY KEY (id, y)) PARTITION BY RANGE (y) \
             (PARTITION old VALUES LESS THAN (2020), PARTITION new VALUES LESS THAN MAXVALUE)",
            "INSERT INTO visit VALUES (1, 2019), (2, 2025)",
        ],
        then: &["ALTER TABLE visit DROP PARTITION old"],
    };
    let replaced = Unseen {
        table: "item",
        before: &[
            "CREATE TABLE item (id INT PRIMARY KEY, n INT)",
            "INSERT INTO item VALUES (1, 1), (2, 2)",
        ],
        then: &["CREATE OR REPLACE TABLE item (id INT PRIMARY KEY, n INT)"],
    };
    let told = async {
        let (_, _, ended) = followed(&lab, Kind::Mariadb, &unlogged).await;
        assert_eq!(ended.code, DIFFERS, "{ended}");
        for word in ["ST6001", "secret", "1 missing", "1 too many", "1 different"] {
            assert!(ended.stderr.contains(word), "{word} isn't told: {ended}");
        }
    };
    tokio::join!(
        told,
        equal_or_named(&lab, Kind::Mariadb, &dropped),
        equal_or_named(&lab, Kind::Mariadb, &replaced)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_postgres_does_not_log() {
    let lab = Lab::new(&[Kind::Postgres]).await.expect("never off");
    let renamed = Unseen {
        table: "day",
        before: &[
            "CREATE TYPE mood AS ENUM ('calm')",
            "CREATE TABLE day (id int PRIMARY KEY, mood mood)",
            "INSERT INTO day VALUES (1, 'calm')",
        ],
        then: &["ALTER TYPE mood RENAME VALUE 'calm' TO 'still'"],
    };
    let rewritten = Unseen {
        table: "price",
        before: &[
            "CREATE TABLE price (id int PRIMARY KEY, n int)",
            "INSERT INTO price VALUES (1, 1), (2, 2)",
        ],
        then: &["ALTER TABLE price ALTER n TYPE int USING n * 100"],
    };
    let made = Unseen {
        table: "invoice",
        before: &[
            "CREATE TABLE item (id int PRIMARY KEY)",
            "INSERT INTO item VALUES (1)",
        ],
        then: &[
            "CREATE TABLE invoice (id int PRIMARY KEY)",
            "INSERT INTO invoice VALUES (1)",
        ],
    };
    tokio::join!(
        equal_or_named(&lab, Kind::Postgres, &renamed),
        equal_or_named(&lab, Kind::Postgres, &rewritten),
        equal_or_named(&lab, Kind::Postgres, &made)
    );
}

/// One transaction writes to all tables while verification is paused. The change log is read for
/// the first table, and the result is shared with the others.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_proof_reads_the_log_once_for_all_tables() {
    const TABLES: usize = 6;
    let lab = Lab::new(&[Kind::Mariadb]).await.expect("never off");
    let source = lab.database(Kind::Mariadb, "busy").await;
    let target = lab.database(Kind::Mariadb, "busy_copy").await;
    let each = |sql: &str| -> Vec<String> {
        let tables = (0..TABLES).map(|no| sql.replace("?", &format!("t{no}")));
        tables.collect()
    };
    source
        .exec(&each("CREATE TABLE ? (id INT PRIMARY KEY, n INT)"))
        .await;
    lab.follow_a_while(&source, &target, &[]).await;
    source
        .exec(&each("INSERT INTO ? VALUES (1, 1), (2, 2)"))
        .await;
    let last = lab.follow(&source, &target, &["--complete", "--slots", "1"]);
    let last = last.env("STERNA_LOG", "info");
    let hold = Hold::new();
    let last = last.env("STERNA_FAULT", &hold.at("verify-midway"));
    let mut last = last.spawn();
    last.says("fault point stalls", soon()).await;
    let mut written = vec!["BEGIN".to_owned()];
    written.extend(each("UPDATE ? SET n = n + 1"));
    written.push("COMMIT".to_owned());
    source.exec(&written).await;
    hold.let_go();
    let ended = last.finish(soon()).await;
    ended.expect_ok();
    let reads = ended
        .stderr
        .matches("the last proof reads the source's log");
    assert_eq!(reads.count(), 1, "{ended}");
    let told = ended.stdout.matches("written since").count();
    assert!(told + 1 >= TABLES, "{ended}");
}

/// A write logged as a statement after the last applied change makes verification inconclusive:
/// differing rows do not show that the copy is wrong.
#[tokio::test(flavor = "multi_thread")]
async fn a_statement_beyond_the_position_is_named_by_the_last_proof() {
    let lab = Lab::new(&[Kind::Mariadb]).await.expect("never off");
    let source = lab.database(Kind::Mariadb, "late").await;
    let target = lab.database(Kind::Mariadb, "late_copy").await;
    let tables = ["a", "b"].map(|name| format!("CREATE TABLE {name} (id INT PRIMARY KEY)"));
    source.exec(&tables).await;
    lab.follow_a_while(&source, &target, &[]).await;
    source
        .exec(&["INSERT INTO a VALUES (1)", "INSERT INTO b VALUES (1)"])
        .await;
    let hold = Hold::new();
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
    last.says("fault point stalls", soon()).await;
    source
        .exec(&[
            "SET binlog_format = STATEMENT",
            "INSERT INTO a VALUES (2)",
            "INSERT INTO b VALUES (2)",
        ])
        .await;
    hold.let_go();
    let stopped = last.finish(soon()).await;
    assert!(
        stopped.stderr.contains("can't be proven") && stopped.stderr.contains("VALUES (2)"),
        "{stopped}"
    );
    lab.follow(&source, &target, &["--complete", "--reload", "a,b"])
        .ok()
        .await;
    values::assert_same(&source, &target, &[]).await;
}

/// MySQL logs the rows that a cascade changes, unless it logs the statement.
#[tokio::test(flavor = "multi_thread")]
async fn a_statement_reaches_as_far_as_its_cascades() {
    let Some(lab) = Lab::new(&[Kind::Mysql9]).await else {
        return;
    };
    let source = lab.database(Kind::Mysql9, "cascaded").await;
    let target = lab.database(Kind::Mysql9, "cascaded_copy").await;
    source
        .exec(&[
            "CREATE TABLE bill (id INT PRIMARY KEY)",
            "CREATE TABLE item (id INT PRIMARY KEY, bill INT, FOREIGN KEY (bill) REFERENCES bill (id) ON DELETE CASCADE)",
            "CREATE TABLE note (id INT PRIMARY KEY, item INT, FOREIGN KEY (item) REFERENCES item (id) ON DELETE SET NULL)",
            "INSERT INTO bill VALUES (1), (2)",
            "INSERT INTO item VALUES (1, 1), (2, 2)",
            "INSERT INTO note VALUES (1, 1), (2, 2)",
        ])
        .await;
    lab.follow_a_while(&source, &target, &[]).await;
    source
        .exec(&[
            "SET binlog_format = STATEMENT",
            "DELETE FROM bill WHERE id = 1",
        ])
        .await;
    lab.follow(&source, &target, &["--complete", "--drift", "apply"])
        .ok()
        .await;
    values::assert_same(&source, &target, &[]).await;
}
