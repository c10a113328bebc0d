//! Tests how CDC classifies statements on a PostgreSQL source, and generates the matching section
//! of docs/reference/ddl-statements.md.

use common::schema::difference::{ChangeAction, TableDifference};
use common::schema::{CellForm, Engine};
use connector_base::api::change_stream_and_applier::ChangeEvent;

use super::changes;
use super::schema_trace::TracedJob;
use crate::support::ddl_statements_page::{StatementGroup, assert_section_up_to_date};

const IN_PLACE: &str = "in place";
const SYNC: &str = "**sync**";
const REBUILD: &str = "**rebuild**";
const IGNORED: &str = "ignored";

const STATEMENTS: &[StatementGroup] = &[
    (
        "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1), (2, 2)",
        &[
            ("INSERT INTO t VALUES (4, 40)", "applied"),
            ("UPDATE t SET id = id + 10", "applied"),
            ("DELETE FROM t WHERE id = 1", "applied"),
            ("TRUNCATE t", "truncated"),
            ("ALTER TABLE t ADD n int DEFAULT 7", IN_PLACE),
            (
                "BEGIN; INSERT INTO t VALUES (4, 40); ALTER TABLE t ADD n int; UPDATE t SET n = 1; COMMIT",
                IN_PLACE,
            ),
            ("ALTER TABLE t ADD n float DEFAULT random()", SYNC),
            ("ALTER TABLE t ADD n date DEFAULT now()", IN_PLACE),
            ("ALTER TABLE t ADD n int DEFAULT 7; VACUUM FULL t", SYNC),
            ("ALTER TABLE t DROP v", IN_PLACE),
            ("ALTER TABLE t DROP v, ADD v int", IN_PLACE),
            ("ALTER TABLE t RENAME v TO n", IN_PLACE),
            ("ALTER TABLE t ALTER v TYPE bigint", SYNC),
            ("ALTER TABLE t ALTER v TYPE int USING v * 100", SYNC),
            (
                "ALTER TABLE t ALTER v SET DEFAULT 5, ALTER v SET NOT NULL",
                IN_PLACE,
            ),
            ("ALTER TABLE t ADD UNIQUE (v), ADD CHECK (v > 0)", IN_PLACE),
            ("ALTER TABLE t REPLICA IDENTITY FULL", IN_PLACE),
            ("CREATE INDEX ON t (v)", IN_PLACE),
            ("CREATE VIEW w AS SELECT * FROM t", IGNORED),
            ("GRANT SELECT ON t TO PUBLIC", IGNORED),
            ("COMMENT ON TABLE t IS 'x'", IN_PLACE),
            ("VACUUM FULL t", IGNORED),
            ("CLUSTER t USING t_pkey", IGNORED),
            ("REINDEX TABLE CONCURRENTLY t", IGNORED),
            ("ALTER TABLE t DROP CONSTRAINT t_pkey", REBUILD),
            (
                "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, v)",
                REBUILD,
            ),
            (
                "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (v)",
                REBUILD,
            ),
            (
                "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id)",
                SYNC,
            ),
            ("ALTER TABLE t RENAME TO u", IN_PLACE),
            (
                "ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME TO t",
                IGNORED,
            ),
            ("CREATE SCHEMA s; ALTER TABLE t SET SCHEMA s", IN_PLACE),
            ("DROP TABLE t", "dropped"),
            (
                "DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, v int)",
                SYNC,
            ),
        ],
    ),
    (
        "CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE TABLE t (id int PRIMARY KEY, v mood, s varchar(5))",
        &[
            ("ALTER TABLE t ALTER s TYPE text", IN_PLACE),
            ("ALTER TYPE mood ADD VALUE 'new'", IN_PLACE),
            ("ALTER TYPE mood RENAME VALUE 'sad' TO 'bad'", IN_PLACE),
            (
                "ALTER TYPE mood RENAME VALUE 'sad' TO 'bad'; ALTER TYPE mood RENAME VALUE 'ok' TO 'sad'",
                SYNC,
            ),
            ("ALTER TYPE mood RENAME TO feeling", IN_PLACE),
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
                SYNC,
            ),
            ("ALTER TABLE t DETACH PARTITION a", SYNC),
            ("DROP TABLE a", SYNC),
            ("TRUNCATE a", SYNC),
            ("TRUNCATE t", "truncated"),
        ],
    ),
];

/// Returns the label of what a target needs after the job's statements.
async fn observed_effect(job: &mut TracedJob) -> &'static str {
    let is_reported = matches!(job.events().await.last(), Some(ChangeEvent::Drift(_)));
    let (before, mut effect) = (job.request.tables[0].source.clone(), IGNORED);
    if let Some(traced) = job.adopt().await {
        let Some(after) = &traced.definition else {
            assert!(is_reported);
            return "dropped";
        };
        let difference =
            TableDifference::between(Engine::Postgres, &before, after, &traced.origins);
        let affects_rows = difference.changes_layout() || traced.unlogged_rows.is_some();
        assert!(is_reported || !affects_rows, "{traced:?}");
        let actions = difference
            .changes
            .iter()
            .map(|change| traced.action_for(change));
        match actions.max().unwrap_or(ChangeAction::Ignore) {
            ChangeAction::Rebuild => return REBUILD,
            ChangeAction::AlterAndSync => return SYNC,
            _ if traced.unlogged_rows.is_some() => return SYNC,
            _ if difference.is_empty() => {}
            _ => effect = IN_PLACE,
        }
    }
    for event in job.events().await {
        match event {
            ChangeEvent::Drift(_) => return SYNC,
            ChangeEvent::Rows(batch) if effect == IGNORED => {
                let has_rows = changes(&batch).iter().any(|(_, rows)| !rows.is_empty());
                effect = if has_rows { "applied" } else { "truncated" };
            }
            _ => {}
        }
    }
    effect
}

#[tokio::test]
async fn each_statement_has_its_documented_effect() {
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
            let mut job = TracedJob::start(&name, before, form).await;
            job.sql(sql);
            assert_eq!(observed_effect(&mut job).await, *expected, "{sql}");
            job.release().await;
        }
    }
}

#[test]
fn ddl_statements_page_is_up_to_date() {
    assert_section_up_to_date("connectors/postgres/cdc/statement_effects.rs", STATEMENTS);
}
