//! Tests how CDC classifies statements on a PostgreSQL source, and generates the matching section
//! of docs/reference/ddl-statements.md.

use common::schema::CellForm;
use tokio::time::timeout;
use worker::connector::changes::{Effect, Event};
use worker::connector::{ChangeStream, Followable};

use crate::page::{Group, assert_written};
use crate::postgres::follow::{PATIENCE, changes, open, plans, secure, server};
use crate::postgres::support::{connector, job};

const COLUMNS: &str = "**columns**";
const ROWS: &str = "**rows**";
const PASSED: &str = "passed over";

const STATEMENTS: &[Group] = &[
    (
        "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1), (2, 2)",
        &[
            ("INSERT INTO t VALUES (4, 40)", "applied"),
            ("UPDATE t SET id = id + 10", "applied"),
            ("DELETE FROM t WHERE id = 1", "applied"),
            ("TRUNCATE t", "emptied"),
            ("ALTER TABLE t ADD n int DEFAULT 7", COLUMNS),
            (
                "BEGIN; INSERT INTO t VALUES (4, 40); ALTER TABLE t ADD n int; UPDATE t SET n = 1; COMMIT",
                COLUMNS,
            ),
            ("ALTER TABLE t ADD n float DEFAULT random()", ROWS),
            ("ALTER TABLE t DROP v", ROWS),
            ("ALTER TABLE t DROP v, ADD v int", ROWS),
            ("ALTER TABLE t RENAME v TO n", ROWS),
            ("ALTER TABLE t ALTER v TYPE bigint", ROWS),
            ("ALTER TABLE t ALTER v TYPE int USING v * 100", ROWS),
            (
                "ALTER TABLE t ALTER v SET DEFAULT 5, ALTER v SET NOT NULL",
                PASSED,
            ),
            ("ALTER TABLE t ADD UNIQUE (v), ADD CHECK (v > 0)", PASSED),
            ("ALTER TABLE t REPLICA IDENTITY FULL", PASSED),
            ("CREATE INDEX ON t (v)", PASSED),
            ("CREATE VIEW w AS SELECT * FROM t", PASSED),
            ("GRANT SELECT ON t TO PUBLIC", PASSED),
            ("COMMENT ON TABLE t IS 'x'", PASSED),
            ("VACUUM FULL t", PASSED),
            ("CLUSTER t USING t_pkey", PASSED),
            ("ALTER TABLE t RENAME TO u", ROWS),
            (
                "ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME TO t",
                PASSED,
            ),
            ("CREATE SCHEMA s; ALTER TABLE t SET SCHEMA s", ROWS),
            ("DROP TABLE t", ROWS),
            (
                "DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, v int)",
                ROWS,
            ),
        ],
    ),
    (
        "CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE TABLE t (id int PRIMARY KEY, v mood)",
        &[
            ("ALTER TYPE mood ADD VALUE 'new'", PASSED),
            ("ALTER TYPE mood RENAME VALUE 'sad' TO 'bad'", COLUMNS),
        ],
    ),
    (
        "CREATE TABLE t (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE a PARTITION OF t FOR VALUES FROM (0) TO (9); \
         CREATE TABLE b PARTITION OF t FOR VALUES FROM (9) TO (19); CREATE TABLE c (id int PRIMARY KEY); INSERT INTO t VALUES (1), (10)",
        &[
            (
                "CREATE TABLE d PARTITION OF t FOR VALUES FROM (30) TO (40)",
                PASSED,
            ),
            (
                "ALTER TABLE t ATTACH PARTITION c FOR VALUES FROM (20) TO (30)",
                PASSED,
            ),
            (
                "INSERT INTO c VALUES (21); ALTER TABLE t ATTACH PARTITION c FOR VALUES FROM (20) TO (30)",
                ROWS,
            ),
            ("ALTER TABLE t DETACH PARTITION a", ROWS),
            ("DROP TABLE a", ROWS),
            ("TRUNCATE a", ROWS),
            ("TRUNCATE t", "emptied"),
        ],
    ),
];

/// Reads the stream up to `end` and returns the label of the observed effect.
async fn told(stream: &mut dyn ChangeStream, end: common::change::LogOrder) -> &'static str {
    let mut told = PASSED;
    loop {
        match stream.next().await.expect("an event") {
            Event::Drift(drift) if drift.effect == Effect::Columns => return COLUMNS,
            Event::Drift(_) => return ROWS,
            Event::Rows(batch) => {
                told = if changes(&batch).iter().all(|(_, rows)| rows.is_empty()) {
                    "emptied"
                } else {
                    "applied"
                }
            }
            Event::Commit { position, .. } | Event::Idle { position } if position.order >= end => {
                return told;
            }
            _ => {}
        }
    }
}

#[tokio::test]
async fn what_becomes_of_a_statement() {
    let server = server();
    for (group, (before, statements)) in STATEMENTS.iter().enumerate() {
        // For other engines, table partitions are read through their root. For a PostgreSQL target,
        // each is a separate table.
        let form = if before.contains("PARTITION") {
            CellForm::Canonical
        } else {
            CellForm::Native
        };
        for (no, (sql, expected)) in statements.iter().enumerate() {
            let name = format!("statement_{group}_{no}");
            server.create(&name);
            server.sql(&name, before);
            let source = connector(&server.url(&name));
            let mut plans = plans(&source, &server.url(&name), form).await;
            plans.retain(|plan| plan.source.name == "t");
            let job = job();
            let from = secure(&source, &job, &plans).await;
            server.sql(&name, sql);
            let mut stream = open(&source, &job, &plans, &from).await;
            let end = source.log_end().await.expect("an end").order;
            let told = timeout(PATIENCE, told(stream.as_mut(), end)).await;
            assert_eq!(told.expect("the log's end"), *expected, "{sql}");
            drop(stream);
            source.release(&job).await.expect("released");
        }
    }
}

#[test]
fn the_page_of_statements_has_them() {
    assert_written("connectors/postgres/statements.rs", STATEMENTS);
}
