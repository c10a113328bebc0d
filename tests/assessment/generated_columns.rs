//! Generated columns between engines: translated, computed by an existing table, or copied.

use test_support::test_env::Kind::{Mariadb, Postgres, Sqlite};

use super::fixture::{Migration, TRUNCATE, assert_true, summarize, until_true};

const TABLE: &str = "CREATE TABLE t (id integer PRIMARY KEY, begun bigint,
    took bigint GENERATED ALWAYS AS (ended - begun) STORED, ended bigint)";
const ROW: &str = "INSERT INTO t (id, begun, ended) VALUES (1, 10, 25)";

#[tokio::test(flavor = "multi_thread")]
async fn each_side_computes_its_generated_column() {
    for (from, to, existing) in [
        (Sqlite, Postgres, TABLE),
        (Postgres, Mariadb, ""),
        (Mariadb, Sqlite, ""),
    ] {
        let job = Migration::new((from, &format!("{TABLE}; {ROW}")), (to, existing)).await;
        for file in [&job.source, &job.target]
            .into_iter()
            .filter(|database| database.kind == Sqlite)
        {
            file.exec(&["PRAGMA journal_mode = WAL"]).await;
        }
        let live = job
            .follow("", if existing.is_empty() { &[] } else { &TRUNCATE })
            .await;
        job.source.exec(&["UPDATE t SET ended = 30"]).await;
        until_true(&job.target, "took = 20 FROM t").await;
        live.switch("cutover").await;
        job.target.exec(&["UPDATE t SET ended = 40"]).await;
        assert_true(&job.target, &["took = 30 FROM t"]).await;
        until_true(&job.source, "took = 30 FROM t").await;
        live.complete().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_compares_generated_values() {
    let different = TABLE.replace("ended - begun", "ended + begun");
    let job = Migration::new(
        (Sqlite, &format!("{TABLE}; {ROW}")),
        (Postgres, &format!("{different}; {ROW}")),
    )
    .await;
    assert_eq!(job.run("verify", &["--rows-only"]).await.code, 10);
    job.run("clone", &["--target-mode", "recreate"])
        .await
        .expect_ok();
    job.run("verify", &[]).await.expect_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_values_are_not_replaced_by_generated_ones() {
    let source = "CREATE TABLE t (id integer PRIMARY KEY, begun bigint, took bigint, ended bigint)";
    let job = Migration::new((Sqlite, source), (Postgres, TABLE)).await;
    let refused = job.run("clone", &TRUNCATE).await;
    assert!(refused.stderr.contains("ST3006"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_a_translation_rejects_or_changes_are_reported() {
    let source = r#"CREATE TABLE t (id int PRIMARY KEY, n int, j json,
            a text AS (json_value(j, '$.a')) VIRTUAL, CHECK (id % n < 5));
        SET sql_mode = '';
        INSERT INTO t (id, n, j) VALUES (1, 0, '{}'), (2, 1, '{"a": "\\u0000"}'),
            (3, 1, '{"a": 1, "a": 2}'), (4, 1, '{"a": "\\u0001a", "b": "\\u0000"}')"#;
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let findings = summarize(&job.assess(&[]).await);
    for expected in ["check-violated 1", "value-rejected 1"] {
        assert!(
            findings.iter().any(|finding| finding.ends_with(expected)),
            "{findings:?}"
        );
    }
    job.source.exec(&["DELETE FROM t WHERE id < 3"]).await;
    let differing = job.run("clone", &[]).await;
    assert_eq!(differing.code, 10, "{differing}");
    job.source.exec(&["DELETE FROM t WHERE id = 3"]).await;
    job.run("clone", &["--target-mode", "recreate"])
        .await
        .expect_ok();
}
