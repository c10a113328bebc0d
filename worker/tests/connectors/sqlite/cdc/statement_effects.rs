//! Tests how CDC classifies statements on an SQLite source, and generates the matching section of
//! docs/reference/ddl-statements.md.

use std::time::Duration;

use common::cdc::LogOrder;
use connector_base::ChangeStream;
use connector_base::api::change_stream_and_applier::{ChangeEvent, DdlEffect};
use tokio::time::timeout;

use super::fixture::initial_copy;
use crate::sqlite::support::*;
use crate::support::ddl_statements_page::{StatementGroup, assert_section_up_to_date};

const COLUMNS: &str = "**sync**";
const RELOAD: &str = "**sync** or **rebuild**";
const IGNORED: &str = "ignored";

const STATEMENTS: &[StatementGroup] = &[
    (
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 1), (5, 5)",
        &[
            ("INSERT INTO t VALUES (4, 40)", "applied"),
            ("REPLACE INTO t VALUES (1, 7)", "applied"),
            ("UPDATE t SET id = id + 10", "applied"),
            ("DELETE FROM t", "applied"),
            ("ALTER TABLE t ADD COLUMN n INT DEFAULT 7", COLUMNS),
            ("ALTER TABLE t DROP COLUMN v", RELOAD),
            ("ALTER TABLE t RENAME COLUMN v TO n", RELOAD),
            ("ALTER TABLE t RENAME TO u", RELOAD),
            (
                "ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME TO T",
                RELOAD,
            ),
            (
                "CREATE TABLE u (id INTEGER PRIMARY KEY, v INT); INSERT INTO u SELECT id, v * 2 FROM t; DROP TABLE t; ALTER TABLE u RENAME TO t",
                RELOAD,
            ),
            ("DROP TABLE t", RELOAD),
            ("CREATE UNIQUE INDEX i ON t (v)", IGNORED),
            ("CREATE VIEW w AS SELECT * FROM t", IGNORED),
            ("ANALYZE; REINDEX; VACUUM", IGNORED),
        ],
    ),
    (
        "CREATE TABLE t (v INT); INSERT INTO t VALUES (1), (2)",
        &[("VACUUM", RELOAD)],
    ),
];

/// Reads the stream up to `end` and returns the label of the observed effect.
async fn observed_effect(stream: &mut dyn ChangeStream, end: LogOrder) -> &'static str {
    let mut effect = IGNORED;
    loop {
        match stream.next().await.expect("an event") {
            ChangeEvent::Drift(drift) if drift.effect == DdlEffect::Columns => return COLUMNS,
            ChangeEvent::Drift(_) => return RELOAD,
            ChangeEvent::Rows(_) => effect = "applied",
            ChangeEvent::Commit { position, .. } | ChangeEvent::Idle { position }
                if position.order >= end =>
            {
                return effect;
            }
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_statement_has_its_documented_effect() {
    for (before, statements) in STATEMENTS {
        for (sql, expected) in *statements {
            let (_keep, from, to) = temp_paths();
            run_script(&from, &format!("PRAGMA journal_mode = WAL; {before}")).await;
            let pair = initial_copy(&from, &to, async |_| ()).await;
            let position = pair.catch_up(1, false).await.expect("replayed");
            run_script(&from, sql).await;
            let end = pair
                .source()
                .log_end()
                .await
                .expect("the end position is known")
                .order;
            let mut stream = pair.stream(&position).await;
            let effect = timeout(
                Duration::from_secs(120),
                observed_effect(stream.as_mut(), end),
            )
            .await;
            assert_eq!(
                effect.expect("the stream reaches the end position"),
                *expected,
                "{sql}"
            );
        }
    }
}

#[test]
fn ddl_statements_page_is_up_to_date() {
    assert_section_up_to_date("connectors/sqlite/cdc/statement_effects.rs", STATEMENTS);
}
