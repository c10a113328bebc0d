//! CDC finds the rows of a table without a key although the target stores their values in another notation.

use test_support::test_env::{Kind, TestEnv};

/// Several rows are deleted by one statement, so that they reach the target in one batch.
async fn deletes_rows(from: Kind, to: Kind) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let source = lab.database(from, "matching").await;
    let target = lab.database(to, "matching_copy").await;
    let (timestamp, prepare) = match from {
        Kind::Postgres => ("timestamp(3)", "ALTER TABLE t REPLICA IDENTITY FULL"),
        Kind::Sqlite => ("datetime", "PRAGMA journal_mode = WAL"),
        _ => ("datetime(3)", "DO 0"),
    };
    let create = format!(
        "CREATE TABLE t (n int, amount decimal(12,2), code char(4), ratio real, paid {timestamp}, doc json)"
    );
    let insert = "INSERT INTO t VALUES (1, 10.25, 'abcd', 1.5, '2026-01-02 03:04:05.678', '1'), \
        (2, 7.5, 'a', 0.1, '2026-01-02 03:04:05.5', '{\"b\":1,  \"a\":2.50}'), \
        (3, 4, 'b ', 4, '2026-01-02 03:04:05', '[1,2]'), (3, 4, 'b ', 4, '2026-01-02 03:04:05', '[1,2]'), \
        (4, -0.1, '', 1e20, '2026-01-02 00:00:00', '[ ]')";
    source.exec(&[&create, prepare, insert]).await;
    lab.follow_until_synced(&source, &target, &[]).await;
    source.exec(&["DELETE FROM t WHERE n > 1"]).await;
    lab.follow(&source, &target, &["--complete"]).ok().await;
    assert_eq!(
        target.query_bool("SELECT sum(n) = 1 FROM t").await,
        Ok(true),
        "{from:?} to {to:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn in_postgres() {
    deletes_rows(Kind::Sqlite, Kind::Postgres).await;
    deletes_rows(Kind::Mariadb, Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_mysql() {
    deletes_rows(Kind::Sqlite, Kind::Mariadb).await;
    deletes_rows(Kind::Postgres, Kind::Mysql9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_sqlite() {
    deletes_rows(Kind::Postgres, Kind::Sqlite).await;
}
