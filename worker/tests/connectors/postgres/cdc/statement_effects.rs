//! Tests how CDC classifies statements on a PostgreSQL source, and generates the matching section
//! of docs/reference/ddl-statements.md.

use common::schema::CellForm;
use connector_base::api::change_stream::{ChangeEvent, DdlEffect};
use connector_base::{CdcSource, ChangeStream};
use tokio::time::timeout;

use super::{TIMEOUT, cdc_server, changes, establish_start, open_stream, table_plans};
use crate::postgres::support::{connector, new_job_id};
use crate::support::ddl_statements_page::{StatementGroup, assert_section_up_to_date};

const COLUMNS: &str = "**columns**";
const ROWS: &str = "**rows**";
const IGNORED: &str = "passed over";

const STATEMENTS: &[StatementGroup] = &[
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
                IGNORED,
            ),
            ("ALTER TABLE t ADD UNIQUE (v), ADD CHECK (v > 0)", IGNORED),
            ("ALTER TABLE t REPLICA IDENTITY FULL", IGNORED),
            ("CREATE INDEX ON t (v)", IGNORED),
            ("CREATE VIEW w AS SELECT * FROM t", IGNORED),
            ("GRANT SELECT ON t TO PUBLIC", IGNORED),
            ("COMMENT ON TABLE t IS 'x'", IGNORED),
            ("VACUUM FULL t", IGNORED),
            ("CLUSTER t USING t_pkey", IGNORED),
            ("ALTER TABLE t RENAME TO u", ROWS),
            (
                "ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME TO t",
                IGNORED,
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
            ("ALTER TYPE mood ADD VALUE 'new'", IGNORED),
            ("ALTER TYPE mood RENAME VALUE 'sad' TO 'bad'", COLUMNS),
        ],
    ),
    (
        "CREATE TABLE t (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE a PARTITION OF t FOR VALUES FROM (0) TO (9); \
         CREATE TABLE b PARTITION OF t FOR VALUES FROM (9) TO (19); CREATE TABLE c (id int PRIMARY KEY); INSERT INTO t VALUES (1), (10)",
        &[
            (
                "CREATE TABLE d PARTITION OF t FOR VALUES FROM (30) TO (40)",
                IGNORED,
            ),
            (
                "ALTER TABLE t ATTACH PARTITION c FOR VALUES FROM (20) TO (30)",
                IGNORED,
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
async fn observed_effect(
    stream: &mut dyn ChangeStream,
    end: common::cdc::LogOrder,
) -> &'static str {
    let mut told = IGNORED;
    loop {
        match stream.next().await.expect("an event") {
            ChangeEvent::Drift(drift) if drift.effect == DdlEffect::Columns => return COLUMNS,
            ChangeEvent::Drift(_) => return ROWS,
            ChangeEvent::Rows(batch) => {
                told = if changes(&batch).iter().all(|(_, rows)| rows.is_empty()) {
                    "emptied"
                } else {
                    "applied"
                }
            }
            ChangeEvent::Commit { position, .. } | ChangeEvent::Idle { position }
                if position.order >= end =>
            {
                return told;
            }
            _ => {}
        }
    }
}

#[tokio::test]
async fn each_statement_has_its_documented_effect() {
    let server = cdc_server();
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
            let mut plans = table_plans(&source, &server.url(&name), form).await;
            plans.retain(|plan| plan.source.name == "t");
            let job = new_job_id();
            let from = establish_start(&source, &job, &plans).await;
            server.sql(&name, sql);
            let mut stream = open_stream(&source, &job, &plans, &from).await;
            let end = source.log_end().await.expect("an end").order;
            let told = timeout(TIMEOUT, observed_effect(stream.as_mut(), end)).await;
            assert_eq!(told.expect("the log's end"), *expected, "{sql}");
            drop(stream);
            source.release(&job).await.expect("released");
        }
    }
}

#[test]
fn ddl_statements_page_is_up_to_date() {
    assert_section_up_to_date("connectors/postgres/statements.rs", STATEMENTS);
}
