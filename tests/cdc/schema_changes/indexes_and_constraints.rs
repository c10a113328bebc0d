//! With `--drift apply`, the target's defaults, indexes and constraints follow the source's,
//! whether or not the change log records them. The tests probe the target with application
//! statements.

use test_support::oracle::{row_diff, schema_dumps};
use test_support::test_env::{Database, Kind, TestEnv};

use crate::apps::AppStep::{Done, Refused};
use crate::apps::{assert_steps, portable_sql};

const APPLY_DRIFT_ARGS: [&str; 2] = ["--drift", "apply"];

fn drop_index(source: &Database, index: &str) -> String {
    let on = if source.kind.is_mysql() { " ON t" } else { "" };
    format!("DROP INDEX {index}{on}")
}

/// Runs `changes` while a CDC job is stopped, completes the job, and returns its output.
async fn replicate_changes(
    lab: &TestEnv,
    (source, target): (&Database, &Database),
    changes: &[String],
) -> String {
    source
        .exec(&[
            "CREATE TABLE t (id int PRIMARY KEY, n int DEFAULT 3, m int DEFAULT 5, was int, will int)",
            "CREATE UNIQUE INDEX t_was ON t (was)",
            "CREATE INDEX t_will ON t (will)",
            "CREATE TABLE u (id int PRIMARY KEY, n int NOT NULL, m int, CONSTRAINT few CHECK (m < 9))",
            "CREATE TABLE c (id int PRIMARY KEY, u int, CONSTRAINT c_u FOREIGN KEY (u) REFERENCES u (id))",
            "INSERT INTO t VALUES (1, 1, 1, 1, 1)",
            "INSERT INTO u VALUES (1, 1, 1)",
        ])
        .await;
    lab.follow_until_synced(source, target, &APPLY_DRIFT_ARGS)
        .await;
    source.exec(changes).await;
    let ended = lab
        .follow(source, target, &APPLY_DRIFT_ARGS)
        .args(&["--complete"]);
    let ended = ended.env("STERNA_LOG", "info").ok().await;
    row_diff::assert_same(source, target, &[]).await;
    assert!(
        !ended.stdout.contains("after the job was planned"),
        "{ended}"
    );
    ended.to_string()
}

/// Drops a unique index and inserts rows that it would reject, recreates another index as unique
/// under the same name, and changes defaults.
async fn check_indexes_and_defaults(from: Kind, to: Kind) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let source = lab.database(from, "redefined").await;
    let target = lab.database(to, "redefined_copy").await;
    if from == Kind::Sqlite {
        source.exec(&["PRAGMA journal_mode = WAL"]).await;
    }
    let mut changes = vec![
        drop_index(&source, "t_was"),
        "INSERT INTO t VALUES (2, 2, 2, 1, 2)".to_owned(),
        drop_index(&source, "t_will"),
        "CREATE UNIQUE INDEX t_will ON t (will)".to_owned(),
    ];
    let has_defaults = from != Kind::Sqlite;
    if has_defaults {
        changes.push("ALTER TABLE c DROP CONSTRAINT c_u".to_owned());
        changes.push("ALTER TABLE t ALTER n SET DEFAULT 4, ALTER m SET DEFAULT NULL".to_owned());
    }
    let output = replicate_changes(&lab, (&source, &target), &changes).await;
    assert_eq!(
        output.contains("could not alter the table in place"),
        has_defaults && to == Kind::Sqlite,
        "{output}"
    );
    let steps = [
        Done(portable_sql(
            "INSERT INTO t (id, was, will) VALUES (3, 1, 3)",
        )),
        Refused(portable_sql(
            "INSERT INTO t (id, was, will) VALUES (4, 4, 3)",
        )),
    ];
    assert_steps(&steps, &target, &format!("{from:?} to {to:?}")).await;
    if has_defaults {
        assert_steps(
            &[Done(portable_sql("INSERT INTO c VALUES (1, 99)"))],
            &target,
            "no key",
        )
        .await;
    }
    let defaults = "SELECT n = 4 AND m IS NULL FROM t WHERE id = 3";
    assert_eq!(target.query_bool(defaults).await, Ok(has_defaults));
}

