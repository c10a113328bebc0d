//! Tests how CDC classifies statements on a PostgreSQL source, and generates the matching section
//! of docs/reference/ddl-statements.md.

use common::schema::CellForm;
use connector_base::api::change_stream_and_applier::{ChangeEvent, DdlEffect};
use connector_base::{CdcSource, ChangeStream};
use tokio::time::timeout;

use super::{TIMEOUT, cdc_server, changes, establish_start, open_stream, table_plans};
use crate::postgres::support::{connector, new_job_id};
use crate::support::ddl_statements_page::{StatementGroup, assert_section_up_to_date};

const COLUMNS: &str = "**column change**";
const RELOAD: &str = "**reload**";
const IGNORED: &str = "ignored";

const STATEMENTS: &[StatementGroup] = &[
    (
        "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1), (2, 2)",
        &[
            ("INSERT INTO t VALUES (4, 40)", "applied"),
            ("UPDATE t SET id = id + 10", "applied"),
            ("DELETE FROM t WHERE id = 1", "applied"),
            ("TRUNCATE t", "truncated"),
            ("ALTER TABLE t ADD n int DEFAULT 7", COLUMNS),
            (
                "BEGIN; INSERT INTO t VALUES (4, 40); ALTER TABLE t ADD n int; UPDATE t SET n = 1; COMMIT",
                COLUMNS,
            ),
            ("ALTER TABLE t ADD n float DEFAULT random()", RELOAD),
            ("ALTER TABLE t DROP v", RELOAD),
            ("ALTER TABLE t DROP v, ADD v int", RELOAD),
            ("ALTER TABLE t RENAME v TO n", RELOAD),
            ("ALTER TABLE t ALTER v TYPE bigint", RELOAD),
            ("ALTER TABLE t ALTER v TYPE int USING v * 100", RELOAD),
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
            ("REINDEX TABLE CONCURRENTLY t", IGNORED),
            ("ALTER TABLE t DROP CONSTRAINT t_pkey", RELOAD),
            (
                "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, v)",
                RELOAD,
            ),
            (
                "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (v)",
                RELOAD,
            ),
            (
                "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id)",
                RELOAD,
            ),
            ("ALTER TABLE t RENAME TO u", RELOAD),
            (
                "ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME TO t",
                IGNORED,
            ),
            ("CREATE SCHEMA s; ALTER TABLE t SET SCHEMA s", RELOAD),
            ("DROP TABLE t", RELOAD),
            (
                "DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, v int)",
                RELOAD,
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
                RELOAD,
            ),
            ("ALTER TABLE t DETACH PARTITION a", RELOAD),
            ("DROP TABLE a", RELOAD),
            ("TRUNCATE a", RELOAD),
            ("TRUNCATE t", "truncated"),
        ],
    ),
];

/// Reads the stream up to `end` and returns the label of the observed effect.
async fn observed_effect(
    stream: &mut dyn ChangeStream,
    end: common::cdc::LogOrder,
) -> &'static str {
    let mut effect = IGNORED;
    loop {
        match stream.next().await.expect("an event") {
            ChangeEvent::Drift(drift) if drift.effect == DdlEffect::Columns => return COLUMNS,
            ChangeEvent::Drift(_) => return RELOAD,
            ChangeEvent::Rows(batch) => {
                effect = if changes(&batch).iter().all(|(_, rows)| rows.is_empty()) {
                    "truncated"
                } else {
                    "applied"
                }
            }
            ChangeEvent::Commit { position, .. } | ChangeEvent::Idle { position }
                if position.order >= end =>
            {
                return effect;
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
            let end = source
                .log_end()
                .await
                .expect("the end position is known")
                .order;
            let effect = timeout(TIMEOUT, observed_effect(stream.as_mut(), end)).await;
            assert_eq!(
                effect.expect("the stream reaches the end position"),
                *expected,
                "{sql}"
            );
            drop(stream);
            source.release(&job).await.expect("released");
        }
    }
}

#[test]
fn ddl_statements_page_is_up_to_date() {
    assert_section_up_to_date("connectors/postgres/cdc/statement_effects.rs", STATEMENTS);
}
