//! Generated columns between engines: translated, computed by an existing table, or copied.

use test_support::test_env::Kind::{Mariadb, Postgres, Sqlite};

use super::fixture::{Migration, TRUNCATE, assert_true, until_true};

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
            .filter(|it| it.kind == Sqlite)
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
