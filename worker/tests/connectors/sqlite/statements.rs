//! Tests how CDC classifies statements on an SQLite source, and generates the matching section of
//! docs/reference/ddl-statements.md.

use std::time::Duration;

use common::change::LogOrder;
use tokio::time::timeout;
use worker::connector::ChangeStream;
use worker::connector::changes::{Effect, Event};

use crate::page::{Group, assert_written};
use crate::sqlite::follower::copied;
use crate::sqlite::support::*;

const COLUMNS: &str = "**columns**";
const ROWS: &str = "**rows**";
const PASSED: &str = "passed over";

const STATEMENTS: &[Group] = &[
    (
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 1), (5, 5)",
        &[
            ("INSERT INTO t VALUES (4, 40)", "applied"),
            ("REPLACE INTO t VALUES (1, 7)", "applied"),
            ("UPDATE t SET id = id + 10", "applied"),
            ("DELETE FROM t", "applied"),
            ("ALTER TABLE t ADD COLUMN n INT DEFAULT 7", COLUMNS),
            ("ALTER TABLE t DROP COLUMN v", ROWS),
            ("ALTER TABLE t RENAME COLUMN v TO n", ROWS),
            ("ALTER TABLE t RENAME TO u", ROWS),
            ("ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME TO T", ROWS),
            (
                "CREATE TABLE u (id INTEGER PRIMARY KEY, v INT); INSERT INTO u SELECT id, v * 2 FROM t; DROP TABLE t; ALTER TABLE u RENAME TO t",
                ROWS,
            ),
            ("DROP TABLE t", ROWS),
            ("CREATE UNIQUE INDEX i ON t (v)", PASSED),
            ("CREATE VIEW w AS SELECT * FROM t", PASSED),
            ("ANALYZE; REINDEX; VACUUM", PASSED),
        ],
    ),
    (
        "CREATE TABLE t (v INT); INSERT INTO t VALUES (1), (2)",
        &[("VACUUM", ROWS)],
    ),
];

/// Reads the stream up to `end` and returns the label of the observed effect.
async fn told(stream: &mut dyn ChangeStream, end: LogOrder) -> &'static str {
    let mut told = PASSED;
    loop {
        match stream.next().await.expect("an event") {
            Event::Drift(drift) if drift.effect == Effect::Columns => return COLUMNS,
            Event::Drift(_) => return ROWS,
            Event::Rows(_) => told = "applied",
            Event::Commit { position, .. } | Event::Idle { position } if position.order >= end => {
                return told;
            }
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_becomes_of_a_statement() {
    for (before, statements) in STATEMENTS {
        for (sql, expected) in *statements {
            let (_keep, from, to) = files();
            script(&from, &format!("PRAGMA journal_mode = WAL; {before}")).await;
            let pair = copied(&from, &to, async |_| ()).await;
            let position = pair.catch_up(1, false).await.expect("replayed");
            script(&from, sql).await;
            let end = pair.source().log_end().await.expect("an end").order;
            let mut stream = pair.stream(&position).await;
            let told = timeout(Duration::from_secs(120), told(stream.as_mut(), end)).await;
            assert_eq!(told.expect("the log's end"), *expected, "{sql}");
        }
    }
}

#[test]
fn the_page_of_statements_has_them() {
    assert_written("connectors/sqlite/statements.rs", STATEMENTS);
}