#[tokio::test(flavor = "multi_thread")]
async fn indexes_and_defaults_within_an_engine() {
    for kind in [Kind::Postgres, Kind::Mariadb, Kind::Mysql9, Kind::Sqlite] {
        check_indexes_and_defaults(kind, kind).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn indexes_and_defaults_between_engines() {
    check_indexes_and_defaults(Kind::Postgres, Kind::Mariadb).await;
    check_indexes_and_defaults(Kind::Mariadb, Kind::Postgres).await;
    check_indexes_and_defaults(Kind::Postgres, Kind::Sqlite).await;
}

/// The target rejects a row before the job has noticed that the source's constraints changed.
#[tokio::test(flavor = "multi_thread")]
async fn constraint_changes_are_applied() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "constrained").await;
    let target = lab.database(Kind::Postgres, "constrained_copy").await;
    let changes = [
        "ALTER TABLE u ALTER n DROP NOT NULL, DROP CONSTRAINT few",
        "INSERT INTO u VALUES (2, NULL, 99)",
        "ALTER TABLE t ALTER n SET NOT NULL, ADD CHECK (m > 0)",
    ];
    let changes = changes.map(str::to_owned);
    replicate_changes(&lab, (&source, &target), &changes).await;
    let steps = [
        Done(portable_sql("INSERT INTO u VALUES (3, NULL, 100)")),
        Refused(portable_sql("INSERT INTO t (id, n) VALUES (5, NULL)")),
        Refused(portable_sql("INSERT INTO t (id, m) VALUES (5, 0)")),
    ];
    assert_steps(&steps, &target, "constraints").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn comments_are_applied() {
    for (kind, comment) in [
        (Kind::Mariadb, "ALTER TABLE t COMMENT = 'of today'"),
        (Kind::Postgres, "COMMENT ON TABLE t IS 'of today'"),
    ] {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let source = lab.database(kind, "commented").await;
        let target = lab.database(kind, "commented_copy").await;
        source
            .exec(&["CREATE TABLE t (id int PRIMARY KEY, n int)"])
            .await;
        lab.follow_until_synced(&source, &target, &APPLY_DRIFT_ARGS)
            .await;
        source.exec(&[comment, "CREATE INDEX t_n ON t (n)"]).await;
        let ended = lab
            .follow(&source, &target, &APPLY_DRIFT_ARGS)
            .args(&["--complete"]);
        ended.ok().await;
        schema_dumps::assert_same(&source, &target, &[]).await;
    }
}

/// MariaDB lets a foreign key reference a prefix of a key; PostgreSQL does not.
#[tokio::test(flavor = "multi_thread")]
async fn foreign_key_no_longer_valid_on_the_target_is_reported() {
    let lab = TestEnv::new(&[Kind::Mariadb, Kind::Postgres]).await;
    let lab = lab.expect("available");
    let source = lab.database(Kind::Mariadb, "widened").await;
    let target = lab.database(Kind::Postgres, "widened_copy").await;
    source
        .exec(&[
            "CREATE TABLE u (id int PRIMARY KEY, n int NOT NULL)",
            "CREATE TABLE c (id int PRIMARY KEY, u int, CONSTRAINT c_u FOREIGN KEY (u) REFERENCES u (id))",
            "INSERT INTO u VALUES (1, 1)",
            "INSERT INTO c VALUES (1, 1)",
        ])
        .await;
    lab.follow_until_synced(&source, &target, &APPLY_DRIFT_ARGS)
        .await;
    let widen = "ALTER TABLE u DROP PRIMARY KEY, ADD PRIMARY KEY (id, n)";
    source.exec(&[widen]).await;
    let complete = || {
        lab.follow(&source, &target, &APPLY_DRIFT_ARGS)
            .args(&["--complete"])
    };
    let accept = "omitted-integrity:c_u on c";
    let refused = complete().run().await;
    assert!(
        refused.code == 8 && refused.stderr.contains(accept),
        "{refused}"
    );
    let ended = complete().args(&["--accept", accept]).ok().await;
    let note =
        "foreign key c_u of c is not created: the referenced table u has no unique key on id";
    assert!(ended.stdout.contains(note), "{ended}");
    row_diff::assert_same(&source, &target, &[]).await;
}
